//! The output of `dwcp sync --list-only` and `dwcp ls`.
use std::collections::HashMap;

use dwcp_api::{DetailedReport, ItemKind, RemarkKind, ReportItem};
use dwcp_terminal::exit::{CliError, Code};
use dwcp_terminal::output::{self, plain};

use super::console::Console;
use super::failures::Failure;
use super::format::{Notation, modification_time, permissions};
use super::printer::Printer;
use super::{Ended, exit_code, items};
use crate::mode;

/// Prints the result of `--list-only`.
pub struct ListPrinter {
    pub(crate) printer: Printer,
    pub(crate) shows_link_targets: bool,
    /// The user has passed `--dry-run`.
    pub(crate) is_dry_run: bool,
}

impl ListPrinter {
    /// Prints the failures and the list, and returns the exit code.
    pub fn print(mut self, mut ended: Ended) -> Result<Code, CliError> {
        let code = exit_code::of(&ended);
        let console = Console { is_result: true, ..self.printer.settings.console };
        if console.verbosity.is_json {
            // The object is that of `dwcp ls`, but the exit code is rsync's.
            let printed = LsPrinter { lists_exports: false, is_json: true }.print(ended);
            let with_code = |failure| if code == Code::Ok { failure } else { CliError { code, ..failure } };
            return printed.map(|_| code).map_err(with_code);
        }
        Failure::all_of(&ended.transfer).iter().for_each(|failure| failure.print(code));
        let Some(report) = &mut ended.report else { return Ok(code) };
        // A caller would take a part of the list for all of it.
        if report.summary.map_or(code == Code::Ok, |summary| summary.truncated) {
            return Err(CliError::new(Code::SyncPartial, TOO_LONG));
        }
        items::arrange(&mut report.items);
        self.printer.print_heading(b"")?;
        console.print(&self.lines(report))?;
        // A listing is a dry run only for the nodes.
        ended.transfer.options.dry_run = self.is_dry_run;
        if mode::is_rsync() {
            self.printer.print_totals(&ended)?;
        }
        Ok(code)
    }

    /// The lines of `--list-only`.
    fn lines(&self, report: &DetailedReport) -> String {
        let remarks: HashMap<_, _> =
            report.remarks.iter().map(|remark| (&remark.path, remark.kind)).collect();
        let notation = self.printer.settings.notation;
        let width = if notation == Notation::PLAIN { 11 } else { 14 };
        let line = |item: &ReportItem| {
            let letter = type_letter(item, remarks.get(&item.path).copied());
            let size = format!("{:>width$}", notation.size(item.size));
            let link = if self.shows_link_targets { items::link(item) } else { String::new() };
            format!("{}{}{link}\n", columns(item, letter, &size), items::escaped(&item.path))
        };
        report.items.iter().map(line).collect()
    }
}

/// Prints the result of `dwcp ls`.
pub struct LsPrinter {
    /// The items are a peer's exports instead of files.
    pub lists_exports: bool,
    pub(crate) is_json: bool,
}

impl LsPrinter {
    /// Prints the failures and a line for each item.
    pub fn print(&self, ended: Ended) -> Result<Code, CliError> {
        let Ended { transfer, report } = ended;
        let failures = Failure::all_of(&transfer);
        let is_complete = |report: &DetailedReport| report.summary.is_some_and(|summary| !summary.truncated);
        let Some(mut report) =
            report.filter(|report| is_complete(report) && (failures.is_empty() || !report.items.is_empty()))
        else {
            let reason = transfer.error.as_deref().map_or_else(|| TOO_LONG.to_owned(), plain);
            return Err(CliError::new(Code::Partial, reason));
        };
        failures.iter().for_each(|failure| failure.print(Code::Partial));
        items::arrange(&mut report.items);
        if self.is_json {
            output::json(&report)?;
        } else {
            output::result(&report.items.iter().filter_map(|item| self.line(item)).collect::<String>())?;
        }
        Ok(if failures.is_empty() { Code::Ok } else { Code::Partial })
    }

    fn line(&self, item: &ReportItem) -> Option<String> {
        if self.lists_exports {
            return Some(format!("{:<11}{}\n", access(item.mode), items::escaped(&item.path)));
        }
        // As in ls(1), the listed directory itself gets no line.
        if item.path.as_bytes() == b"." {
            return None;
        }
        let size = format!("{:>15}", Notation::GROUPED.size(item.size));
        let columns = columns(item, type_letter(item, None), &size);
        Some(format!("{columns}{}{}\n", items::path(item), items::link(item)))
    }
}

fn access(mode: u32) -> &'static str {
    match mode {
        0o400 => "read",
        0o200 => "write",
        _ => "read-write",
    }
}

/// The columns before the name in a listing.
fn columns(item: &ReportItem, letter: char, size: &str) -> String {
    format!("{letter}{} {size} {} ", permissions(item.mode), modification_time(item))
}

/// The letter of ls(1), or that of `-i` if there is no remark with the exact type.
fn type_letter(item: &ReportItem, remark: Option<RemarkKind>) -> char {
    match (item.kind, remark) {
        (ItemKind::File, _) => '-',
        (ItemKind::Directory, _) => 'd',
        (ItemKind::Symlink, _) => 'l',
        (_, Some(RemarkKind::Fifo)) => 'p',
        (_, Some(RemarkKind::Socket)) => 's',
        (_, Some(RemarkKind::CharacterDevice)) => 'c',
        (_, Some(RemarkKind::BlockDevice)) => 'b',
        (ItemKind::Device, _) => 'D',
        (ItemKind::Special, _) => 'S',
    }
}

const TOO_LONG: &str = "the result exceeds 256 MiB, or the state directory is full; name a subdirectory";
