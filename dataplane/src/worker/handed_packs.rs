//! The packs that a local copy has handed to this worker. The engine limits a receiver's tasks by their buffers, so
//! such a pack gets one too, but stays in the sender's memory.
use std::sync::Arc;

use dwcp_sys::proactor::BufferId;

use crate::tree::ScatteredPack;

/// For each large buffer, the pack that stands for its contents.
pub(super) struct HandedPacks(Vec<Option<Arc<ScatteredPack>>>);

impl HandedPacks {
    pub(super) fn new(buffers: usize) -> Self {
        Self(vec![None; buffers])
    }

    /// Replaces any earlier pack, which the engine has then discarded.
    pub(super) fn put(&mut self, buffer: BufferId, pack: Arc<ScatteredPack>) {
        self.0[buffer.0 as usize] = Some(pack);
    }

    pub(super) fn take(&mut self, buffer: BufferId) -> Option<Arc<ScatteredPack>> {
        self.0[buffer.0 as usize].take()
    }
}
