//! Reads one *span* of a large file, and makes every pass over it while it is in the CPU's cache. Spans do not depend on
//! each other, so any number of threads can work on one file.
use std::sync::Arc;

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_baselines::orders::Signer;
use dwcp_engine::{Hash, SubtreeDigests};
use dwcp_fstree::Content;

use super::builder::{NewPiece, Payload};
use crate::block;
use crate::buffers::PieceBuffer;
use crate::codec::is_zero;
use crate::manifest::Head;

/// The file to read, and the results that are wanted.
#[derive(Clone)]
pub(super) struct SpanReader {
    pub(super) content: Arc<Content>,
    pub(super) head: Arc<Head>,
    /// The number of the file's first piece, on which the digests depend. It is unknown while a file is read ahead.
    pub(super) first_piece: Option<u32>,
    pub(super) skips_holes: bool,
    pub(super) wants_signature: bool,
    pub(super) wants_content_id: bool,
}

/// The results for one span.
pub(super) struct Span {
    pub(super) pieces: Vec<NewPiece>,
    pub(super) signer: Option<Signer>,
    /// The offset of each chunk, and its node in the BLAKE3 tree of the file.
    pub(super) leaves: Vec<(u64, Hash)>,
}

impl SpanReader {
    /// Returns `None` if the file has shrunk or cannot be read.
    pub(super) fn read(&self, start: u64) -> Option<Span> {
        let size = self.content.size();
        let offsets = (start..size.min(start + SPAN_BYTES)).step_by(self.head.piece_bytes as usize);
        let mut blocks: Vec<_> = offsets.map(|offset| (offset, self.buffer_for(offset))).collect();
        let mut reads: Vec<_> = blocks
            .iter_mut()
            .filter_map(|(offset, block)| Some((*offset, block.as_mut()?.content_mut())))
            .collect();
        let wanted: usize = reads.iter().map(|(_, buffer)| buffer.len()).sum();
        let read = self.content.read_bulk(&mut reads).inspect_err(|error| {
            tracing::warn!(%error, "cannot read a file of an order; the file fails");
        });
        if read != Ok(wanted) {
            return None;
        }
        let contents = || reads.iter().map(|(_, content)| &**content);
        let signer = self.wants_signature.then(|| {
            let mut signer = Signer::new(size);
            contents().for_each(|content| signer.push(content));
            signer
        });
        let leaves = if self.wants_content_id { self.leaves(start, contents()) } else { Vec::new() };
        let pieces = blocks.into_iter().map(|(offset, block)| self.piece(offset, block)).collect();
        Some(Span { pieces, signer, leaves })
    }

    /// Returns `None` for a hole that need not be read.
    fn buffer_for(&self, offset: u64) -> Option<PieceBuffer> {
        let end = self.content.size().min(offset + u64::from(self.head.piece_bytes));
        let is_skipped = self.skips_holes && self.content.is_hole(offset..end);
        (!is_skipped).then(|| PieceBuffer::for_content((end - offset) as usize))
    }

    /// A chunk may have several pieces, or a piece several chunks.
    fn leaves<'a>(&self, start: u64, contents: impl Iterator<Item = &'a [u8]>) -> Vec<(u64, Hash)> {
        let parts: Vec<&[u8]> = contents.flat_map(|content| content.chunks(CHUNK_BYTES as usize)).collect();
        let chunks = parts.chunks(CHUNK_BYTES.div_ceil(self.head.piece_bytes) as usize);
        let leaf =
            |(offset, parts)| (offset, SubtreeDigests::leaf_of_parts(parts, offset, self.content.size()));
        (start..).step_by(CHUNK_BYTES as usize).zip(chunks).map(leaf).collect()
    }

    fn piece(&self, offset: u64, block: Option<PieceBuffer>) -> NewPiece {
        let zeros = NewPiece { files: 1, offset, payload: Payload::Zeros, ..NewPiece::default() };
        let Some(mut block) = block.filter(|block| !is_zero(block.content())) else { return zeros };
        let index = (offset / u64::from(self.head.piece_bytes)) as u32;
        NewPiece {
            checksum: Some(block::finish_uncompressed(&mut block)),
            digest: self
                .first_piece
                .map(|first| self.head.digest(first.wrapping_add(index), block.content())),
            payload: Payload::Block(block),
            ..zeros
        }
    }
}

/// A multiple of every size of a piece, of a chunk and of a signature's block.
pub(super) const SPAN_BYTES: u64 = 1 << 20;
