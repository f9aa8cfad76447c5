//! Prints and logs the changes, the progress and the totals of a transfer as rsync does.
use std::cell::RefCell;
use std::collections::HashSet;

use dwcp_api::{ItemAction, PathText, ReportItem, ReportRemark, Transfer};
use dwcp_terminal::exit::{CliError, Code};
use dwcp_terminal::output::{self, plain};

use super::failures::{self, Failure};
use super::items::{self, Flow};
use super::meter::{Entry, Meter};
use super::settings::Settings;
use super::stats::Stats;
use super::{Ended, checksums, exit_code};
use crate::mode;

/// Writes the output that the options ask for.
pub struct Printer {
    pub(super) settings: Settings,
    /// Set if the progress has rsync's form.
    meter: Option<RefCell<Meter>>,
    /// The destination as typed, if its creation gets a line.
    destination: Option<String>,
    /// The paths that the current transfer has printed, each with whether it was a deletion.
    printed: RefCell<HashSet<(bool, PathText)>>,
}

impl Printer {
    pub(crate) fn new(settings: Settings) -> Self {
        let meter = settings.meter_scope.map(|scope| RefCell::new(Meter::new(scope, settings.notation)));
        Self { settings, meter, destination: None, printed: RefCell::default() }
    }

    /// Whether the output needs a report of each change.
    pub fn needs_items(&self) -> bool {
        self.settings.format.is_some()
            || self.settings.backups.is_some()
            || self.settings.info.del > 0
            || self.settings.info.stats > 0
            || self.settings.log.is_some()
            || self.meter.is_some()
            || self.settings.lists_skipped
    }

    /// Whether the output needs a report of the unchanged entries too.
    pub(crate) fn needs_unchanged_items(&self) -> bool {
        self.settings.lists_unchanged || self.settings.lists_skipped
    }

    /// Whether [`Printer::print_items`] also prints the progress, in rsync's form.
    pub const fn prints_progress(&self) -> bool {
        self.meter.is_some()
    }

    /// Whether DWCP's own display shows the progress.
    pub fn shows_progress(&self) -> bool {
        self.settings.info.progress > 0 && !mode::is_rsync()
    }

    /// Under the name `rsync`, adds the lines that precede rsync's changes, because scripts skip them by their number.
    pub fn print_heading(&mut self, destination: &[u8]) -> Result<(), CliError> {
        if !mode::is_rsync() {
            return Ok(());
        }
        if self.settings.info.name > 0 || self.settings.format.as_ref().is_some_and(|format| format.has('i'))
        {
            self.destination = Some(plain(String::from_utf8_lossy(destination).trim_end_matches('/')));
        }
        let verb = if self.settings.flow == Flow::Pull { "receiving" } else { "sending" };
        if self.settings.info.flist > 0 {
            self.settings.console.print(&format!("{verb} incremental file list\n"))?;
        }
        Ok(())
    }

    /// Prints and logs those of a transfer's items and remarks that it has not printed yet, and its progress.
    pub fn print_items(
        &self,
        transfer: &Transfer,
        mut items: Vec<ReportItem>,
        remarks: &[ReportRemark],
    ) -> Result<(), CliError> {
        // A file's sum is known only after the transfer.
        if self.settings.prints_checksums() && !transfer.state.is_final() {
            items.clear();
        }
        let mut printed = self.printed.borrow_mut();
        items.retain(|item| printed.insert((item.action == ItemAction::Deleted, item.path.clone())));
        let is_new_root =
            |item: &ReportItem| item.path.as_bytes() == b"." && item.action == ItemAction::Created;
        let created = self.destination.iter().filter(|_| items.iter().any(is_new_root));
        let mut notices: String =
            created.map(|destination| format!("created directory {destination}\n")).collect();
        for remark in remarks.iter().filter(|_| self.settings.lists_skipped) {
            let line = items::declined(remark).filter(|_| printed.insert((false, remark.path.clone())));
            notices.extend(line.map(|line| line + "\n"));
        }
        items.retain(|item| self.settings.lists_unchanged || !items::is_unchanged(item));
        items::arrange(&mut items);
        if !self.settings.format.as_ref().is_some_and(|format| format.has('i')) {
            // rsync's generator prints "is uptodate", and runs ahead of the process that prints the changes.
            items
                .sort_by_key(|item| item.action != ItemAction::Deleted && !self.settings.is_up_to_date(item));
        }
        let entries =
            [Entry { text: notices, file: None }].into_iter().chain(self.render_and_log(transfer, items));
        let Some(mut meter) = self.meter.as_ref().map(RefCell::borrow_mut) else {
            return self.settings.console.print(&entries.map(|entry| entry.text).collect::<String>());
        };
        meter.push(entries, remarks);
        self.settings.console.print(&meter.poll(transfer))
    }

    /// Prints and logs items for which no data has arrived.
    fn print_without_progress(
        &self,
        transfer: &Transfer,
        mut items: Vec<ReportItem>,
    ) -> Result<(), CliError> {
        self.printed
            .borrow_mut()
            .extend(items.iter().map(|item| (item.action == ItemAction::Deleted, item.path.clone())));
        items::arrange(&mut items);
        let entries = self.render_and_log(transfer, items);
        self.settings.console.print(&entries.into_iter().map(|entry| entry.text).collect::<String>())
    }

    /// Ends an open line of progress, so that an error starts on a line of its own.
    pub fn end_line(&self) -> Result<(), CliError> {
        self.settings.console.print(self.meter.as_ref().map_or("", |meter| meter.borrow_mut().end_line()))
    }

    /// Prints and logs the remaining changes and the totals of a transfer that has ended, and logs its failures.
    pub fn print_report(&self, ended: &mut Ended) -> Result<(), CliError> {
        let transfer = &ended.transfer;
        let unfit = if mode::is_rsync() { failures::first_without_space(transfer) } else { None };
        if let Some(report) = &mut ended.report {
            // The receiver reports an entry before its rename, which can still fail.
            let failed: HashSet<_> = transfer
                .failures
                .iter()
                .filter(|failure| !failure.left_out)
                .flat_map(|failure| &failure.path)
                .collect();
            report.items.retain(|item| !failed.contains(&item.path) || unfit.as_ref() == Some(&item.path));
            items::arrange(&mut report.items);
            self.print_items(transfer, report.items.clone(), &report.remarks)?;
        }
        self.end_line()?;
        // rsync lists a file before it writes it. Without any line, Back In Time concludes that nothing has changed, and
        // discards the error. The receiver may have stopped before it could report the file.
        if let Some(path) = unfit.filter(|path| !self.printed.borrow().contains(&(false, path.clone()))) {
            self.print_without_progress(transfer, vec![items::attempted(path)])?;
        }
        self.printed.take();
        self.print_totals(ended)
    }

    /// Prints the totals, and logs them after the failures.
    pub(super) fn print_totals(&self, ended: &Ended) -> Result<(), CliError> {
        let code = exit_code::of(ended);
        self.log(Failure::all_of(&ended.transfer).iter().map(|failure| failure.as_rsync(code)));
        // rsync stops without totals if the disk is full, and Timeshift takes them for a sign of success.
        if code == Code::FileIo {
            return Ok(());
        }
        let Some(report) = ended.report.as_ref() else { return Ok(()) };
        let Some(summary) = report.summary else { return Ok(()) };
        if summary.truncated {
            output::error(
                "dwcp: the list of changes is incomplete: it exceeds 256 MiB, or the state directory is full",
            );
        }
        let stats = Stats {
            transfer: &ended.transfer,
            report,
            summary: super::stats::with_moved_files(summary, report),
            flow: self.settings.flow,
            notation: self.settings.notation,
        };
        if self.settings.info.stats > 1 {
            let counts = stats.counts();
            self.log(counts.lines().map(str::to_owned));
            self.settings.console.print(&format!("\n{counts}\n"))?;
        }
        self.log([stats.totals().replace('\n', "  ")].into_iter());
        if self.settings.info.stats > 0 {
            self.settings.console.print(&format!("\n{}\n", stats.totals()))?;
        }
        Ok(())
    }

    /// Prints a message of a watch on the standard error, and adds it to the log.
    pub fn print_notice(&self, text: &str) {
        let line = format!("dwcp: {text}");
        output::error(&line);
        self.log(std::iter::once(line));
    }

    pub(super) fn log(&self, lines: impl Iterator<Item = String>) {
        if let Some((log, _)) = &self.settings.log {
            log.write(lines);
        }
    }

    fn render_and_log(&self, transfer: &Transfer, items: Vec<ReportItem>) -> Vec<Entry> {
        let prints_checksums = self.settings.prints_checksums();
        let mut entries = Vec::new();
        let mut logged = Vec::new();
        for item in items {
            let checksum = prints_checksums
                .then(|| checksums::of(&item, transfer, self.settings.flow))
                .flatten()
                .unwrap_or_default();
            logged.extend(
                self.settings
                    .log
                    .as_ref()
                    .and_then(|(_, format)| self.settings.line(&item, Some(format), &checksum)),
            );
            let backup = self.settings.backups.as_ref().and_then(|backups| backups.line(&item));
            let lines =
                self.settings.line(&item, self.settings.format.as_ref(), &checksum).into_iter().chain(backup);
            let file = (item.action == ItemAction::Transferred).then_some((item.path, item.size));
            entries.push(Entry { text: lines.map(|line| line + "\n").collect(), file });
        }
        self.log(logged.into_iter().filter(|line| !line.is_empty()));
        entries
    }
}
