//! Prints the changes, totals and failures of a transfer as rsync does, and chooses the exit code.
use std::fs::File;
use std::io::Write as _;
use std::time::SystemTime;

use dwcp_api::{ItemAction, ItemChange, ReportItem, ReportSummary, Timestamp, Transfer, TransferState};

use super::follow::Ended;
use super::items;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::rsync_options::{Field, Settings, Switch};
use crate::{deadline, progress, units};

/// What the user asked to see.
pub(crate) struct Printer {
    itemizes: bool,
    lists_names: bool,
    has_stats: bool,
    is_human_readable: bool,
    /// The receiver is a remote host.
    is_push: bool,
    log: Option<File>,
}

impl Printer {
    /// Opens the log file, so that a wrong path fails before anything is transferred.
    pub(crate) fn new(settings: &Settings, lists_names: bool, is_push: bool) -> Result<Self, CliError> {
        let open = |path| File::options().append(true).create(true).open(path);
        let log = settings.value(Field::LogFile).map(open).transpose();
        Ok(Self {
            itemizes: settings.has(Switch::Itemize),
            lists_names: lists_names || settings.shows("name") || settings.shows("del"),
            has_stats: settings.has(Switch::Stats) || settings.shows("stats"),
            is_human_readable: settings.has(Switch::HumanReadable),
            is_push,
            log: log.map_err(|error| CliError::usage(format!("--log-file cannot be opened: {error}")))?,
        })
    }

    /// Whether the output needs a report of each change.
    pub(super) fn needs_items(&self) -> bool {
        self.itemizes || self.lists_names || self.has_stats || self.log.is_some()
    }

    /// Prints the changes and the totals, and writes the log.
    pub(crate) fn print_report(&self, context: &Context, ended: &mut Ended) -> Result<(), CliError> {
        let (mut none, transfer) = (Vec::new(), &ended.transfer);
        let (changes, summary) =
            ended.report.as_mut().map_or((&mut none, None), |report| (&mut report.items, report.summary));
        // The receiver reports an entry before its rename, which can still fail.
        let failed =
            || transfer.failures.iter().filter(|failure| !failure.left_out).flat_map(|failure| &failure.path);
        changes.retain(|item| !failed().any(|path| *path == item.path));
        items::arrange(changes);
        let line = |item: &ReportItem| match item.action {
            _ if self.itemizes => Some(items::itemized(item, self.is_push)),
            _ if self.lists_names => items::verbose(item),
            ItemAction::Skipped => Some(items::skipped(item)),
            _ => None,
        };
        let mut lines: Vec<String> = changes.iter().filter_map(line).collect();
        if let Some(summary) = summary {
            lines.extend(self.has_stats.then(|| self.stats(transfer, changes, &summary)));
            lines.extend(
                (self.has_stats || self.lists_names)
                    .then(|| format!("\n{}", self.totals(transfer, &summary))),
            );
            if summary.truncated {
                output::error(
                    "dwcp: the list of changes is incomplete: it exceeds 256 MiB, or the state directory is full",
                );
            }
        }
        self.write_log(transfer, changes, summary.as_ref())?;
        if context.quiet || context.json || lines.is_empty() {
            return Ok(());
        }
        // A closed stdout must not change the exit code.
        output::result(&(lines.join("\n") + "\n"))
            .or_else(|failure| if failure.code == Code::Ok { Ok(()) } else { Err(failure) })
    }

    fn write_log(
        &self,
        transfer: &Transfer,
        changes: &[ReportItem],
        summary: Option<&ReportSummary>,
    ) -> Result<(), CliError> {
        let Some(mut log) = self.log.as_ref() else { return Ok(()) };
        let lines =
            changes.iter().map(|item| items::itemized(item, self.is_push)).chain(failure_lines(transfer));
        let lines = lines.chain(summary.map(|summary| self.totals(transfer, summary).replace('\n', "  ")));
        let prefix = format!("{} [{}]", local_time(Timestamp::from(SystemTime::now())), std::process::id());
        let text: String = lines.map(|line| format!("{prefix} {line}\n")).collect();
        log.write_all(text.as_bytes())
            .map_err(|error| CliError::general(format!("--log-file cannot be written: {error}")))
    }

    fn stats(&self, transfer: &Transfer, changes: &[ReportItem], summary: &ReportSummary) -> String {
        let count = |is_counted: &dyn Fn(&ReportItem) -> bool| {
            grouped(changes.iter().filter(|item| is_counted(item)).count() as u64)
        };
        let kinds = [
            ("reg", summary.files),
            ("dir", summary.directories),
            ("link", summary.symlinks),
            ("special", summary.specials),
        ];
        let listed: Vec<_> = kinds
            .iter()
            .filter(|(_, count)| *count > 0)
            .map(|(kind, count)| format!("{kind}: {}", grouped(*count)))
            .collect();
        let transferred = changes.iter().filter(|item| item.action == ItemAction::Transferred);
        [
            String::new(),
            format!(
                "Number of files: {} ({})",
                grouped(kinds.iter().fold(0, |sum, (_, count)| count.saturating_add(sum))),
                listed.join(", ")
            ),
            format!("Number of created files: {}", count(&|item| item.changes.contains(&ItemChange::New))),
            format!("Number of deleted files: {}", count(&|item| item.action == ItemAction::Deleted)),
            format!(
                "Number of regular files transferred: {}",
                count(&|item| item.action == ItemAction::Transferred)
            ),
            format!("Total file size: {} bytes", self.size(summary.total_bytes)),
            format!(
                "Total transferred file size: {} bytes",
                self.size(transferred.fold(0, |sum, item| item.size.saturating_add(sum)))
            ),
            format!("Total bytes sent: {}", self.size(transfer.counts.bytes_wire)),
        ]
        .join("\n")
    }

    fn totals(&self, transfer: &Transfer, summary: &ReportSummary) -> String {
        let wire = transfer.counts.bytes_wire;
        format!(
            "sent {} bytes in {}\ntotal size is {}  speedup is {:.2}{}",
            self.size(wire),
            units::elapsed(transfer.elapsed_seconds),
            self.size(summary.total_bytes),
            summary.total_bytes as f64 / wire.max(1) as f64,
            if transfer.options.dry_run { " (DRY RUN)" } else { "" },
        )
    }

    fn size(&self, bytes: u64) -> String {
        let mut units = (1..)
            .zip(["K", "M", "G", "T", "P"])
            .map(|(power, unit)| (bytes as f64 / 1000_f64.powi(power), unit));
        let scaled =
            units.find(|(value, _)| (1.0..1000.0).contains(value)).filter(|_| self.is_human_readable);
        scaled.map_or_else(|| grouped(bytes), |(value, unit)| format!("{value:.2}{unit}"))
    }
}

/// A number with commas between groups of three digits.
pub(super) fn grouped(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

/// A time in this process's time zone, in rsync's format.
pub(super) fn local_time(at: Timestamp) -> String {
    deadline::local_time(at).chars().take("2026-12-27 06:00:00".len()).collect::<String>().replace('-', "/")
}

/// One line for each entry that failed, and one for the error that ended the transfer.
pub(super) fn failure_lines(transfer: &Transfer) -> Vec<String> {
    let entries = progress::failures(transfer)
        .into_iter()
        .map(|(outcome, entry)| format!("{}: {entry}", outcome.word()));
    let overall = match transfer.state {
        TransferState::Failed => {
            Some(format!("failed: {}", plain(transfer.error.as_deref().unwrap_or_default())))
        }
        TransferState::Cancelled => Some(format!("transfer {} was cancelled", transfer.id)),
        _ => None,
    };
    entries.chain(overall).collect()
}

/// rsync's exit code for the outcome.
pub(super) fn exit_code(ended: &Ended) -> Code {
    let summary = ended.report.as_ref().and_then(|report| report.summary);
    match (ended.transfer.state, summary) {
        (TransferState::Done, _) => Code::Ok,
        (TransferState::Partial | TransferState::Failed, Some(summary)) => {
            // The removal of source files can fail after the summary is written.
            let explained = summary.vanished + u64::from(summary.over_max_delete);
            if summary.errors > 0 || ended.transfer.counts.failures > explained || explained == 0 {
                Code::SyncPartial
            } else if summary.vanished > 0 {
                Code::Vanished
            } else {
                Code::MaxDelete
            }
        }
        (TransferState::Partial, None) => Code::SyncPartial,
        _ => Code::General,
    }
}
