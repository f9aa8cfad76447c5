//! Errors of single entries and of whole trees. Their messages name the path, the cause and the fix.
use super::volume_index::VolumeIndex;
use crate::hints::hint;
use crate::paths::temp_name::Escaped;
use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{ErrorCode, FailedEntry};
use nix::errno::Errno;

/// An entry that was not transferred. The job continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Relative path of the entry, as the sender names it.
    pub path: Vec<u8>,
    /// The object number, if the entry is an object. No more of its data should be sent.
    pub object: Option<u64>,
    /// The machine-readable cause.
    pub code: ErrorCode,
    /// The message: path, cause and fix.
    pub text: String,
    /// The entry was skipped on purpose; see [`dwcp_abi::wire::FLAG_OMITTED`].
    pub omitted: bool,
}

impl Failure {
    /// Its line in the job's final report.
    #[must_use]
    pub fn line(&self) -> String {
        failure_line(&self.path, &self.text, self.omitted)
    }
}

/// The report line for an entry. If `text` starts with the path, the line has the [`FailedEntry`] format.
pub fn failure_line(path: &[u8], text: &str, is_omitted: bool) -> String {
    let shortened = shortened(path);
    let path = Escaped(path).to_string();
    let begins = [&path, &shortened].into_iter().find_map(|path| text.strip_prefix(path.as_str()));
    match begins.and_then(|rest| rest.strip_prefix(": ")).filter(|_| !path.is_empty()) {
        Some(reason) => FailedEntry { path: &path, is_omitted, reason }.to_string(),
        None => text.to_owned(),
    }
}

/// As [`failure_line`], for a message that does not contain the path.
pub fn line_of(path: &[u8], reason: &str, is_omitted: bool) -> String {
    FailedEntry { path: &Escaped(path).to_string(), is_omitted, reason }.to_string()
}

/// A path for the start of a message. Long messages are truncated and the cause follows the path, so the middle of a
/// long path is elided.
pub(crate) fn shortened(path: &[u8]) -> String {
    let mut shown = Escaped(path).to_string();
    if shown.len() > PATH_BYTES_MAX {
        let (from, to) = (PATH_BYTES_MAX / 4, shown.len() - PATH_BYTES_MAX / 4 * 3);
        shown.replace_range(shown.floor_char_boundary(from)..shown.ceil_char_boundary(to), "…");
    }
    shown
}

/// Two paths and a cause must fit into the length to which control truncates a job's error message.
const PATH_BYTES_MAX: usize = 400;

/// Counts any number of failures and stores the first ones.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    pub(crate) kept: Vec<Failure>,
    pub(crate) count: u64,
    /// A line for each failure, for the report.
    pub(crate) lines: String,
}

impl Failures {
    /// Counts a failure.
    pub(crate) fn push(&mut self, failure: Failure) {
        self.count += 1;
        if self.lines.len() < LINES_BYTES_MAX {
            self.lines += &failure.line();
            self.lines.push('\n');
        }
        if self.kept.len() < FAILURES_KEPT_MAX {
            self.kept.push(failure);
        }
    }
}

const FAILURES_KEPT_MAX: usize = 100;
const LINES_BYTES_MAX: usize = 32 << 20;

/// Why a call of this module failed.
#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    /// The peer's pack is malformed. Nothing after the bad entry was processed.
    #[error("malformed pack: {0}")]
    Malformed(#[from] CodecError),
    /// The pack does not match its digest. None of it was processed, so it can be sent again.
    #[error("a pack was damaged in transit: its digest does not match; start the job again")]
    Damaged,
    /// The destination cannot be used, is full, over quota or read-only: the job should stop.
    #[error("{}", .0.text)]
    Destination(Failure),
    /// Only this entry failed; the job can continue.
    #[error("{}", .0.text)]
    Entry(Failure),
}

impl TreeError {
    /// The code to report.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Malformed(_) => ErrorCode::Protocol,
            Self::Damaged => ErrorCode::Integrity,
            Self::Destination(failure) | Self::Entry(failure) => failure.code,
        }
    }
}

/// The error of one step, not yet attributed to an entry.
#[derive(Debug, Clone)]
pub(crate) struct EntryError {
    pub(crate) code: ErrorCode,
    pub(crate) text: String,
    /// Every further entry would fail too.
    pub(crate) stops_job: bool,
    /// The entry is skipped because its type is not sent. This is not an error.
    pub(crate) omitted: bool,
}

impl EntryError {
    /// An error that does not come from a system call.
    pub(crate) fn new(code: ErrorCode, path: &[u8], text: &str) -> Self {
        Self { code, text: format!("{}: {text}", shortened(path)), stops_job: false, omitted: false }
    }

    /// The error of a system call that tried to `action` the path.
    pub(crate) fn system(errno: Errno, action: &str, path: &[u8]) -> Self {
        let (cause, hint) = (errno.desc(), hint(errno, path));
        let text = format!("{}: cannot {action}: {cause}{hint}", shortened(path));
        Self { code: code(errno), text, stops_job: false, omitted: false }
    }

    /// As [`EntryError::system`], for a source or destination path. `EXDEV` means that a symlink leaves the export.
    pub(crate) fn resolving(errno: Errno, action: &str, path: &[u8]) -> Self {
        let (code, cause) = match errno {
            Errno::EXDEV => (ErrorCode::Forbidden, LEAVES_EXPORT),
            Errno::ELOOP => (ErrorCode::Io, "too many levels of symbolic links; check the links in the path"),
            Errno::ENOTDIR => {
                (ErrorCode::Io, "Not a directory; a file is in the way: remove it or choose another path")
            }
            _ => return Self::system(errno, action, path),
        };
        Self::new(code, path, &format!("cannot {action}: {cause}"))
    }

    /// As [`EntryError::system`], for a call on `volume`. If the destination's own file system is full or read-only,
    /// the next entry would fail too, so the job stops.
    pub(crate) fn storage(errno: Errno, action: &str, path: &[u8], volume: VolumeIndex) -> Self {
        let stops_job = volume.is_root() && matches!(errno, Errno::ENOSPC | Errno::EDQUOT | Errno::EROFS);
        Self { stops_job, ..Self::system(errno, action, path) }
    }

    /// Attributes the error to an entry.
    pub(crate) fn of(self, path: &[u8], object: Option<u64>) -> Failure {
        Failure { path: path.to_vec(), object, code: self.code, text: self.text, omitted: self.omitted }
    }
}

/// The code and message for a peer whose request failed in a system call that tried to `action` the path.
pub fn refusal(errno: Errno, action: &str, path: &[u8]) -> (ErrorCode, String) {
    let EntryError { code, text, .. } = EntryError::system(errno, action, path);
    (code, text)
}

const LEAVES_EXPORT: &str = "a symbolic link in the path leads out of the export; export its target, or choose \
    another path";

fn code(errno: Errno) -> ErrorCode {
    match errno {
        Errno::ENOSPC | Errno::EDQUOT => ErrorCode::NoSpace,
        Errno::EACCES | Errno::EPERM | Errno::EROFS => ErrorCode::Forbidden,
        Errno::ENOENT => ErrorCode::NotFound,
        Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM => ErrorCode::Busy,
        _ => ErrorCode::Io,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_resource_shortages_are_retried() {
        let codes = [Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno::ENOENT, Errno::EACCES]
            .map(|errno| refusal(errno, "open it", b"in/a").0);
        assert_eq!(
            codes,
            [ErrorCode::Busy, ErrorCode::Busy, ErrorCode::Busy, ErrorCode::NotFound, ErrorCode::Forbidden]
        );
    }

    #[test]
    fn a_line_marks_the_path_that_it_begins_with() {
        let entry_error = EntryError { omitted: true, ..EntryError::new(ErrorCode::Io, b"a: b\n", "a pipe") };
        let line = entry_error.of(b"a: b\n", None).line();
        let entry = FailedEntry { path: r"a: b\n", is_omitted: true, reason: "a pipe" };
        assert_eq!(FailedEntry::parse(&line), Some(entry));
        // The message has the source path, which differs from the entry's path.
        let entry_error = EntryError::new(ErrorCode::Io, b"/srv/a", "a pipe");
        assert_eq!(entry_error.of(b"a", None).line(), "/srv/a: a pipe");
    }

    #[test]
    fn long_path_is_elided_so_the_cause_fits() {
        let path = ["é".repeat(100), "d/".repeat(435), "leaf".to_owned()].concat();
        let entry_error = EntryError::system(Errno::ENOSPC, "write it", path.as_bytes());
        let text = &entry_error.text;
        assert!(text.len() < 1024 && text.contains("/leaf: cannot write it: "), "{text}");
        // The machine-readable line has the full path.
        let line = entry_error.of(path.as_bytes(), None).line();
        assert_eq!(FailedEntry::parse(&line).map(|entry| entry.path), Some(path.as_str()));
    }

    #[test]
    fn common_errors_have_a_hint() {
        for errno in [Errno::ENOENT, Errno::EIO, Errno::ENOMEM, Errno::EACCES, Errno::ENOSPC] {
            let text = EntryError::system(errno, "read it", b"/srv/a").text;
            assert!(text.contains(&format!("{}; ", errno.desc())), "{text}");
        }
    }

    #[test]
    fn eperm_hint_mentions_immutable_files() {
        let text = |errno| EntryError::system(errno, "put it in place", b"in/a").text;
        assert!(text(Errno::EPERM).contains("lsattr") && !text(Errno::EACCES).contains("lsattr"));
    }
}
