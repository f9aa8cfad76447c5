//! Reads and writes causes that are only messages. Releases up to 0.4.0 have stored nothing else. Manifests have no typed
//! causes either, because their digests must not change, and neither has the frame that reports a failed object. The
//! phrases here are frozen.
//!
//! A message has the form `PATH: ACTION: ERROR; FIX`. A path can contain any phrase, but a colon always follows it, so
//! only the text after the last colon is classified.
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use dwcp_abi::wire::{CauseKind, ErrorCode, FailedEntry};

use crate::bounds::{self, CAUSES_MAX};
use crate::cause::{AT_THE_SENDER, Cause, Side};
use crate::path::Escaped;
use crate::text::clean;

/// The field from which a text comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The failures of entries, or a job's stored error.
    Failures,
    /// The message that accompanies this code.
    Code(ErrorCode),
    /// The notes of a job.
    Notes,
    /// The omissions and the notes in the stored result of an order's part without failures.
    CompletePart,
}

/// Reads one cause from each distinct line.
#[must_use]
pub fn read(text: &str, origin: Origin) -> Vec<Cause> {
    let mut causes = Vec::new();
    for line in text.split('\n').filter(|line| !line.is_empty()).take(CAUSES_MAX) {
        let cause = match origin {
            Origin::Code(code) if causes.is_empty() => with_code(line, code),
            Origin::Code(_) | Origin::Failures => failure(line),
            Origin::CompletePart if FailedEntry::parse(line).is_some() => failure(line),
            Origin::Notes | Origin::CompletePart => note(line),
        };
        bounds::add(&mut causes, cause, CAUSES_MAX);
    }
    causes
}

/// Reads the line of a failure or of a transfer's wait.
#[must_use]
pub fn failure(line: &str) -> Cause {
    if let Some(line) = line.strip_suffix(AT_THE_SENDER).filter(|rest| !rest.ends_with(AT_THE_SENDER)) {
        return Cause { is_relayed: true, side: Some(Side::Sender), ..failure(line) };
    }
    let Some(entry) = FailedEntry::parse(line) else {
        return classified(Cause::new(CauseKind::Unknown, clean(line.as_bytes())));
    };
    let cause =
        Cause::new(CauseKind::Unknown, clean(entry.reason.as_bytes())).with_entry(entry.path.as_bytes());
    exact(if entry.is_omitted {
        Cause { kind: omission_kind(entry.reason), ..cause }
    } else {
        classified(cause)
    })
}

/// Reads a message whose code is known. The phrases can only refine that code.
fn with_code(line: &str, code: ErrorCode) -> Cause {
    let cause = failure(line);
    if cause.kind.general() == code.into() { cause } else { Cause { kind: code.into(), ..cause } }
}

/// Reads a note.
#[must_use]
pub fn note(line: &str) -> Cause {
    // This is the only note that starts with a path, so it must be recognised first.
    if let Some(path) = line.strip_suffix(MIXED_VERSIONS).and_then(|rest| rest.strip_suffix(": ")) {
        return exact(
            Cause::new(CauseKind::MixedVersions, MIXED_VERSIONS).with_entry(path.as_bytes()).at(Side::Sender),
        );
    }
    Cause::new(by_start(line, &NOTES).unwrap_or(CauseKind::Note), clean(line.as_bytes()))
}

/// Reads the reason for which an entry was left out.
#[must_use]
pub fn omission_kind(reason: &str) -> CauseKind {
    by_start(last_clause(reason), &OMISSIONS).unwrap_or(CauseKind::LeftOut)
}

/// Writes failures, one in each line.
#[must_use]
pub fn write(causes: &[Cause]) -> String {
    let line = |cause: &Cause| match cause.leading_entry() {
        Some(path) if !cause.kind.is_note() => {
            let path = &Escaped(path).to_string();
            FailedEntry { path, is_omitted: cause.kind.is_omission(), reason: &cause.detail() }.to_string()
        }
        _ => cause.to_string(),
    };
    causes.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// The number of the system's error that a message describes, if it is a known one.
#[must_use]
pub fn errno_in(message: &str) -> Option<u16> {
    classified(Cause::new(CauseKind::Unknown, message)).errno
}

/// Derives the kind, the errno and a missing path from the reason of a failure.
pub(crate) fn classified(cause: Cause) -> Cause {
    let clause = last_clause(&cause.reason);
    let description = clause.split([';', ':', '(']).next().unwrap_or_default().trim_end();
    let system = ERRORS.iter().find(|(_, known, _)| *known == description);
    let kind = if let Some((_, _, kind)) = system {
        *kind
    } else if clause.contains(" are free at the receiver: ") {
        CauseKind::NoSpace
    } else if clause.contains(" may not read the export ") || clause.contains(" may not write the export ") {
        CauseKind::ExportDenied
    } else if clause.contains(" --max-delete=") {
        CauseKind::MaxDelete
    } else {
        by_start(clause, &FAILURES).unwrap_or(CauseKind::Unknown)
    };
    let errno = system.map(|(errno, _, _)| *errno);
    // rsync mode lists the file that did not fit, which a job's error names only at the start of its message.
    let before = cause.reason[..cause.reason.len() - clause.len()].strip_suffix(": ");
    let before = match before {
        Some(before) if kind == CauseKind::NoSpace && cause.path.is_empty() => before,
        _ => return Cause { kind, errno, ..cause },
    };
    let path = before.rsplit_once(": cannot ").map_or(before, |(path, _action)| path);
    exact(Cause { errno, ..Cause::new(kind, &cause.reason[path.len() + 2..]).with_path(path.as_bytes()) })
}

/// A backslash may start an escape, so a path that has one is only shown.
fn exact(cause: Cause) -> Cause {
    if cause.path.contains(&b'\\') { cause.without_path() } else { cause }
}

/// The text after the last colon that is not part of a fix.
fn last_clause(message: &str) -> &str {
    let mut clauses = message.rmatch_indices(": ").map(|(at, _)| &message[at + 2..]);
    clauses.find(|clause| !FIXES.iter().any(|fix| clause.starts_with(fix))).unwrap_or(message)
}

fn by_start(text: &str, phrases: &[(&str, CauseKind)]) -> Option<CauseKind> {
    phrases.iter().find(|(start, _)| text.starts_with(start)).map(|(_, kind)| *kind)
}

/// The note about a changed file.
pub const MIXED_VERSIONS: &str =
    "changed while it was read, so its copy may mix versions; the next run sends it again";

/// The beginnings of the fixes that follow a colon.
const FIXES: [&str; 11] = [
    "check the kernel log",
    "choose another one",
    "free some space there",
    "free up space at the receiver",
    "make room ",
    "name its directory",
    "remove it or choose",
    "see `--access`",
    "see what the kernel says",
    "share a directory with",
    "use another place",
];

const FAILURES: [(&str, CauseKind); 4] = [
    ("no export covers it", CauseKind::NoExport),
    ("its parent directory does not exist", CauseKind::MissingParent),
    ("changed ", CauseKind::Changed),
    ("it changed while it was read", CauseKind::Changed),
];

const OMISSIONS: [(&str, CauseKind); 4] = [
    ("vanished ", CauseKind::Vanished),
    ("it was removed while", CauseKind::Vanished),
    ("removed since the scan", CauseKind::Vanished),
    ("not a regular file", CauseKind::SpecialFile),
];

const NOTES: [(&str, CauseKind); 20] = [
    ("owners are not kept", CauseKind::OwnersNotKept),
    ("owners, set-user-ID bits and devices are not", CauseKind::ExportUnprivileged),
    ("could not set the owner", CauseKind::OwnersRefused),
    ("could not set some owners", CauseKind::OwnersRefused),
    ("could not set the ", CauseKind::MetadataRefused),
    ("the destination keeps its owner", CauseKind::MetadataRefused),
    ("--chmod gives files no set-ID bits", CauseKind::MetadataRefused),
    ("security.", CauseKind::XattrsOmitted),
    ("any security.", CauseKind::XattrsOmitted),
    ("any trusted.", CauseKind::XattrsOmitted),
    ("files that were already there", CauseKind::Resent),
    ("changed since an earlier attempt", CauseKind::Resent),
    ("nothing is deleted", CauseKind::NothingDeleted),
    ("the change counts omit", CauseKind::CountsIncomplete),
    ("the export is write-only", CauseKind::WriteOnly),
    ("a directory of --", CauseKind::MissingBasis),
    ("hard links that were split", CauseKind::HardLinks),
    ("incomplete files of transfers", CauseKind::PartialFiles),
    ("names that the sender's rule files", CauseKind::FilterRule),
    ("a per-directory rule for", CauseKind::FilterRule),
];

/// The errors of file systems, as the nix crate describes them. For three of them, the C library has another text.
const ERRORS: [(u16, &str, CauseKind); 34] = [
    (1, "Operation not permitted", CauseKind::Forbidden),
    (2, "No such file or directory", CauseKind::NotFound),
    (5, "I/O error", CauseKind::Io),
    (5, "Input/output error", CauseKind::Io),
    (6, "No such device or address", CauseKind::Io),
    (7, "Argument list too long", CauseKind::Io),
    (12, "Out of memory", CauseKind::Busy),
    (12, "Cannot allocate memory", CauseKind::Busy),
    (13, "Permission denied", CauseKind::Forbidden),
    (16, "Device or resource busy", CauseKind::Io),
    (17, "File exists", CauseKind::Io),
    (18, "Cross-device link", CauseKind::Io),
    (19, "No such device", CauseKind::Io),
    (20, "Not a directory", CauseKind::Io),
    (21, "Is a directory", CauseKind::Io),
    (22, "Invalid argument", CauseKind::Io),
    (23, "File table overflow", CauseKind::Busy),
    (24, "Too many open files", CauseKind::Busy),
    (26, "Text file busy", CauseKind::Io),
    (27, "File too large", CauseKind::Io),
    (28, "No space left on device", CauseKind::NoSpace),
    (30, "Read-only file system", CauseKind::Forbidden),
    (31, "Too many links", CauseKind::Io),
    (36, "File name too long", CauseKind::Io),
    (38, "Function not implemented", CauseKind::Io),
    (39, "Directory not empty", CauseKind::Io),
    (40, "Too many symbolic links encountered", CauseKind::Io),
    (84, "Illegal byte sequence", CauseKind::Io),
    (95, "Operation not supported on transport endpoint", CauseKind::Io),
    (107, "Transport endpoint is not connected", CauseKind::Io),
    (116, "Stale file handle", CauseKind::Io),
    (117, "Structure needs cleaning", CauseKind::Io),
    (122, "Quota exceeded", CauseKind::NoSpace),
    (122, "Disk quota exceeded", CauseKind::NoSpace),
];
