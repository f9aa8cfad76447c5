//! Keeps blocks in memory from their hashing until their first request, so that the source is read only once.
//!
//! An order starts *paced*: its hasher waits while the cache is full. Pacing ends for the rest of the order if it leaves
//! the uplink idle, as on a long path, or if pieces are not requested in time. The hasher then runs ahead, and only the
//! pieces of small files are cached, because opening those again costs more than sending them.
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::buffers::PieceBuffer;
use crate::lock;

/// What the receivers want from the source at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// No receiver is connected.
    Absent,
    /// The source has data to send, or no receiver wants more now.
    Met,
    /// The source has nothing to send, and a receiver waits for a piece.
    Unmet,
}

/// The cache of one order. No method performs I/O.
#[derive(Default)]
pub(super) struct PieceCache(Mutex<State>);

#[derive(Default)]
struct State {
    /// In ascending order.
    pieces: VecDeque<Cached>,
    has_pacing_ended: bool,
    /// The hasher is flushing a segment. Pacing makes segments short, and so causes most of these flushes.
    is_flushing: bool,
    /// A piece has been taken since the previous tick.
    has_served: bool,
    /// A leaky bucket of the ticks at which pacing did harm.
    penalty: u32,
}

struct Cached {
    piece: u32,
    block: PieceBuffer,
    /// The part of [`CACHED_BYTES`] that this piece accounts for.
    bytes: usize,
    hashed_at: Instant,
}

/// The memory that the hashed pieces of all orders hold.
#[must_use]
pub fn cached_bytes() -> usize {
    CACHED_BYTES.load(Relaxed)
}

impl PieceCache {
    /// Adds a piece, unless the caches of all orders together are full.
    pub(super) fn insert(&self, piece: u32, block: PieceBuffer) {
        let bytes = block.capacity();
        let has_room = CACHED_BYTES.fetch_add(bytes, Relaxed) < CACHED_BYTES_MAX;
        let cached = Cached { piece, block, bytes, hashed_at: Instant::now() };
        if has_room {
            lock(&self.0).pieces.push_back(cached);
        }
    }

    /// Removes a piece. The source usually sends each only once.
    pub(super) fn take(&self, piece: u32) -> Option<PieceBuffer> {
        let mut state = lock(&self.0);
        let position = state.pieces.binary_search_by_key(&piece, |cached| cached.piece).ok()?;
        state.has_served = true;
        state.pieces.remove(position).map(|mut cached| std::mem::take(&mut cached.block))
    }

    pub(super) fn is_paced(&self) -> bool {
        !lock(&self.0).has_pacing_ended
    }

    pub(super) fn end_pacing(&self) {
        lock(&self.0).has_pacing_ended = true;
    }

    /// Whether the next segment must wait for requests.
    pub(super) fn blocks_hasher(&self) -> bool {
        lock(&self.0).blocks_hasher()
    }

    pub(super) fn set_flushing(&self, is_flushing: bool) {
        lock(&self.0).is_flushing = is_flushing;
    }

    /// Drops the pieces that were not requested in time, and ends pacing if it does harm.
    pub(super) fn handle_tick(&self, now: Instant, demand: Demand) {
        let mut state = lock(&self.0);
        let has_served = std::mem::take(&mut state.has_served);
        let is_blocked = state.blocks_hasher();
        state.penalty = match demand {
            Demand::Unmet if is_blocked || state.is_flushing => {
                state.penalty.saturating_add(IDLE_UPLINK_PENALTY)
            }
            // A receiver that compares an existing file requests nothing until it has all segments of that file.
            Demand::Met if is_blocked && !has_served => state.penalty.saturating_add(NO_REQUEST_PENALTY),
            Demand::Absent | Demand::Met | Demand::Unmet => state.penalty.saturating_sub(1),
        };
        let expired = state.pieces.partition_point(|cached| now >= cached.hashed_at + AGE_MAX);
        state.pieces.drain(..expired);
        if !state.has_pacing_ended && (expired > 0 || state.penalty >= PENALTY_MAX) {
            tracing::debug!(
                expired,
                ?demand,
                "hashing an order ahead of its requests; its files are read twice"
            );
            state.has_pacing_ended = true;
        }
    }
}

impl State {
    /// An order without cached pieces never waits, so another order cannot stop it.
    fn blocks_hasher(&self) -> bool {
        let is_full = CACHED_BYTES.load(Relaxed) + PACED_SEGMENT_BYTES + SLACK_BYTES > CACHED_BYTES_MAX;
        !self.has_pacing_ended && !self.pieces.is_empty() && is_full
    }
}

impl Drop for Cached {
    fn drop(&mut self) {
        CACHED_BYTES.fetch_sub(self.bytes, Relaxed);
    }
}

/// The size of all caches. Relaxed is enough, because it guards no data.
static CACHED_BYTES: AtomicUsize = AtomicUsize::new(0);
const CACHED_BYTES_MAX: usize = 44 << 20;
/// A piece can be requested only once its segment is complete, so several segments must fit into the cache.
pub(super) const PACED_SEGMENT_BYTES: usize = 8 << 20;
/// A segment ends after the piece that exceeds its size, and buffers are larger than their content.
const SLACK_BYTES: usize = 3 << 20;
/// This covers the start of a link on a long path. If a piece waits for longer, the path is much slower than the storage,
/// and reading the piece again delays nothing.
const AGE_MAX: Duration = Duration::from_secs(3);
/// Pacing ends after two consecutive ticks with an idle uplink, or if more than one tick in sixteen has one.
const IDLE_UPLINK_PENALTY: u32 = 15;
/// Pacing ends after ten consecutive ticks without a request.
const NO_REQUEST_PENALTY: u32 = 3;
const PENALTY_MAX: u32 = 30;
