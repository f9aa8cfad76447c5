//! Collects the entries and pieces of one manifest segment, and encodes and signs it.
use dwcp_abi::wire::Entry;
use dwcp_abi::wire::manifest::{
    ManifestHead, PieceContent, PieceDigest, PieceRecord, SEGMENT_DOMAIN, SegmentHeader,
};
use dwcp_compression::{BlockCodec, Choice, Copied};
use dwcp_fstree::{Operation, Window};
use dwcp_sys::identity::Identity;
use dwcp_sys::payload_counters::copy_payload;

use super::delta::{Delta, encode_copies};
use super::piece_cache::{PACED_SEGMENT_BYTES, PieceCache};
use crate::block;
use crate::buffers::PieceBuffer;
use crate::codec::{append_block, append_record, is_zero};
use crate::copies::ReleaseCopy;
use crate::delta_spool::DeltaSpool;
use crate::error::Error;
use crate::manifest::{Head, Tail, sign};

/// Encodes segment 0.
pub(super) fn head_segment(identity: &Identity, head: &ManifestHead<'_>) -> Result<Vec<u8>, Error> {
    let mut segment = 0u32.to_le_bytes().to_vec();
    append_record(&mut segment, head, head.previous_name.len() + head.certificate.len());
    signed(identity, &head.order, segment)
}

/// The segment that follows the manifest's current end.
pub(super) struct Builder<'a> {
    pub(super) head: &'a Head,
    pub(super) cache: Option<&'a PieceCache>,
    pub(super) copy: Option<&'a ReleaseCopy>,
    /// The order has a previous version, so the manifest may be most of what the source sends.
    pub(super) is_next_version: bool,
    spool: &'a DeltaSpool,
    tail: Tail,
    entries: Vec<u8>,
    records: Vec<u8>,
    window: &'a Window,
    /// The number of pieces, including those that wait.
    pieces: u32,
    /// The last pieces, which are hashed together, and their size.
    waiting: Vec<NewPiece>,
    waiting_bytes: usize,
    /// The memory that all pieces need in the cache.
    buffer_bytes: usize,
    delta_bytes: u64,
    /// One value per entry: the content ID of a packed file, otherwise zeros.
    pub(super) content_ids: Vec<[u8; 16]>,
    /// One value per piece.
    pub(super) checksums: Vec<Option<u32>>,
}

/// A piece to add.
#[derive(Default)]
pub(super) struct NewPiece {
    pub(super) files: u16,
    /// The offset in its first file.
    pub(super) offset: u64,
    pub(super) payload: Payload,
    /// The builder computes the digest if it is missing.
    pub(super) digest: Option<PieceDigest>,
    /// The piece's delta, or else the ranges from which the builder encodes one.
    pub(super) delta: Option<Delta>,
    pub(super) copied: Vec<Copied>,
    /// The CRC-32C, if a later change of the file would also change its mtime. It is then enough to recognise the piece.
    pub(super) checksum: Option<u32>,
    pub(super) has_small_files: bool,
}

/// The content of a piece.
#[derive(Default)]
pub(super) enum Payload {
    #[default]
    Withdrawn,
    Zeros,
    /// An uncompressed block that is ready to be sent.
    Block(PieceBuffer),
    /// Small files, which the builder joins. Their place is unknown while they are read, because their sizes can change.
    Files(Vec<Vec<u8>>),
}

impl Payload {
    /// The content, if this is a block.
    pub(super) fn content(&self) -> Option<&[u8]> {
        if let Self::Block(block) = self { Some(block.content()) } else { None }
    }

    fn buffer_bytes(&self) -> usize {
        match self {
            Self::Withdrawn | Self::Zeros => 0,
            Self::Block(block) => block.capacity(),
            Self::Files(files) => files.iter().map(Vec::len).sum::<usize>().next_power_of_two(),
        }
    }

    fn join(files: &[Vec<u8>]) -> Self {
        let mut block = PieceBuffer::for_content(files.iter().map(Vec::len).sum());
        let mut at = 0;
        for file in files {
            copy_payload(&mut block.content_mut()[at..at + file.len()], file);
            at += file.len();
        }
        if is_zero(block.content()) {
            return Self::Zeros;
        }
        block::finish_uncompressed(&mut block);
        Self::Block(block)
    }
}

impl<'a> Builder<'a> {
    pub(super) fn new(head: &'a Head, spool: &'a DeltaSpool, window: &'a Window, tail: Tail) -> Self {
        let (entries, records, content_ids, checksums) = Default::default();
        Self {
            head,
            cache: None,
            copy: None,
            is_next_version: false,
            spool,
            tail,
            entries,
            records,
            pieces: 0,
            window,
            waiting: Vec::new(),
            waiting_bytes: 0,
            buffer_bytes: 0,
            delta_bytes: 0,
            content_ids,
            checksums,
        }
    }

    /// Whether the segment should end. The first segments are short, so that sending starts early.
    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= ENTRIES_BYTES
            || self.pieces >= self.tail.position.pieces.clamp(FIRST_PIECES, PIECES)
            || (self.buffer_bytes >= PACED_SEGMENT_BYTES && self.cache.is_some_and(PieceCache::is_paced))
    }

    /// Call this for a file that has a previous version. Receivers request few of its pieces, so the hasher must not wait
    /// for them.
    pub(super) fn end_pacing(&self) {
        self.cache.into_iter().for_each(PieceCache::end_pacing);
    }

    /// The number that the next piece gets.
    pub(super) const fn next_number(&self) -> u32 {
        self.tail.position.pieces + self.pieces
    }

    pub(super) fn push_entry(&mut self, entry: &Entry<'_>, content_id: [u8; 16]) {
        append_record(&mut self.entries, entry, entry.name.len() + entry.extra.len() + entry.content.len());
        self.content_ids.push(content_id);
    }

    /// Adds a piece. [`Builder::hash_waiting`] must follow the segment's last piece.
    pub(super) fn push_piece(&mut self, piece: NewPiece) {
        self.waiting_bytes += piece.payload.buffer_bytes();
        self.buffer_bytes += piece.payload.buffer_bytes();
        self.waiting.push(piece);
        self.pieces += 1;
        if self.waiting_bytes >= BATCH_BYTES {
            self.hash_waiting();
        }
    }

    /// Hashes the waiting pieces concurrently, and records them in order.
    pub(super) fn hash_waiting(&mut self) {
        let first = self.next_number() - self.waiting.len() as u32;
        let mut waiting = std::mem::take(&mut self.waiting);
        self.waiting_bytes = 0;
        let head = self.head;
        let unhashed = (first..).zip(&mut waiting).filter(|(_, piece)| piece.digest.is_none()).collect();
        self.window.map(Operation::Hash, unhashed, |(number, piece)| hash(head, number, piece));
        for (number, piece) in (first..).zip(waiting) {
            let record = match piece.digest {
                Some(digest) => self.with_delta(number, &piece, digest),
                None if matches!(piece.payload, Payload::Zeros) => PieceContent::Zeros,
                None => PieceContent::Withdrawn,
            };
            append_record(&mut self.records, &PieceRecord { files: piece.files, content: record }, 0);
            self.checksums.push(piece.checksum);
            if let Some((copy, plain)) = self.copy.zip(piece.payload.content()) {
                copy.store(head, number, plain);
            }
            // Receivers seldom need the content of a piece that has a delta.
            if let Some(cache) = self.cache.filter(|cache| piece.has_small_files || cache.is_paced())
                && let Payload::Block(block) = piece.payload
                && piece.delta.is_none()
            {
                cache.insert(number, block);
            }
        }
    }

    /// Stores a piece's delta, if it has one, and returns the piece's record.
    fn with_delta(&mut self, number: u32, piece: &NewPiece, digest: [u8; 16]) -> PieceContent {
        match &piece.delta {
            Some(Delta::Same(base)) if piece.files == 1 && *base != piece.offset => {
                PieceContent::Moved { digest, shift: base.wrapping_sub(piece.offset).cast_signed() }
            }
            Some(Delta::Block(block))
                if self.spool.store(self.tail.position.delta_bytes + self.delta_bytes, block) =>
            {
                self.delta_bytes += block.len() as u64;
                PieceContent::Delta {
                    digest,
                    block_digest: self.head.digest(number, block),
                    block_bytes: block.len() as u32,
                }
            }
            Some(Delta::Same(_) | Delta::Block(_)) | None => PieceContent::Plain(digest),
        }
    }

    /// Encodes and signs the segment.
    pub(super) fn finish(mut self, identity: &Identity, end: End) -> Result<Vec<u8>, Error> {
        let entries_bytes = self.entries.len() as u32;
        self.entries.append(&mut self.records);
        let (is_last, changed_ns) = match end {
            End::Last => (true, 0),
            End::BetweenFiles => (false, 0),
            End::InsideFile { changed_ns } => (false, changed_ns),
        };
        let body_bytes = self.entries.len() as u32;
        let header =
            SegmentHeader { previous: self.tail.digest, changed_ns, is_last, entries_bytes, body_bytes };
        let mut segment = self.tail.segments.to_le_bytes().to_vec();
        append_record(&mut segment, &header, 0);
        if body_bytes > 0 {
            let level = if self.is_next_version { NEXT_VERSION_LEVEL } else { LEVEL };
            append_block(
                &mut segment,
                &self.entries,
                Choice::new(BlockCodec::Zstd, level).unwrap_or(Choice::ZSTD_3),
            );
        }
        signed(identity, &self.head.order, segment)
    }
}

/// The point at which a segment ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Last,
    BetweenFiles,
    InsideFile { changed_ns: i64 },
}

/// Gives a piece its digest and its delta, unless it is withdrawn or has only zeros.
fn hash(head: &Head, number: u32, piece: &mut NewPiece) {
    if let Payload::Files(files) = &piece.payload {
        piece.payload = Payload::join(files);
    }
    if let Some(content) = piece.payload.content() {
        piece.delta = piece.delta.take().or_else(|| encode_copies(0, content, &piece.copied));
        piece.digest = Some(head.digest(number, content));
    }
}

fn signed(identity: &Identity, order: &[u8; 16], mut segment: Vec<u8>) -> Result<Vec<u8>, Error> {
    let signature = sign(identity, SEGMENT_DOMAIN, order, &segment)?;
    segment.extend_from_slice(&signature);
    Ok(segment)
}

/// The content that is read or hashed together. With the largest pieces, it occupies eight cores.
pub(super) const BATCH_BYTES: usize = 8 << 20;
/// One more entry and the piece records still fit into `BODY_BYTES_MAX`.
const ENTRIES_BYTES: usize = 256 << 10;
const FIRST_PIECES: u32 = 32;
const PIECES: u32 = 256;
const LEVEL: u8 = 3;
const NEXT_VERSION_LEVEL: u8 = 9;
