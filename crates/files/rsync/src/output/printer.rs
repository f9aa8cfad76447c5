//! Prints and logs the changes, the progress and the totals of a transfer as rsync does.
use std::cell::RefCell;
use std::collections::HashSet;

use dwcp_api::{ItemAction, ItemKind, PathText, ReportItem, ReportRemark, Transfer};

use super::console::Console;
use super::follow::Ended;
use super::format::{Format, Notation};
use super::info::Info;
use super::items::{self, Backups, Flow};
use super::log_file::LogFile;
use super::meter::{Entry, Meter, Scope};
use super::stats::Stats;
use super::{checksums, failures};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::multicall;
use crate::output::{self, plain};
use crate::rsync_options::{Opt, Settings};

/// What the user asked to see.
pub(crate) struct Printer {
    info: Info,
    /// The format of the changes on standard output, if they are listed.
    format: Option<Format>,
    lists_unchanged: bool,
    lists_skipped: bool,
    has_link_dest: bool,
    notation: Notation,
    console: Console,
    /// Set if the progress has rsync's form.
    meter: Option<RefCell<Meter>>,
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
    /// `verbosity` is the number of `-v`.
    pub(crate) fn new(settings: &Settings, verbosity: u8, flow: Flow) -> Result<Self, CliError> {
        let info = Info::new(settings, verbosity)?;
        let given = |field| settings.value(field).map(|format| format.to_string_lossy());
        let implied = match settings.has(Opt::Itemize) {
            true => Some(ITEMIZED),
            false => (info.name > 0).then_some("%n%L"),
        };
        let format = given(Opt::OutFormat).or(implied.map(Into::into));
        let log_format = Format::parse("log-file-format", &given(Opt::LogFormat).unwrap_or(ITEMIZED.into()))?;
        // A far end of version 0.2.0 cannot list unchanged entries, and `dwcp sync -vv` must keep working with it.
        let requested = if multicall::is_rsync() { info } else { Info::new(settings, 0)? };
        let notation = Notation::of(settings);
        let has_meter = multicall::is_rsync() && info.progress > 0 && !settings.has(Opt::DryRun);
        let scope = if info.progress > 1 { Scope::Transfer } else { Scope::File };
        let printer = Self {
            info,
            format: format.map(|format| Format::parse("out-format", &format)).transpose()?,
            lists_unchanged: settings.count(Opt::Itemize) > 1 || requested.name > 1,
            lists_skipped: requested.skip > 0,
            has_link_dest: settings.has(Opt::LinkDest),
            notation,
            console: Console::new(settings)?,
            meter: has_meter.then(|| RefCell::new(Meter::new(scope, notation))),
            backups: Backups::of(settings).filter(|_| info.backup > 0),
            flow,
            log: settings.value(Opt::LogFile).map(|path| (LogFile::open(path), log_format)),
            destination: None,
            printed: RefCell::default(),
        };
        if printer.prints_checksums() {
            checksums::check_choice(settings)?;
        }
        Ok(printer)
    }

    /// Whether the output needs a report of each change.
    pub(super) fn needs_items(&self) -> bool {
        self.format.is_some()
            || self.backups.is_some()
            || self.info.del > 0
            || self.info.stats > 0
            || self.log.is_some()
            || self.meter.is_some()
            || self.lists_skipped
    }

    /// Whether the output needs a report of the unchanged entries too.
    pub(super) fn needs_unchanged_items(&self) -> bool {
        self.lists_unchanged || self.lists_skipped
    }

    /// Whether a format has `%C`.
    fn prints_checksums(&self) -> bool {
        self.format.iter().chain(self.log.iter().map(|(_, format)| format)).any(|format| format.has('C'))
    }

    /// Whether DWCP's own display shows the progress.
    pub(super) fn shows_progress(&self) -> bool {
        self.info.progress > 0 && !multicall::is_rsync()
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
        if self.info.flist > 0 {
            self.console.print(context, &format!("{verb} incremental file list\n"))?;
        }
        Ok(())
    }

    /// Prints and logs those of a transfer's items and remarks that it has not printed yet, and its progress.
    pub(super) fn print_items(
        &self,
        context: &Context,
        transfer: &Transfer,
        mut items: Vec<ReportItem>,
        remarks: &[ReportRemark],
    ) -> Result<(), CliError> {
        // A file's sum is known only after the transfer.
        if self.prints_checksums() && !transfer.state.is_final() {
            items.clear();
        }
        let mut printed = self.printed.borrow_mut();
        items.retain(|item| printed.insert((item.action == ItemAction::Deleted, item.path.clone())));
        let is_new_root =
            |item: &ReportItem| item.path.as_bytes() == b"." && item.action == ItemAction::Created;
        let created = self.destination.iter().filter(|_| items.iter().any(is_new_root));
        let mut notices: String =
            created.map(|destination| format!("created directory {destination}\n")).collect();
        for remark in remarks.iter().filter(|_| self.lists_skipped) {
            let line = items::declined(remark).filter(|_| printed.insert((false, remark.path.clone())));
            notices.extend(line.map(|line| line + "\n"));
        }
        items.retain(|item| self.lists_unchanged || !is_unchanged(item));
        items::arrange(&mut items);
        if !self.format.as_ref().is_some_and(|format| format.has('i')) {
            // rsync's generator prints "is uptodate", and runs ahead of the process that prints the changes.
            items.sort_by_key(|item| item.action != ItemAction::Deleted && !self.is_up_to_date(item));
        }
        let entries =
            [Entry { text: notices, file: None }].into_iter().chain(self.render_and_log(transfer, items));
        let Some(mut meter) = self.meter.as_ref().map(RefCell::borrow_mut) else {
            return self.console.print(context, &entries.map(|entry| entry.text).collect::<String>());
        };
        meter.push(entries, remarks);
        self.console.print(context, &meter.poll(transfer))
    }

    /// Prints and logs items for which no data has arrived.
    fn print_without_progress(
        &self,
        context: &Context,
        transfer: &Transfer,
        mut items: Vec<ReportItem>,
    ) -> Result<(), CliError> {
        self.printed
            .borrow_mut()
            .extend(items.iter().map(|item| (item.action == ItemAction::Deleted, item.path.clone())));
        items::arrange(&mut items);
        let entries = self.render_and_log(transfer, items);
        self.console.print(context, &entries.into_iter().map(|entry| entry.text).collect::<String>())
    }

    /// Ends an open line of progress, so that an error starts on a line of its own.
    pub(super) fn end_line(&self, context: &Context) -> Result<(), CliError> {
        self.console.print(context, self.meter.as_ref().map_or("", |meter| meter.borrow_mut().end_line()))
    }

    /// Prints and logs the remaining changes and the totals of a transfer that has ended, and logs its failures.
    pub(crate) fn print_report(&self, context: &Context, ended: &mut Ended) -> Result<(), CliError> {
        let transfer = &ended.transfer;
        let unfit = failures::first_without_space(transfer).filter(|_| multicall::is_rsync());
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
            self.print_items(context, transfer, report.items.clone(), &report.remarks)?;
        }
        self.end_line(context)?;
        // rsync lists a file before it writes it. Without any line, Back In Time concludes that nothing has changed, and
        // discards the error. The receiver may have stopped before it could report the file.
        if let Some(path) = unfit.filter(|path| !self.printed.borrow().contains(&(false, path.clone()))) {
            self.print_without_progress(context, transfer, vec![items::attempted(path)])?;
        }
        self.printed.take();
        self.print_totals(context, ended)
    }

    /// Prints the totals, and logs them after the failures.
    pub(super) fn print_totals(&self, context: &Context, ended: &Ended) -> Result<(), CliError> {
        let code = failures::exit_code(ended);
        self.log(failures::of(&ended.transfer).iter().map(|failure| failure.as_rsync(code)));
        // rsync stops without totals if the disk is full, and Timeshift takes them for a sign of success.
        let Some(report) = ended.report.as_ref().filter(|_| code != Code::FileIo) else { return Ok(()) };
        let Some(summary) = report.summary else { return Ok(()) };
        if summary.truncated {
            output::error(
                "dwcp: the list of changes is incomplete: it exceeds 256 MiB, or the state directory is full",
            );
        }
        let stats =
            Stats { transfer: &ended.transfer, report, summary, flow: self.flow, notation: self.notation };
        if self.info.stats > 1 {
            let counts = stats.counts();
            self.log(counts.lines().map(str::to_owned));
            self.console.print(context, &format!("\n{counts}\n"))?;
        }
        self.log([stats.totals().replace('\n', "  ")].into_iter());
        if self.info.stats > 0 {
            self.console.print(context, &format!("\n{}\n", stats.totals()))?;
        }
        Ok(())
    }

    pub(super) fn log(&self, lines: impl Iterator<Item = String>) {
        if let Some((log, _)) = &self.log {
            log.write(lines);
        }
    }

    fn render_and_log(&self, transfer: &Transfer, items: Vec<ReportItem>) -> Vec<Entry> {
        let prints_checksums = self.prints_checksums();
        let mut entries = Vec::new();
        let mut logged = Vec::new();
        for item in items {
            let checksum = prints_checksums
                .then(|| checksums::of(&item, transfer, self.flow))
                .flatten()
                .unwrap_or_default();
            logged
                .extend(self.log.as_ref().and_then(|(_, format)| self.line(&item, Some(format), &checksum)));
            let backup = self.backups.as_ref().and_then(|backups| backups.line(&item));
            let lines = self.line(&item, self.format.as_ref(), &checksum).into_iter().chain(backup);
            let file = (item.action == ItemAction::Transferred).then_some((item.path, item.size));
            entries.push(Entry { text: lines.map(|line| line + "\n").collect(), file });
        }
        self.log(logged.into_iter().filter(|line| !line.is_empty()));
        entries
    }

    /// The line of an item, if `format` and the levels of `--info` call for one.
    fn line(&self, item: &ReportItem, format: Option<&Format>, checksum: &str) -> Option<String> {
        let has = |letter| format.is_some_and(|format| format.has(letter));
        let formatted = || format.map(|format| format.render(item, self.flow, checksum));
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
            _ if has('i') || !self.is_up_to_date(item) => formatted(),
            // rsync mentions an unchanged directory only if it comes from a basis.
            ItemAction::Updated if item.kind == ItemKind::Directory => None,
            _ => (self.lists_unchanged && self.info.name > 1)
                .then(|| format!("{} is uptodate", items::path(item))),
        }
    }

    /// Without `%i`, an entry counts as changed only if its content or a directory's metadata has changed.
    fn is_up_to_date(&self, item: &ReportItem) -> bool {
        is_unchanged(item)
            || item.action == ItemAction::Updated && item.kind != ItemKind::Directory
            || item.action == ItemAction::Linked && item.changes.is_empty() && self.has_link_dest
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

const ITEMIZED: &str = "%i %n%L";
