//! The typed form of a failure, a note or a wait. As in QUIC's `CONNECTION_CLOSE` (RFC 9000, section 19.19), the code
//! decides and the reason is only shown.
//!
//! A *list of causes* is the byte [`CAUSES_MARK`] followed by [`CauseRecord`]s. Stored data may have a message in text in
//! its place, which never starts with that byte.
use super::ErrorCode;
use crate::codec::records;

/// Declares the kinds with their numbers, their names in JSON, and their general kinds.
macro_rules! kinds {
    ($($(#[$meta:meta])* $variant:ident = $number:literal, $name:literal, $general:ident;)*) => {
        /// What has happened. Numbers and names never change, but later versions add kinds.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        #[non_exhaustive]
        pub enum CauseKind {
            $($(#[$meta])* $variant = $number,)*
        }

        impl CauseKind {
            /// All kinds.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The name in JSON.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// The kind that a reader assumes if it does not know this one.
            #[must_use]
            pub const fn general(self) -> Self {
                match self {
                    $(Self::$variant => Self::$general,)*
                }
            }
        }
    };
}

kinds! {
    /// Another version has reported a cause that this one cannot classify.
    Unknown = 0, "unknown", Unknown;
    /// The system or a rule of DWCP does not permit the operation.
    Forbidden = 1, "forbidden", Forbidden;
    /// A path or a name does not exist.
    NotFound = 2, "not_found", NotFound;
    /// A limit on jobs, files, threads or memory is reached.
    Busy = 3, "busy", Busy;
    /// A disk is full or over quota.
    NoSpace = 4, "no_space", NoSpace;
    /// The received bytes differ from those that were read.
    Integrity = 5, "integrity", Integrity;
    /// A file changed while it was transferred.
    Changed = 6, "changed", Changed;
    /// Another operation on storage has failed.
    Io = 7, "io", Io;
    /// The peer's request is malformed.
    Protocol = 8, "protocol", Protocol;
    /// An operator has cancelled the work.
    Cancelled = 9, "cancelled", Cancelled;
    /// A node is draining, disabled or at its limit of jobs.
    Postponed = 10, "postponed", Postponed;
    /// A timeout has expired.
    Timeout = 11, "timeout", Timeout;
    /// The attempt has ended, but another one may succeed.
    Interrupted = 12, "interrupted", Interrupted;

    /// No export covers the path.
    NoExport = 32, "no_export", Forbidden;
    /// The export does not grant the access.
    ExportDenied = 33, "export_denied", Forbidden;
    /// The destination's parent directory does not exist.
    MissingParent = 34, "missing_parent", NotFound;
    /// The deletions would exceed `--max-delete`.
    MaxDelete = 35, "max_delete", Forbidden;
    /// A file system of the job was unmounted or replaced.
    FileSystemChanged = 36, "file_system_changed", Postponed;
    /// The destination of a watch was removed or replaced.
    DestinationChanged = 37, "destination_changed", Forbidden;
    /// The other node's version lacks a feature.
    NeedsUpgrade = 38, "needs_upgrade", Forbidden;
    /// The export's hook has failed.
    HookFailed = 39, "hook_failed", Io;
    /// The deadline has passed.
    DeadlineMissed = 40, "deadline_missed", Cancelled;
    /// A later order has taken the place of this one.
    Superseded = 41, "superseded", Cancelled;
    /// No source of the order remains.
    SourceEnded = 42, "source_ended", NotFound;
    /// A disk is full, and the receiver's version cannot delete early to make room.
    CannotMakeRoom = 47, "cannot_make_room", NoSpace;
    /// A node no longer knows which directories the job began with, so an operator must confirm the present ones.
    PinsLost = 48, "pins_lost", Postponed;
    /// A source of a watch was unmounted, removed or replaced.
    SourceChanged = 49, "source_changed", Forbidden;
    /// A mount, a disk, the peer or the route differs from the earlier runs. `dwcp confirm` accepts that.
    Unconfirmed = 56, "unconfirmed", Forbidden;
    /// The destination of a job that deletes is on a disk that it has not used, and is not empty.
    UnknownDisk = 57, "unknown_disk", Forbidden;

    /// The other node does not answer.
    Unreachable = 64, "unreachable", Timeout;
    /// The node's dataplane is not running.
    NoDataplane = 65, "no_dataplane", Postponed;
    /// The work waits for a slot, or for an earlier order.
    Queued = 66, "queued", Postponed;
    /// An operator has paused the work.
    Paused = 67, "paused", Interrupted;
    /// A site has the whole release, and waits for its turn to switch.
    Ready = 68, "ready", Postponed;
    /// The work comes from a backup, and waits until an operator resumes it.
    Restored = 69, "restored", Postponed;
    /// A pass has deleted entries or removed moved sources, and the job continues.
    SpaceFreed = 72, "space_freed", Postponed;
    /// A pass could not do that, and the job continues.
    NothingFreed = 73, "nothing_freed", Postponed;
    /// The sender has relied on the previous run, but the receiver has changed since. The job continues.
    StaleFileList = 74, "stale_file_list", Postponed;

    /// An entry was left out, which is not an error.
    LeftOut = 96, "left_out", LeftOut;
    /// The entry was removed from the source during the job.
    Vanished = 97, "vanished", LeftOut;
    /// The entry is a pipe, a socket or a device, and the job does not send those.
    SpecialFile = 98, "special_file", LeftOut;

    /// A note without a more specific kind.
    Note = 128, "note", Note;
    /// The receiving process may not change owners.
    OwnersNotKept = 129, "owners_not_kept", Note;
    /// The export does not accept owners, set-user-ID bits and devices.
    ExportUnprivileged = 130, "export_unprivileged", Note;
    /// The destination has refused owners or groups, and possibly other metadata.
    OwnersRefused = 131, "owners_refused", Note;
    /// Modes, times or the metadata of the destination itself were not set.
    MetadataRefused = 132, "metadata_refused", Note;
    /// Extended attributes were left out.
    XattrsOmitted = 133, "xattrs_omitted", Note;
    /// A file changed while it was read, so its copy may mix versions.
    MixedVersions = 134, "mixed_versions", Note;
    /// Data that the receiver had was sent again.
    Resent = 135, "resent", Note;
    /// Failures have prevented the deletions.
    NothingDeleted = 136, "nothing_deleted", Note;
    /// The counts of changes omit an earlier attempt.
    CountsIncomplete = 137, "counts_incomplete", Note;
    /// The export is write-only, so every entry is counted as new.
    WriteOnly = 138, "write_only", Note;
    /// A directory of `--link-dest` or of a similar option does not exist.
    MissingBasis = 139, "missing_basis", Note;
    /// The hard links at the destination may differ from those at the source.
    HardLinks = 140, "hard_links", Note;
    /// The source contains partial files of other transfers, which were left out.
    PartialFiles = 141, "partial_files", Note;
    /// A filter rule may not have had its intended effect.
    FilterRule = 142, "filter_rule", Note;
    /// The receiver has dropped some notes. Only stored causes have this kind.
    NotesIncomplete = 143, "notes_incomplete", Note;
    /// A site's disk differs from its release.
    ReleaseDiffers = 144, "release_differs", Note;
    /// The job has made the snapshot that the path names, or would in a dry run.
    Snapshot = 145, "snapshot", Note;
}

impl CauseKind {
    /// The kind with this number.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| *kind as u8 == number)
    }

    /// The kind with this name, or [`CauseKind::Unknown`].
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self::ALL.iter().copied().find(|kind| kind.name() == name).unwrap_or(Self::Unknown)
    }

    /// The code that decides whether a job fails, waits or is retried.
    #[must_use]
    pub fn code(self) -> ErrorCode {
        let mut errors = ErrorCode::ALL.iter().copied().filter(|code| *code != ErrorCode::Ok);
        errors.find(|code| Self::from(*code) == self.general()).unwrap_or(ErrorCode::Io)
    }

    /// Whether an entry was left out without an error.
    #[must_use]
    pub fn is_omission(self) -> bool {
        self.general() == Self::LeftOut
    }

    /// Whether this is the kind of a note.
    #[must_use]
    pub fn is_note(self) -> bool {
        self.general() == Self::Note
    }

    /// Whether a note of this kind means that owners were not preserved.
    #[must_use]
    pub const fn loses_owners(self) -> bool {
        matches!(self, Self::OwnersNotKept | Self::ExportUnprivileged | Self::OwnersRefused)
    }
}

/// Each code has a general kind with the same number.
impl From<ErrorCode> for CauseKind {
    fn from(code: ErrorCode) -> Self {
        Self::from_number(code as u8).unwrap_or(Self::Unknown)
    }
}

records! {
    /// One cause. Its message is the context, then the path with a colon, then the reason.
    pub struct CauseRecord<'a> {
        /// The number of a [`CauseKind`].
        pub kind: u8,
        /// The number of its [general kind](CauseKind::general).
        pub general: u8,
        /// The constants of this type. A reader ignores other bits.
        pub flags: u8,
        /// Linux's error number; 0 = none.
        pub errno: u16,
        /// The number of occurrences that the record stands for.
        pub count: u32,
        /// The path; empty = none.
        pub path: &'a [u8],
        /// The text before the path.
        pub context: &'a [u8],
        /// The text after the path.
        pub reason: &'a [u8],
    }
}

impl CauseRecord<'_> {
    /// The cause arose at the sender.
    pub const SENDER: u8 = 1;
    /// The cause arose at the receiver.
    pub const RECEIVER: u8 = 2;
    /// The path is an entry's, and is relative to the destination.
    pub const ENTRY: u8 = 4;
    /// The receiver reports the cause on behalf of the sender.
    pub const RELAYED: u8 = 8;
    /// The size without the contents of the three strings.
    pub const FIXED_BYTES: usize = 15;
}

/// The first byte of a list of causes.
pub const CAUSES_MARK: u8 = 0;

/// The first byte of a request to another member, if the caller reads causes. Requests start with JSON, which may begin
/// with a space (RFC 8259, section 2), so the byte does not change them. Release 0.6.0 tests for it.
pub const CALL_READS_CAUSES: u8 = b' ';

/// The first byte of a refusal to such a caller. A [`CauseRecord`] without text follows, and then the service's own
/// answer. No service starts an answer with this byte.
pub const CALL_REFUSAL_MARK: u8 = 0xff;
