//! Prints the changes, totals and failures of a transfer as rsync does, and chooses the exit code.
use std::cell::RefCell;
use std::collections::HashSet;

use dwcp_api::{
    ItemAction, ItemChange, ItemKind, PathText, ReportItem, ReportSummary, Transfer, TransferState,
};
use nix::errno::Errno;

use super::follow::Ended;
use super::format::{Format, grouped, with_unit};
use super::info::Info;
use super::items::{self, Backups, Flow};
use super::log_file::{LogFile, errno_in, marked};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::progress::EntryOutcome;
use crate::rsync_options::{Field, Settings, Switch};
use crate::{multicall, progress, units};

/// What the user asked to see.
pub(crate) struct Printer {
    info: Info,
    /// The format of the changes on standard output, if they are listed.
    format: Option<Format>,
    lists_unchanged: bool,
    is_human_readable: bool,
    /// Set if backups are listed.
    backups: Option<Backups>,
    flow: Flow,
    log: Option<(LogFile, Format)>,
    /// The destination as typed, if its creation gets a line.
    destination: Option<String>,
    /// The paths that the current transfer has printed, each with whether it was a deletion.
    printed: RefCell<HashSet<(bool, PathText)>>,
}

impl Printer {
    /// `verbosity` is the number of `-v`. The log file is opened here, so that a wrong path fails before anything is
    /// transferred.
    pub(crate) fn new(settings: &Settings, verbosity: u8, flow: Flow) -> Result<Self, CliError> {
        let info = Info::new(settings, verbosity)?;
        let given = |field| settings.value(field).map(|format| format.to_string_lossy());
        let implied = match settings.has(Switch::Itemize) {
            true => Some(ITEMIZED),
            false => (info.name > 0).then_some("%n%L"),
        };
        let format = given(Field::OutFormat).or(implied.map(Into::into));
        let log_format =
            Format::parse("log-file-format", &given(Field::LogFormat).unwrap_or(ITEMIZED.into()))?;
        // A far end of version 0.2.0 cannot list unchanged entries, and `dwcp sync -vv` must keep working with it.
        let verbosity_counts = multicall::is_rsync() || Info::new(settings, 0)?.name > 1;
        Ok(Self {
            info,
            format: format.map(|format| Format::parse("out-format", &format)).transpose()?,
            lists_unchanged: settings.count(Switch::Itemize) > 1 || info.name > 1 && verbosity_counts,
            is_human_readable: settings.has(Switch::HumanReadable),
            backups: Backups::of(settings).filter(|_| info.backup > 0),
            flow,
            log: settings.value(Field::LogFile).map(LogFile::open).transpose()?.map(|log| (log, log_format)),
            destination: None,
            printed: RefCell::default(),
        })
    }

    /// Whether the output needs a report of each change.
    pub(super) fn needs_items(&self) -> bool {
        self.format.is_some()
            || self.backups.is_some()
            || self.info.del > 0
            || self.info.stats > 0
            || self.log.is_some()
    }

    /// Whether the output needs a report of the unchanged entries too.
    pub(super) fn needs_unchanged_items(&self) -> bool {
        self.lists_unchanged
    }

    pub(super) fn shows_progress(&self) -> bool {
        self.info.progress > 0
    }

    /// Under the name `rsync`, adds the lines that precede rsync's changes, because scripts skip them by their number.
    pub(super) fn print_heading(&mut self, context: &Context, destination: &[u8]) -> Result<(), CliError> {
        if !multicall::is_rsync() {
            return Ok(());
        }
        if self.info.name > 0 || self.format.as_ref().is_some_and(|format| format.has('i')) {
            self.destination = Some(plain(String::from_utf8_lossy(destination).trim_end_matches('/')));
        }
        let verb = if self.flow == Flow::Pull { "receiving" } else { "sending" };
        print(context, (self.info.flist > 0).then(|| format!("{verb} incremental file list")).into_iter())
    }

    /// Prints and logs those of a transfer's items that it has not printed yet.
    pub(super) fn print_items(&self, context: &Context, mut items: Vec<ReportItem>) -> Result<(), CliError> {
        let mut printed = self.printed.borrow_mut();
        items.retain(|item| printed.insert((item.action == ItemAction::Deleted, item.path.clone())));
        items::arrange(&mut items);
        if let Some((log, format)) = &self.log {
            let changed = items.iter().filter(|item| !is_unchanged(item) || self.lists_unchanged);
            log.write(
                changed.filter_map(|item| self.line(item, Some(format))).filter(|line| !line.is_empty()),
            )?;
        }
        let is_new_root =
            |item: &ReportItem| item.path.as_bytes() == b"." && item.action == ItemAction::Created;
        let created = self.destination.iter().filter(|_| items.iter().any(is_new_root));
        let backup = |item| self.backups.as_ref().and_then(|backups| backups.line(item));
        let lines =
            items.iter().flat_map(|item| [self.line(item, self.format.as_ref()), backup(item)]).flatten();
        print(context, created.map(|destination| format!("created directory {destination}")).chain(lines))
    }

    /// Prints and logs the remaining changes and the totals of a transfer that has ended, and logs its failures.
    pub(crate) fn print_report(&self, context: &Context, ended: &mut Ended) -> Result<(), CliError> {
        let (mut none, transfer) = (Vec::new(), &ended.transfer);
        let (changes, summary) =
            ended.report.as_mut().map_or((&mut none, None), |report| (&mut report.items, report.summary));
        // The receiver reports an entry before its rename, which can still fail.
        let failed =
            || transfer.failures.iter().filter(|failure| !failure.left_out).flat_map(|failure| &failure.path);
        changes.retain(|item| !failed().any(|path| *path == item.path));
        items::arrange(changes);
        self.print_items(context, changes.clone())?;
        self.printed.take();
        if let Some((log, _)) = &self.log {
            let totals = summary.map(|summary| self.totals(transfer, &summary).replace('\n', "  "));
            log.write(logged_failures(transfer).into_iter().chain(totals))?;
        }
        let Some(summary) = summary else { return Ok(()) };
        if summary.truncated {
            output::error(
                "dwcp: the list of changes is incomplete: it exceeds 256 MiB, or the state directory is full",
            );
        }
        let stats = (self.info.stats > 1).then(|| self.stats(transfer, changes, &summary));
        let totals = (self.info.stats > 0).then(|| format!("\n{}", self.totals(transfer, &summary)));
        print(context, stats.into_iter().chain(totals))
    }

    /// The line of an item, if `format` and the levels of `--info` call for one.
    fn line(&self, item: &ReportItem, format: Option<&Format>) -> Option<String> {
        let has = |letter| format.is_some_and(|format| format.has(letter));
        let formatted = || format.map(|format| format.render(item, self.flow));
        let is_directory = item.kind == ItemKind::Directory;
        match item.action {
            // Only `--safe-links` skips an entry of this kind.
            ItemAction::Skipped if item.kind == ItemKind::Symlink => {
                (self.info.name > 0).then(|| items::unsafe_link(item))
            }
            ItemAction::Skipped => (self.info.nonreg > 0).then(|| items::skipped(item)),
            ItemAction::Deleted if has('i') || has('o') => formatted(),
            // The format would not tell a deletion from a transfer.
            ItemAction::Deleted => {
                (format.is_some() || self.info.del > 0).then(|| format!("deleting {}", items::path(item)))
            }
            _ if has('i') => formatted(),
            // Without `%i`, an entry is listed only if its content or a directory's metadata has changed.
            _ if is_unchanged(item) || item.action == ItemAction::Updated && !is_directory => {
                let is_listed = self.lists_unchanged && self.info.name > 1 && !is_directory;
                is_listed.then(|| format!("{} is uptodate", items::path(item)))
            }
            _ => formatted(),
        }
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
            "{}\ntotal size is {}  speedup is {:.2}{}",
            self.traffic(transfer),
            self.size(summary.total_bytes),
            summary.total_bytes as f64 / wire.max(1) as f64,
            if transfer.options.dry_run { " (DRY RUN)" } else { "" },
        )
    }

    /// Under the name `rsync` the line has rsync's form, in which the direction without data counts as 0.
    fn traffic(&self, transfer: &Transfer) -> String {
        let wire = transfer.counts.bytes_wire;
        if !multicall::is_rsync() {
            return format!("sent {} bytes in {}", self.size(wire), units::elapsed(transfer.elapsed_seconds));
        }
        let (sent, received) = if self.flow == Flow::Pull { (0, wire) } else { (wire, 0) };
        let rate = wire as f64 / transfer.elapsed_seconds.max(0.001);
        format!("sent {} bytes  received {} bytes  {rate:.2} bytes/sec", self.size(sent), self.size(received))
    }

    fn size(&self, bytes: u64) -> String {
        if self.is_human_readable { with_unit(bytes, 1000.0) } else { grouped(bytes) }
    }
}

/// Whether the receiver had the entry already, at the destination or in a directory of `--link-dest`.
fn is_unchanged(item: &ReportItem) -> bool {
    match item.action {
        ItemAction::Updated | ItemAction::Created => item.changes.is_empty(),
        // A hard link within the transfer has a target.
        ItemAction::Linked => {
            item.changes.is_empty() && (item.target.is_none() || item.kind == ItemKind::Symlink)
        }
        _ => false,
    }
}

fn print(context: &Context, lines: impl Iterator<Item = String>) -> Result<(), CliError> {
    if context.quiet || context.json {
        return Ok(());
    }
    let text: String = lines.map(|line| line + "\n").collect();
    // A closed stdout must not change the exit code.
    output::result(&text).or_else(|failure| if failure.code == Code::Ok { Ok(()) } else { Err(failure) })
}

/// The failures for the log. As in rsync, a vanished file is not marked as an error.
fn logged_failures(transfer: &Transfer) -> Vec<String> {
    let entries = progress::failures(transfer).into_iter().map(|(outcome, entry)| match outcome {
        EntryOutcome::Failed => marked(&entry),
        EntryOutcome::LeftOut | EntryOutcome::Either => format!("{}: {entry}", outcome.word()),
    });
    entries.chain(overall_failure(transfer).map(|failure| marked(&failure))).collect()
}

/// One line for each entry that failed, and one for the error that ended the transfer.
pub(super) fn failure_lines(transfer: &Transfer) -> Vec<String> {
    let entries = progress::failures(transfer)
        .into_iter()
        .map(|(outcome, entry)| format!("{}: {entry}", outcome.word()));
    entries.chain(overall_failure(transfer)).collect()
}

fn overall_failure(transfer: &Transfer) -> Option<String> {
    match transfer.state {
        TransferState::Failed => {
            Some(format!("failed: {}", plain(transfer.error.as_deref().unwrap_or_default())))
        }
        TransferState::Cancelled => Some(format!("transfer {} was cancelled", transfer.id)),
        _ => None,
    }
}

/// rsync's exit code for the outcome.
pub(super) fn exit_code(ended: &Ended) -> Code {
    let summary = ended.report.as_ref().and_then(|report| report.summary);
    match (ended.transfer.state, summary) {
        (TransferState::Done, _) => Code::Ok,
        _ if multicall::is_rsync() && is_disk_failure(ended) => Code::FileIo,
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

/// Whether rsync would have stopped with an error in file I/O: the disk is full, or the destination cannot be used.
fn is_disk_failure(ended: &Ended) -> bool {
    let transfer = &ended.transfer;
    let errors = transfer.error.iter().chain(transfer.failures.iter().map(|failure| &failure.error));
    let is_full = errors
        .filter_map(|error| errno_in(error))
        .any(|errno| matches!(errno, Errno::ENOSPC | Errno::EDQUOT));
    let has_summary = ended.report.as_ref().is_some_and(|report| report.summary.is_some());
    is_full || transfer.state == TransferState::Failed && !has_summary
}

const ITEMIZED: &str = "%i %n%L";
