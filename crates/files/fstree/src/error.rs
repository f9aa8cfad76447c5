//! Errors of single entries and of whole trees. Their messages name the path, the cause and the fix.
use std::fmt::Debug;

use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::ErrorCode;
use dwcp_outcome::{Cause, CauseKind};
use nix::errno::Errno;

use crate::hints::hint;
use crate::own_files::{OWN_FILE, REFUSAL};
use crate::volume_index::VolumeIndex;

pub(crate) use dwcp_outcome::shortened;

/// An entry that was not transferred. The job continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Relative path of the entry, as the sender names it.
    pub path: Vec<u8>,
    /// The object number, if the entry is an object. No more of its data should be sent.
    pub object: Option<u64>,
    /// The code that decides how this node continues.
    pub code: ErrorCode,
    /// What is reported.
    pub cause: Cause,
    /// The entry was skipped on purpose; see [`dwcp_abi::wire::FLAG_OMITTED`].
    pub omitted: bool,
}

impl Failure {
    pub(crate) fn new(cause: Cause, path: &[u8], object: Option<u64>) -> Self {
        // The sender's lack of space or of descriptors must not make the receiver wait or retry.
        let code = if cause.is_relayed { ErrorCode::Io } else { cause.code() };
        Self { path: path.to_vec(), object, code, omitted: cause.kind.is_omission(), cause }
    }

    /// The message: path, cause and fix.
    #[must_use]
    pub fn text(&self) -> String {
        self.cause.to_string()
    }
}

/// Counts any number of failures and stores the first ones.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    pub(crate) kept: Vec<Failure>,
    pub(crate) count: u64,
    /// Every failure, for the report.
    pub(crate) causes: Vec<Cause>,
    causes_bytes: usize,
}

impl Failures {
    /// Counts a failure.
    pub(crate) fn push(&mut self, failure: Failure) {
        self.count += 1;
        let cause = &failure.cause;
        if self.causes_bytes < CAUSES_BYTES_MAX {
            self.causes_bytes += size_of::<Cause>() + cause.path.len() + cause.reason.len();
            self.causes.push(cause.clone());
        }
        if self.kept.len() < FAILURES_KEPT_MAX || !self.kept.iter().any(|kept| kept.cause.is_like(cause)) {
            self.kept.push(failure);
        }
    }
}

const FAILURES_KEPT_MAX: usize = 100;
const CAUSES_BYTES_MAX: usize = 32 << 20;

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
    #[error("{}", .0.cause)]
    Destination(Failure),
    /// Only this entry failed; the job can continue.
    #[error("{}", .0.cause)]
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

impl From<TreeError> for Cause {
    fn from(error: TreeError) -> Self {
        match error {
            TreeError::Malformed(_) | TreeError::Damaged => Self::new(error.code(), error.to_string()),
            TreeError::Destination(failure) | TreeError::Entry(failure) => failure.cause,
        }
    }
}

/// The error of one step, not yet attributed to an entry.
#[derive(Debug, Clone)]
pub(crate) struct EntryError {
    pub(crate) cause: Cause,
    /// Every further entry would fail too.
    pub(crate) stops_job: bool,
}

impl EntryError {
    /// An error that does not come from a system call.
    pub(crate) fn new(kind: impl Into<CauseKind>, path: &[u8], text: &str) -> Self {
        Self { cause: Cause::new(kind, text).with_path(path), stops_job: false }
    }

    /// The error of a system call that tried to `action` the path.
    pub(crate) fn system(errno: Errno, action: &str, path: &[u8]) -> Self {
        Self { cause: refusal(errno, action, path), stops_job: false }
    }

    /// An error of `path` that follows from another one, and has its kind and errno.
    pub(crate) fn following(origin: &Cause, path: &[u8], text: &str) -> Self {
        Self::new(origin.kind, path, &format!("{text}: {origin}")).with_errno(origin.errno.map(i32::from))
    }

    /// Adds the number of the system's error that the text describes.
    pub(crate) fn with_errno(self, errno: impl Into<Option<i32>>) -> Self {
        Self { cause: self.cause.with_errno(errno), ..self }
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
        // `EXDEV` comes from the confinement, and its description would mislead.
        let errno = (errno != Errno::EXDEV).then_some(errno as i32);
        Self::new(code, path, &format!("cannot {action}: {cause}")).with_errno(errno)
    }

    /// As [`EntryError::system`], for a call on `volume`. If the destination's own file system is full or read-only,
    /// the next entry would fail too, so the job stops.
    pub(crate) fn storage(errno: Errno, action: &str, path: &[u8], volume: VolumeIndex) -> Self {
        let stops_job = volume.is_root() && matches!(errno, Errno::ENOSPC | Errno::EDQUOT | Errno::EROFS);
        Self { stops_job, ..Self::system(errno, action, path) }
    }

    /// Attributes the error to an entry, or to the whole job if `path` is empty.
    pub(crate) fn of(self, path: &[u8], object: Option<u64>) -> Failure {
        let cause = if path.is_empty() {
            // The subject of such an error is a word, such as "destination", and not a path.
            self.cause.without_path()
        } else {
            Cause { is_entry: *self.cause.path == *path, ..self.cause }
        };
        Failure::new(cause, path, object)
    }
}

/// The cause of a failed system call that tried to `action` the path.
pub fn refusal(errno: Errno, action: &str, path: &[u8]) -> Cause {
    if errno == OWN_FILE {
        return Cause::new(ErrorCode::Forbidden, format!("cannot {action}: {REFUSAL}")).with_path(path);
    }
    let reason = format!("cannot {action}: {}{}", errno.desc(), hint(errno, path));
    Cause::new(code(errno), reason).with_path(path).with_errno(errno as i32)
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

/// The error of a job that cannot start.
pub(crate) fn refused(kind: impl Into<CauseKind>, subject: &[u8], text: &str) -> TreeError {
    TreeError::Destination(EntryError::new(kind, subject, text).of(b"", None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_resource_shortages_are_retried() {
        let codes = [Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno::ENOENT, Errno::EACCES]
            .map(|errno| refusal(errno, "open it", b"in/a").code());
        assert_eq!(
            codes,
            [ErrorCode::Busy, ErrorCode::Busy, ErrorCode::Busy, ErrorCode::NotFound, ErrorCode::Forbidden]
        );
    }

    #[test]
    fn only_the_path_of_the_entry_itself_is_marked_as_such() {
        let cause = |subject: &[u8], entry: &[u8]| {
            EntryError::new(ErrorCode::Io, subject, "bad").of(entry, None).cause
        };
        assert_eq!(cause(b"a: b\n", b"a: b\n").leading_entry(), Some(&b"a: b\n"[..]));
        assert_eq!(cause(b"/srv/a", b"a"), Cause::new(ErrorCode::Io, "bad").with_path(b"/srv/a"));
        assert_eq!(cause(b"tree", b""), Cause::new(ErrorCode::Io, "bad").prefixed("tree: "));
    }

    #[test]
    fn long_path_is_elided_so_the_cause_fits() {
        let path = ["é".repeat(100), "d/".repeat(435), "leaf".to_owned()].concat();
        let entry_error = EntryError::system(Errno::ENOSPC, "write it", path.as_bytes());
        let text = entry_error.cause.to_string();
        assert!(text.len() < 1024 && text.contains("/leaf: cannot write it: "), "{text}");
        assert_eq!(*entry_error.cause.path, *path.as_bytes());
    }

    #[test]
    fn common_errors_have_a_hint() {
        for errno in [Errno::ENOENT, Errno::EIO, Errno::ENOMEM, Errno::EACCES, Errno::ENOSPC] {
            let text = EntryError::system(errno, "read it", b"/srv/a").cause.reason;
            assert!(text.contains(&format!("{}; ", errno.desc())), "{text}");
        }
    }

    #[test]
    fn eperm_hint_mentions_immutable_files() {
        let text = |errno| EntryError::system(errno, "put it in place", b"in/a").cause.reason;
        assert!(text(Errno::EPERM).contains("lsattr") && !text(Errno::EACCES).contains("lsattr"));
    }
}
