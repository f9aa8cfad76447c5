//! Names the failures of a transfer in DWCP's or rsync's form.
use std::collections::HashSet;

use dwcp_api::{Cause, CauseKind, CauseSide, PathText, Transfer, TransferFailure, TransferState};
use dwcp_terminal::exit::Code;
use dwcp_terminal::output::{self, plain};
use nix::errno::Errno;

use super::exit_status::rsync_status;
use crate::mode;

/// Something that did not arrive.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Failure {
    path: Option<String>,
    message: String,
    /// The reason, in a form that code can examine.
    pub cause: Cause,
    is_left_out: bool,
}

impl Failure {
    /// Each entry that did not arrive, and then the error that ended the transfer.
    pub fn all_of(transfer: &Transfer) -> Vec<Self> {
        let mut seen = HashSet::new();
        // An entry that blocks a directory causes the same error for everything inside it.
        let mut failures: Vec<_> = transfer
            .failures
            .iter()
            .zip(&transfer.failure_causes)
            .map(|(entry, cause)| Self::of_entry(entry, cause))
            .filter(|failure| seen.insert(failure.text()))
            .collect();
        let unnamed = transfer.counts.failures.saturating_sub(transfer.failures.len() as u64);
        if unnamed > 0 && !failures.is_empty() {
            let is_left_out = failures.iter().all(|failure| failure.is_left_out);
            failures.push(Self {
                is_left_out,
                ..Self::general(CauseKind::Unknown.into(), format!("and {unnamed} more"))
            });
        }
        let overall = match transfer.state {
            TransferState::Failed => transfer.cause.clone().zip(transfer.error.as_deref().map(plain)),
            TransferState::Cancelled => {
                Some((CauseKind::Cancelled.into(), format!("transfer {} was cancelled", transfer.id)))
            }
            _ => None,
        };
        // If no entry has arrived, the error repeats the first failure, and may spell its path differently.
        let is_listed = |cause: &Cause| cause.path.is_some() && transfer.failure_causes.contains(cause);
        if let Some((cause, message)) = overall
            && !seen.contains(&message)
            && !is_listed(&cause)
        {
            failures.push(Self::general(cause, message));
        }
        failures
    }

    /// A failure that does not belong to one entry.
    fn general(cause: Cause, message: String) -> Self {
        Self { path: None, message, cause, is_left_out: false }
    }

    fn of_entry(entry: &TransferFailure, cause: &Cause) -> Self {
        Self {
            path: entry.path.as_ref().map(ToString::to_string),
            message: plain(&entry.error),
            cause: cause.clone(),
            is_left_out: entry.left_out,
        }
    }

    /// The path, if there is one, and the message.
    pub fn text(&self) -> String {
        self.path.as_ref().map_or_else(|| self.message.clone(), |path| format!("{path}: {}", self.message))
    }

    pub(super) fn is_lack_of_space(&self) -> bool {
        matches!(errno_of(&self.cause), Some(Errno::ENOSPC | Errno::EDQUOT))
    }

    pub(super) fn as_dwcp(&self) -> String {
        format!("{}: {}", if self.is_left_out { "left out" } else { "failed" }, self.text())
    }

    /// As in rsync, a vanished file is not marked as an error.
    pub(super) fn as_rsync(&self, code: Code) -> String {
        match &self.path {
            _ if !self.is_left_out => marked(&self.text(), Some(&self.cause), code),
            _ if code != Code::Vanished && !mode::is_rsync() => self.as_dwcp(),
            Some(path) => format!("file has vanished: \"{path}\""),
            None => format!("file has vanished: \"{}\"", self.message),
        }
    }

    pub(super) fn print(&self, code: Code) {
        output::error(&if mode::is_rsync() {
            self.as_rsync(code)
        } else {
            format!("dwcp: {}", self.as_dwcp())
        });
    }
}

/// The notes that `--super` turns into failures.
pub(super) fn lost_owners(transfer: &Transfer) -> impl Iterator<Item = Failure> {
    let notes =
        transfer.notes.iter().zip(&transfer.note_causes).filter(|(_, cause)| cause.kind.loses_owners());
    notes.map(|(note, cause)| Failure::general(cause.clone(), format!("--super: {}", plain(note))))
}

/// The first file for which the receiver had no space.
pub(super) fn first_without_space(transfer: &Transfer) -> Option<PathText> {
    let cause = Failure::all_of(transfer).into_iter().find(Failure::is_lack_of_space)?.cause;
    // If no single file is at fault, the destination itself is listed.
    cause.path.or_else(|| PathText::new(".").ok())
}

/// A failure in rsync's form. Back In Time takes a line for an error only if it starts with `rsync:` and ends with `)`, so
/// the system's error and its number come last. A failure without one ends with the exit code.
pub(crate) fn marked(message: &str, cause: Option<&Cause>, code: Code) -> String {
    let message = message.replace('\n', " ");
    let is_at_sender = cause.is_some_and(|cause| cause.side == Some(CauseSide::Sender));
    let role = if is_at_sender { "[sender] " } else { "" };
    // The cause supplies the role and the error. The message is only searched in order not to print them twice.
    let message = message.strip_suffix(" (at the sender)").filter(|_| is_at_sender).unwrap_or(&message);
    let Some(errno) = cause.and_then(errno_of) else {
        return format!("rsync: {role}{message} (code {})", rsync_status(code));
    };
    let error = errno.desc();
    let number = errno as i32;
    let message = message.replace(&format!(" (os error {number})"), "");
    let parts = message
        .rsplit_once(&format!(": {error}"))
        .filter(|_| cause.is_some_and(|cause| cause.errno.is_some()));
    let (action, fix) = parts.unwrap_or((&message, ""));
    match fix.trim_start_matches([':', ';', ' ']) {
        "" => format!("rsync: {role}{action}: {error} ({number})"),
        fix => format!("rsync: {role}{action} ({fix}): {error} ({number})"),
    }
}

/// The error that rsync would have met. The receiver checks the free space before it writes a large file, so that failure
/// comes from no system call.
fn errno_of(cause: &Cause) -> Option<Errno> {
    let errno = cause.errno.map(|errno| Errno::from_raw(errno.into()));
    errno.or(matches!(cause.kind, CauseKind::NoSpace | CauseKind::CannotMakeRoom).then_some(Errno::ENOSPC))
}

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
            let cause = Cause::from(&dwcp_outcome::released::failure(failure));
            let line = marked(failure, Some(&cause), Code::General);
            assert!(line.starts_with("rsync: ") && line.ends_with(end), "{line}");
        }
    }
}
