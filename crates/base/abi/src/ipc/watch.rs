//! The messages between a watcher, which observes the sources of `dwcp sync --watch`, and its client, which creates the
//! transfers. Control reaches the dataplane's watcher with [`super::PathRequest::Watch`].
//!
//! The client sends a [`WatchStart`], and the watcher then sends [`WatchEvent`]s. Each of these is preceded by its
//! `u32` length. The client answers `Pinned` and `Batch` with a [`WatchAnswer`]. The watcher sends nothing until it has
//! that answer, except for `RulesChanged` and after a batch that runs [aside](WatchBatch::is_aside). Closing the connection
//! ends the watcher.
use crate::codec::{CodecError, Encoded, Reader, Writer, codes, messages, records};

records! {
    /// What to watch.
    pub struct WatchStart<'a> {
        /// The transfers delete.
        pub deletes: bool,
        /// The transfers do not enter mount points.
        pub one_file_system: bool,
        /// Absolute paths of directories, as in [`super::strings`].
        pub sources: LongBytes<'a>,
        /// The filter rules, as in [`crate::wire::list_records`].
        pub rules: LongBytes<'a>,
        /// The last [`WatchEvent::Pinned`]; empty for a new watch.
        pub pins: LongBytes<'a>,
        /// The pause between periodic comparisons; 0 = there are none.
        pub rescan_interval_s: u32,
        /// The last [`WatchProgress::checkpoint_s`]; 0 for a new watch.
        pub checkpoint_s: i64,
        /// The [`WatchedRuleFile`]s.
        pub rule_files: LongBytes<'a>,
        /// Identifies the destination in the record of deletions.
        pub counterpart: &'a [u8],
        /// The number of entries that may be deleted in 24 hours, or [`NO_DELETE_LIMIT`].
        pub max_delete: u64,
        /// The client can run a batch beside another one.
        pub runs_aside: bool,
        /// No batch may start while a changed file is open for writing.
        pub awaits_writers: bool,
    }

    /// A file from which the rules were read.
    pub struct WatchedRuleFile<'a> {
        /// Its absolute path.
        pub path: &'a [u8],
        /// The [checksum](crate::wire::checksum) of its content at that time.
        pub checksum: u32,
    }

    /// The client's answer. It has [`WATCH_ANSWER_BYTES`].
    pub struct WatchAnswer {
        /// How the transfer ended.
        pub outcome: BatchOutcome,
        /// As in the batch.
        pub is_aside: bool,
        /// The number of entries that the transfer has deleted.
        pub deleted: u64,
    }

    /// The state of a watcher after a batch.
    pub struct WatchProgress {
        /// Failed changes wait for a retry.
        pub has_retries: bool,
        /// Every change before this time, in seconds since 1970, has arrived or was reported as failed.
        pub checkpoint_s: i64,
    }

    /// Changes to send in one transfer.
    pub struct WatchBatch<'a> {
        /// How to send them.
        pub kind: BatchKind,
        /// Paths relative to the destination, as in [`super::strings`]. The empty path is the destination itself.
        pub paths: LongBytes<'a>,
        /// The transfer may delete, if the watch does.
        pub deletes: bool,
        /// Its limit on deletions, or [`NO_DELETE_LIMIT`].
        pub max_delete: u64,
        /// It has only large files, and other batches start while it runs.
        pub is_aside: bool,
    }
}

messages! {
    /// A message from the watcher.
    pub enum WatchEvent<'a> {
        /// The identity of the sources, which a later watcher needs.
        Pinned(LongBytes<'a>) = 1,
        /// The client must run a transfer.
        Batch(WatchBatch<'a>) = 2,
        /// The watcher waits for changes.
        Waiting(WatchProgress) = 3,
        /// The watcher sends nothing for this reason. It resumes by itself with a full comparison.
        Suspended(&'a [u8]) = 4,
        /// Some changes wait, or will be missed, for this reason.
        Warning(&'a [u8]) = 5,
        /// Like `Suspended`, and the client must cancel its transfers, because they have the old rules.
        RulesChanged(&'a [u8]) = 6,
    }
}

codes! {
    /// What a batch sends.
    pub enum BatchKind: u8 {
        /// A full comparison; there are no paths.
        Everything = 1,
        /// The paths with everything below them, compared by content. A path that the sources lack was removed.
        Paths = 2,
        /// Only the attributes of these entries.
        Attributes = 3,
    }

    /// How a batch's transfer ended.
    pub enum BatchOutcome: u8 {
        /// Everything arrived.
        Done = 1,
        /// Some entries failed.
        Partial = 2,
        /// The transfer failed as a whole, or did not start.
        Failed = 3,
        /// The receiver refused it with [`crate::wire::DESTINATION_CHANGED`].
        DestinationChanged = 4,
        /// Everything arrived, but nothing was deleted, because of the limit.
        OverMaxDelete = 5,
    }
}

/// Bytes that are prefixed with a `u32` length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongBytes<'a>(pub &'a [u8]);

impl<'a> Encoded<'a> for LongBytes<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        let length = reader.u32()?;
        reader.bytes(length as usize).map(Self)
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        writer.u32(u32::try_from(self.0.len()).map_err(|_| CodecError::Truncated)?)?;
        writer.bytes(self.0)
    }
}

/// Splits a source into the directory that corresponds to the destination, and the name under which the source arrives.
/// The name is empty if the source's contents are sent.
#[must_use]
pub fn split_source(source: &[u8]) -> (&[u8], &[u8]) {
    match source.split_at(source.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)) {
        (_, b"." | b"..") => (source, b""),
        parts => parts,
    }
}

/// Maximum size of a [`WatchStart`] or a [`WatchEvent`].
pub const WATCH_MESSAGE_BYTES_MAX: usize = 2 * crate::wire::LISTS_BYTES_MAX;

/// The size of a [`WatchAnswer`].
pub const WATCH_ANSWER_BYTES: usize = 10;

/// Stands for a watch or a batch without `--max-delete`.
pub const NO_DELETE_LIMIT: u64 = u64::MAX;
