//! One worker's delta search in one file, which chooses an HDE encoding for each chunk. It matches against the
//! baseline first ([`PreparedBaseline`]), then against earlier parts of the file itself. Changed gzip and zip data is
//! unpacked if the network path is slow enough.
use std::sync::Arc;

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_compression::{Encoded, Encoder, ObjectHistory, Repeats};
use dwcp_engine::RangeSet;
use dwcp_fstree::Content;

use crate::prepared::Chunk;
use crate::{FilePrefix, PreparedBaseline, SearchCursor};

/// Search state carried from chunk to chunk.
pub struct Search {
    /// The position in the baseline.
    pub cursor: SearchCursor,
    /// The file being sent, or `None` for a stream.
    source: Option<Arc<Content>>,
    /// The self-match index and the ranges encoded so far, or `None` if chunks must not depend on each other.
    repeats: Option<(Repeats, RangeSet)>,
    /// The number of consecutive chunks that gained nothing from decompression. It determines how many chunks are
    /// skipped before the next try (the next field).
    failed_unpacks: u32,
    chunks_to_skip: u32,
}

/// The encodings that the network path and the peer allow for a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeltaOptions {
    /// Zstandard level for literals.
    pub level: u8,
    /// The chunk may copy from chunks that were sent before it.
    pub repeats: bool,
    /// The chunk may be decompressed if it is part of an archive.
    pub archives: bool,
}

impl Search {
    /// Starts a search that holds up to `window_bytes` of a large baseline in memory.
    #[must_use]
    pub fn new(window_bytes: u64, source: Option<Arc<Content>>) -> Self {
        let repeats = source.as_ref().map(|_| (Repeats::default(), RangeSet::new()));
        Self {
            cursor: SearchCursor::new(window_bytes),
            source,
            repeats,
            failed_unpacks: 0,
            chunks_to_skip: 0,
        }
    }

    /// Whether the self-match index ([`Repeats::BYTES`]) is allocated.
    #[must_use]
    pub fn has_repeats(&self) -> bool {
        self.repeats.as_ref().is_some_and(|(repeats, _)| repeats.memory_bytes() > 0)
    }

    /// Encodes the chunk at `offset` as a delta block. Returns `None` if it is better sent without one.
    pub fn encode(
        &mut self,
        against: &Arc<PreparedBaseline>,
        encoder: &mut Encoder,
        offset: u64,
        plain: &[u8],
        options: DeltaOptions,
        out: &mut [u8],
    ) -> Option<Encoded> {
        self.note(offset, plain.len() as u64);
        let source = self.source.clone();
        let front = source.as_deref().map(|file| FilePrefix { file, length: offset });
        let is_alone = offset == 0 && plain.len() < CHUNK_BYTES as usize;
        let repeats = if options.repeats && !is_alone { self.repeats.as_mut() } else { None };
        let mut own =
            front.as_ref().zip(repeats).map(|(before, (repeats, _))| ObjectHistory { before, repeats });
        let found = against.encode_in(
            encoder,
            &mut self.cursor,
            Chunk { offset, plain },
            own.as_mut(),
            options.level,
            out,
        );
        let found = found.map(|found| found.encoded).or_else(|| {
            encoder.encode_repeats(plain, own.as_mut()?, against.referenced_id(), options.level, out).ok()?
        });
        let length = found.map_or(plain.len(), |found| found.length);
        let range = offset..offset + plain.len() as u64;
        if !options.archives
            || length < plain.len() / 8
            || !against.has_changed_archive(source.as_deref(), &range)
            || !self.is_due()
        {
            return found;
        }
        let before = front.as_ref().map(|front| front as _);
        let unpacked = against.with_archive(|archive| {
            encoder.encode_archive(plain, before, archive, options.level, length, out).ok()?
        });
        let has_gained = unpacked.is_some_and(|unpacked| length - unpacked.length > plain.len() / 16);
        self.failed_unpacks = if has_gained { 0 } else { (self.failed_unpacks + 1).min(FAILED_UNPACKS_MAX) };
        self.chunks_to_skip = (1 << self.failed_unpacks) / 4;
        unpacked.or(found)
    }

    /// Records a chunk, and disables self-matching if the chunk was encoded before. A chunk is encoded again if it was
    /// lost or if it could not wait for the chunks that it copies from. Later chunks that copied from it would have to
    /// wait for it.
    fn note(&mut self, offset: u64, length: u64) {
        if let Some((_, coded)) = &mut self.repeats
            && (coded.insert(offset, offset + length) < length || coded.fragments() > FRAGMENTS_MAX)
        {
            self.repeats = None;
        }
    }

    fn is_due(&mut self) -> bool {
        let is_due = self.chunks_to_skip == 0;
        self.chunks_to_skip = self.chunks_to_skip.saturating_sub(1);
        is_due
    }
}

/// Caps the backoff: in an archive with new content, one chunk in 17 is decompressed.
const FAILED_UNPACKS_MAX: u32 = 6;
const FRAGMENTS_MAX: usize = 4096;
