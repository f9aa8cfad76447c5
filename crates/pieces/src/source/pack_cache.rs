//! Keeps the pieces of small files in memory for a moment after they are hashed. Opening their files a second time costs
//! more than sending them, and on a fast path they are requested almost at once.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::buffers::Buffer;
use crate::lock;

/// The pieces of one order, in ascending order.
#[derive(Default)]
pub(super) struct PackCache(Mutex<VecDeque<CachedPack>>);

/// The content of a piece as it was hashed.
pub(super) struct CachedPack {
    piece: u32,
    pub(super) content: Arc<Buffer>,
    hashed_at: Instant,
}

impl PackCache {
    /// Adds a piece, unless the caches of all orders together are full.
    pub(super) fn insert(&self, piece: u32, content: Arc<Buffer>) {
        // Relaxed: the counter guards no other data.
        let cached_bytes = CACHED_BYTES.fetch_add(content.bytes.capacity(), Ordering::Relaxed);
        let pack = CachedPack { piece, content, hashed_at: Instant::now() };
        if cached_bytes < CACHED_BYTES_MAX {
            lock(&self.0).push_back(pack);
        }
    }

    /// Removes a piece. The source usually sends each only once.
    pub(super) fn take(&self, piece: u32) -> Option<CachedPack> {
        let mut packs = lock(&self.0);
        let position = packs.binary_search_by_key(&piece, |pack| pack.piece).ok()?;
        packs.remove(position)
    }

    /// Drops the pieces that were not requested in time.
    pub(super) fn expire(&self, now: Instant) {
        let mut packs = lock(&self.0);
        let expired = packs.partition_point(|pack| now.saturating_duration_since(pack.hashed_at) >= AGE_MAX);
        packs.drain(..expired);
    }
}

impl Drop for CachedPack {
    fn drop(&mut self) {
        CACHED_BYTES.fetch_sub(self.content.bytes.capacity(), Ordering::Relaxed);
    }
}

static CACHED_BYTES: AtomicUsize = AtomicUsize::new(0);
const CACHED_BYTES_MAX: usize = 32 << 20;
/// This covers the start of a link on a long path. If a piece waits for longer, the path is slower than the hashing, and
/// reading the piece again delays nothing.
const AGE_MAX: Duration = Duration::from_secs(3);
