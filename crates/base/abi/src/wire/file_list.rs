//! Packs that refer to the *file list* of the job's previous run, which the receiver has kept. Only for peers with
//! [`super::hello::FEATURE_FILE_LISTS`].
//!
//! ```text
//!  ┌────────┬──────────────┬──────────────┬───┬───────────────────────────────────┐
//!  │ digest │ FileListHead │ FileListStep │ … │ the literal entries of all steps  │
//!  └────────┴──────────────┴──────────────┴───┴───────────────────────────────────┘
//! ```
//! A file list consists of the [listed form](Entry::listed) of a run's entries, in the order of their packs. Entries that
//! follow the last step are literal too.
use super::{ContentId, Entry, EntryHeader, EntryKind, FLAG_CHANGED};
use crate::codec::{CodecError, Encoded as _, Reader, records};

records! {
    /// The start of such a pack, after its digest.
    pub struct FileListHead {
        /// Zero, with which no entry starts.
        pub mark: u8,
        /// Names the job's list. It is random, so that only its sender can refer to a list.
        pub key: [u8; 16],
        /// Where this pack's entries belong in the new list, or [`FileListHead::NOT_KEPT`].
        pub offset: u32,
        /// The number of the offer to which the copied [`EntryKind::Offered`] entries belong.
        pub offer_id: u64,
        /// The job offers nothing, so the list has the files that it sends.
        pub lists_all_files: bool,
        /// The sender has ended its scan without the replies to its offers. If the receiver has requested any file in
        /// this attempt, it must end the attempt with [`super::CauseKind::StaleFileList`].
        pub expects_no_requests: bool,
        /// The content ID of all copied bytes. If they have another, the attempt ends in the same way.
        pub copied: ContentId,
        /// The number of steps.
        pub steps: u32,
    }

    /// Literal entries, followed by entries that are copied from the previous list.
    pub struct FileListStep {
        /// The number of literal entries.
        pub literal: u32,
        /// The offset of the copy in the previous list.
        pub start: u32,
        /// The bytes of the copy.
        pub length: u32,
    }
}

/// Bytes of a [`FileListHead`].
pub const FILE_LIST_HEAD_BYTES: usize = 1 + 16 + 4 + 8 + 1 + 1 + super::CONTENT_ID_BYTES + 4;

/// Bytes of a [`FileListStep`]. Every entry is longer.
pub const FILE_LIST_STEP_BYTES: usize = 4 + 4 + 4;

/// The limit on a file list, which is enough for more than a million entries.
pub const FILE_LIST_BYTES_MAX: u32 = 128 << 20;

/// A smaller file may be sent without an offer in one run, and be offered in the next.
pub const UNOFFERED_BYTES: u64 = 256;

impl FileListHead {
    /// The offset of a pack that does not fit into the list.
    pub const NOT_KEPT: u32 = u32::MAX;
}

/// The bytes of a pack after its digest.
#[derive(Debug, Clone, Copy)]
pub struct PackBody<'a> {
    /// `None` in a pack that has only entries.
    pub head: Option<FileListHead>,
    /// The encoded steps.
    pub steps: &'a [[u8; FILE_LIST_STEP_BYTES]],
    /// The literal entries, for [`super::Pack`].
    pub entries: &'a [u8],
}

impl<'a> PackBody<'a> {
    /// Splits the bytes that follow a pack's digest.
    ///
    /// # Errors
    /// The head is invalid, or steps are missing.
    pub fn split(bytes: &'a [u8]) -> Result<Self, CodecError> {
        if bytes.first() != Some(&0) {
            return Ok(Self { head: None, steps: &[], entries: bytes });
        }
        let mut reader = Reader::new(bytes);
        let head = FileListHead::read(&mut reader)?;
        let steps = reader.bytes((head.steps as usize).saturating_mul(FILE_LIST_STEP_BYTES))?.as_chunks().0;
        Ok(Self { head: Some(head), steps, entries: reader.bytes(reader.remaining())? })
    }
}

impl Entry<'_> {
    /// The form in which a file list has this entry, if it has it. Every offer there has the number 1.
    #[must_use]
    pub fn listed(&self, lists_all_files: bool) -> Option<Self> {
        let flags = self.header.flags & !FLAG_CHANGED;
        let header = EntryHeader { kind: EntryKind::Offered, flags, object: 1, ..self.header };
        let offer = Self { header, content: &[], ..*self };
        match self.header.kind {
            EntryKind::Offered => Some(offer),
            EntryKind::InlineFile => (lists_all_files || self.header.size < UNOFFERED_BYTES).then_some(offer),
            EntryKind::Object => lists_all_files.then_some(offer),
            // Every pack repeats the source directory's entry, which would interrupt the copies.
            EntryKind::Directory => (!self.name.is_empty()).then_some(*self),
            EntryKind::DirectoryFinal | EntryKind::Symlink | EntryKind::HardLink | EntryKind::Special => {
                Some(*self)
            }
            EntryKind::Patched | EntryKind::Failed | EntryKind::StreamEnd => None,
        }
    }
}
