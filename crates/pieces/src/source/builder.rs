//! Collects the entries and pieces of one manifest segment, and encodes and signs it.
use dwcp_abi::wire::Entry;
use dwcp_abi::wire::manifest::{ManifestHead, PieceContent, PieceRecord, SEGMENT_DOMAIN, SegmentHeader};
use dwcp_hde::{BlockCodec, Choice};
use dwcp_sys::checksum::crc32c;
use dwcp_sys::identity::Identity;

use super::delta::Delta;
use super::pack_cache::PackCache;
use crate::codec::{append_block, append_record, is_zero};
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
    pub(super) pack_cache: Option<&'a PackCache>,
    spool: &'a DeltaSpool,
    tail: Tail,
    entries: Vec<u8>,
    records: Vec<u8>,
    pieces: u32,
    delta_bytes: u64,
    /// One value per entry: the content ID of a packed file, otherwise zeros.
    pub(super) content_ids: Vec<[u8; 16]>,
    /// One value per piece.
    pub(super) checksums: Vec<Option<u32>>,
}

/// The content of a piece to add.
pub(super) struct NewPiece<'a> {
    pub(super) files: u16,
    /// The offset in its first file.
    pub(super) offset: u64,
    pub(super) content: &'a [u8],
}

impl<'a> Builder<'a> {
    pub(super) fn new(head: &'a Head, spool: &'a DeltaSpool, tail: Tail) -> Self {
        let (entries, records, content_ids, checksums) = Default::default();
        Self {
            head,
            pack_cache: None,
            spool,
            tail,
            entries,
            records,
            pieces: 0,
            delta_bytes: 0,
            content_ids,
            checksums,
        }
    }

    /// Whether the segment should end. The first segments are short, so that sending starts early.
    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= ENTRIES_BYTES
            || self.pieces >= self.tail.position.pieces.clamp(FIRST_PIECES, PIECES)
    }

    pub(super) fn push_entry(&mut self, entry: &Entry<'_>, content_id: [u8; 16]) {
        append_record(&mut self.entries, entry, entry.name.len() + entry.extra.len() + entry.content.len());
        self.content_ids.push(content_id);
    }

    /// Adds a piece that has no content to transfer.
    pub(super) fn push_record(&mut self, files: u16, content: PieceContent) {
        append_record(&mut self.records, &PieceRecord { files, content }, 0);
        self.pieces += 1;
        self.checksums.push(None);
    }

    /// Hashes and adds a piece, and stores the delta that `encode` returns.
    pub(super) fn push_piece(&mut self, piece: &NewPiece<'_>, encode: impl FnOnce() -> Option<Delta>) {
        if is_zero(piece.content) {
            return self.push_record(piece.files, PieceContent::Zeros);
        }
        let number = self.tail.position.pieces + self.pieces;
        let digest = self.head.digest(number, piece.content);
        let content = match encode() {
            Some(Delta::Same(base)) if piece.files == 1 && base != piece.offset => {
                PieceContent::Moved { digest, shift: base.wrapping_sub(piece.offset).cast_signed() }
            }
            Some(Delta::Block(block))
                if self.spool.store(self.tail.position.delta_bytes + self.delta_bytes, &block) =>
            {
                self.delta_bytes += block.len() as u64;
                PieceContent::Delta {
                    digest,
                    block_digest: self.head.digest(number, &block),
                    block_bytes: block.len() as u32,
                }
            }
            Some(Delta::Same(_) | Delta::Block(_)) | None => PieceContent::Plain(digest),
        };
        self.push_record(piece.files, content);
    }

    /// Records the checksum of the piece that was added last.
    pub(super) fn sum_last_piece(&mut self, content: &[u8]) {
        if let Some(checksum) = self.checksums.last_mut().filter(|_| !content.is_empty()) {
            *checksum = Some(crc32c(content));
        }
    }

    /// Caches the content of the piece that was added last.
    pub(super) fn cache_last_piece(&self, content: Vec<u8>) {
        if let Some(cache) = self.pack_cache {
            cache.insert(self.tail.position.pieces + self.pieces - 1, content);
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
            append_block(
                &mut segment,
                &self.entries,
                Choice::new(BlockCodec::Zstd, LEVEL).unwrap_or(Choice::ZSTD_3),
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

fn signed(identity: &Identity, order: &[u8; 16], mut segment: Vec<u8>) -> Result<Vec<u8>, Error> {
    let signature = sign(identity, SEGMENT_DOMAIN, order, &segment)?;
    segment.extend_from_slice(&signature);
    Ok(segment)
}

/// One more entry and the piece records still fit into `BODY_BYTES_MAX`.
const ENTRIES_BYTES: usize = 256 << 10;
const FIRST_PIECES: u32 = 32;
const PIECES: u32 = 256;
/// For a next version, the manifest may be most of what the source sends.
const LEVEL: u8 = 9;
