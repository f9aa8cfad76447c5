//! What a receiver holds. Serving threads share it with the writing thread, so it is never locked during I/O.
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use dwcp_swarm::Bitmap;

use crate::block::Withdrawn;
use crate::buffers::PieceBuffer;

/// The in-memory state of a receiver's pieces.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The pieces that need no transfer. This includes those of files that have failed.
    pub(super) held: Bitmap,
    /// The missing pieces that have a delta whose baseline seems to be here.
    pub(super) has_baseline: Bitmap,
    /// The pieces below this number have been looked for in existing files.
    pub(super) examined: u32,
    /// The segments below this number have been examined completely.
    pub(super) examined_segments: u32,
    pub(super) pieces_held: u32,
    pub(super) bytes_held: u64,
    pub(super) bytes_reused: u64,
    /// Pieces whose files wait for a flush under temporary names.
    pub(super) unpublished: HashMap<u32, Arc<PieceBuffer>>,
    pub(super) withdrawals: HashMap<u32, Withdrawn>,
    /// Compressed blocks that arrived last. Partners request a piece soon after it has arrived.
    recent: VecDeque<(u32, Arc<PieceBuffer>)>,
    recent_bytes: usize,
    /// The pieces that the caller has not been told about.
    pub(super) newly_held: Vec<u32>,
}

/// Where a piece came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Via {
    Partner,
    /// The files under the piece's final names already have its content.
    FinalFiles,
    /// Zeros, a partial file, or a previous version.
    OtherFiles,
    /// The piece is not needed, because its file has failed.
    Failure,
}

impl Ledger {
    pub(super) fn hold(&mut self, piece: u32, length: u64, via: Via) {
        if self.held.insert(piece) {
            self.pieces_held += 1;
            self.bytes_held += length;
            self.bytes_reused += if matches!(via, Via::FinalFiles | Via::OtherFiles) { length } else { 0 };
            self.newly_held.push(piece);
        }
    }

    /// Caches a verified block, so that it can be forwarded without being compressed again.
    pub(super) fn cache(&mut self, piece: u32, block: Arc<PieceBuffer>) {
        self.recent_bytes += block.len();
        self.recent.push_back((piece, block));
        while self.recent_bytes > RECENT_BYTES_MAX || self.recent.len() > RECENT_MAX {
            self.recent_bytes -= self.recent.pop_front().map_or(0, |(_, block)| block.len());
        }
    }

    pub(super) fn clear_cache(&mut self) {
        (self.recent, self.recent_bytes) = (VecDeque::new(), 0);
    }

    pub(super) fn cached(&self, piece: u32) -> Option<Arc<PieceBuffer>> {
        self.recent.iter().find(|(known, _)| *known == piece).map(|(_, block)| Arc::clone(block))
    }
}

const RECENT_BYTES_MAX: usize = 4 << 20;
const RECENT_MAX: usize = 512;
