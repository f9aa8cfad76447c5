//! Names the failures of a transfer in DWCP's or rsync's form, and chooses the exit code.
use std::collections::HashSet;

use dwcp_api::{DetailedReport, PathText, Transfer, TransferFailure, TransferState};
use nix::errno::Errno;

use super::follow::Ended;
use crate::exit::Code;
use crate::multicall;
use crate::output::{self, plain};

/// Something that did not arrive.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Failure {
    path: Option<String>,
    cause: String,
    is_left_out: bool,
}

impl Failure {
    /// A failure that does not belong to one entry.
    pub(super) fn general(cause: String) -> Self {
        Self { path: None, cause, is_left_out: false }
    }

    fn of_entry(entry: &TransferFailure) -> Self {
        Self {
            path: entry.path.as_ref().map(ToString::to_string),
            cause: plain(&entry.error),
            is_left_out: entry.left_out,
        }
    }

    fn text(&self) -> String {
        self.path.as_ref().map_or_else(|| self.cause.clone(), |path| format!("{path}: {}", self.cause))
    }

    fn is_lack_of_space(&self) -> bool {
        matches!(errno_in(&self.cause), Some(Errno::ENOSPC | Errno::EDQUOT))
    }

    pub(super) fn as_dwcp(&self) -> String {
        format!("{}: {}", if self.is_left_out { "left out" } else { "failed" }, self.text())
    }

    /// As in rsync, a vanished file is not marked as an error.
    pub(super) fn as_rsync(&self, code: Code) -> String {
        match &self.path {
            _ if !self.is_left_out => marked(&self.text(), code),
            _ if code != Code::Vanished && !multicall::is_rsync() => self.as_dwcp(),
            Some(path) => format!("file has vanished: \"{path}\""),
            None => format!("file has vanished: \"{}\"", self.cause),
        }
    }

    pub(super) fn print(&self, code: Code) {
        output::error(&if multicall::is_rsync() {
            self.as_rsync(code)
        } else {
            format!("dwcp: {}", self.as_dwcp())
        });
    }
}

/// Moves the failures of a report into its transfer, whose result has only the first ones.
pub(super) fn complete(transfer: &mut Transfer, report: &mut DetailedReport) {
    fn key(entry: &TransferFailure) -> &[u8] {
        entry.path.as_ref().map_or(entry.error.as_bytes(), PathText::as_bytes)
    }
    let is_final = |attempt| attempt == transfer.attempt && transfer.state != TransferState::Done;
    let reported = report.failures.drain(..).filter(|failure| is_final(failure.attempt));
    let reported: Vec<_> = reported.map(|failure| failure.entry).collect();
    let named: HashSet<_> = reported.iter().map(key).collect();
    transfer.failures.retain(|entry| !named.contains(key(entry)));
    transfer.failures.splice(..0, reported);
}

/// Each entry that did not arrive, and then the error that ended the transfer.
pub(super) fn of(transfer: &Transfer) -> Vec<Failure> {
    let mut seen = HashSet::new();
    // An entry that blocks a directory causes the same error for everything inside it.
    let mut failures: Vec<_> = transfer
        .failures
        .iter()
        .map(Failure::of_entry)
        .filter(|failure| seen.insert(failure.text()))
        .collect();
    let unnamed = transfer.counts.failures.saturating_sub(transfer.failures.len() as u64);
    if unnamed > 0 && !failures.is_empty() {
        let is_left_out = failures.iter().all(|failure| failure.is_left_out);
        failures.push(Failure { path: None, cause: format!("and {unnamed} more"), is_left_out });
    }
    let overall = match transfer.state {
        TransferState::Failed => transfer.error.as_deref().map(plain),
        TransferState::Cancelled => Some(format!("transfer {} was cancelled", transfer.id)),
        _ => None,
    };
    failures.extend(overall.filter(|cause| !seen.contains(cause)).map(Failure::general));
    failures
}

/// The first file for which the receiver had no space. The error of a whole transfer names it only in its text.
pub(super) fn first_without_space(transfer: &Transfer) -> Option<PathText> {
    let failure = of(transfer).into_iter().find(Failure::is_lack_of_space)?;
    PathText::new(failure.path.as_deref().or_else(|| Some(failure.cause.split_once(": ")?.0))?).ok()
}

/// A failure in rsync's form. Back In Time takes a line for an error only if it starts with `rsync:` and ends with `)`, so
/// the system's error and its number come last. A failure without one ends with the exit code.
pub(crate) fn marked(failure: &str, code: Code) -> String {
    let failure = failure.replace('\n', " ");
    let (role, failure) =
        failure.strip_suffix(" (at the sender)").map_or(("", &failure[..]), |rest| ("[sender] ", rest));
    let Some(errno) = errno_in(failure) else {
        return format!("rsync: {role}{failure} (code {})", code.as_rsync());
    };
    let cause = errno.desc();
    let number = errno as i32;
    let failure = failure.replace(&format!(" (os error {number})"), "");
    let (action, fix) = failure.rsplit_once(&format!(": {cause}")).unwrap_or((&failure, ""));
    match fix.trim_start_matches([':', ';', ' ']) {
        "" => format!("rsync: {role}{action}: {cause} ({number})"),
        fix => format!("rsync: {role}{action} ({fix}): {cause} ({number})"),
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
    let has_summary = ended.report.as_ref().is_some_and(|report| report.summary.is_some());
    of(transfer).iter().any(Failure::is_lack_of_space)
        || transfer.state == TransferState::Failed && !has_summary
}

/// The system's error in a failure. Nodes report failures as text, in the form `PATH: ACTION: ERROR; FIX`.
fn errno_in(failure: &str) -> Option<Errno> {
    // The receiver checks the free space before it writes a large file, so no system call fails.
    if failure.contains(LACKS_SPACE) {
        return Some(Errno::ENOSPC);
    }
    let known =
        (1..=Errno::EHWPOISON as i32).map(Errno::from_raw).filter(|errno| *errno != Errno::UnknownErrno);
    // The path comes first, and may contain anything.
    failure.rsplit([':', ';', '(']).find_map(|part| known.clone().find(|errno| errno.desc() == part.trim()))
}

const LACKS_SPACE: &str = "are free at the receiver: free some space there";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_the_error_comes_last() {
        for (failure, end) in [
            (
                "a: cannot write it: No space left on device; free space",
                "it (free space): No space left on device (28)",
            ),
            ("a: needs 2.0 MB, and 0.1 MB are free at the receiver: free some space there", "on device (28)"),
            ("No space left on device: cannot read it: Permission denied", "it: Permission denied (13)"),
            (
                "a: cannot read it: Is a directory (at the sender)",
                "[sender] a: cannot read it: Is a directory (21)",
            ),
            ("cannot run ssh: Permission denied (os error 13)", "ssh: Permission denied (13)"),
            ("the far end is silent", "silent (code 12)"),
        ] {
            let line = marked(failure, Code::General);
            assert!(line.starts_with("rsync: ") && line.ends_with(end), "{line}");
        }
    }
}
