//! Defers delta chunks that copy from pages of the same file that are not written yet. Those pages were sent earlier,
//! on other lanes. The chunk stays in its buffer and its lane pauses until they arrive. If that takes too long, the
//! chunk is returned to the sender, which stops using such copies for that file.
use std::time::{Duration, Instant};

use dwcp_engine::LaneId;

use super::delta_queue::Request;
use crate::worker::frame::IncomingChunk;

/// The chunks that wait, one per lane.
pub(super) struct DeferredChunks {
    chunks: Vec<Entry>,
    /// At most half of the receive buffers may hold waiting chunks, because the missing pages need buffers too.
    chunks_max: usize,
}

struct Entry {
    request: Request<IncomingChunk>,
    since: Instant,
    /// The time of the next retry; `None` while the chunk is being decoded again.
    retry: Option<Instant>,
}

/// Other workers do not announce their writes, so decoding is retried with exponential backoff.
const BACKOFF_MIN: Duration = Duration::from_micros(250);
const BACKOFF_MAX: Duration = Duration::from_millis(16);

/// How long a chunk may wait. This covers a TCP retransmission on a long path, and is shorter than the sender's timeout
/// for a stalled lane.
const WAIT_TIMEOUT: Duration = Duration::from_millis(500);

impl DeferredChunks {
    pub(super) fn new(receive_buffers: usize) -> Self {
        let chunks_max = receive_buffers / 2;
        Self { chunks: Vec::with_capacity(chunks_max), chunks_max }
    }

    /// Schedules a retry. Returns false if too many chunks wait, or if this one has waited too long.
    pub(super) fn admit(&mut self, request: Request<IncomingChunk>, now: Instant) -> bool {
        if let Some(entry) = self.chunks.iter_mut().find(|entry| entry.request.lane.id == request.lane.id) {
            let waited = now.saturating_duration_since(entry.since);
            entry.retry = Some(now + waited.clamp(BACKOFF_MIN, BACKOFF_MAX));
            return waited <= WAIT_TIMEOUT;
        }
        let has_capacity = self.chunks.len() < self.chunks_max;
        if has_capacity {
            self.chunks.push(Entry { request, since: now, retry: Some(now + BACKOFF_MIN) });
        }
        has_capacity
    }

    pub(super) fn remove_lane(&mut self, lane: LaneId) {
        self.chunks.retain(|entry| entry.request.lane.id != lane);
    }

    /// When the next retry is due.
    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.chunks.iter().filter_map(|entry| entry.retry).min()
    }

    /// Takes the chunks whose retry is due. Their entries stay, so that the total wait is bounded.
    pub(super) fn take_due(&mut self, now: Instant) -> impl Iterator<Item = Request<IncomingChunk>> {
        let chunks = self.chunks.iter_mut();
        chunks.filter_map(move |entry| entry.retry.take_if(|retry| *retry <= now).map(|_| entry.request))
    }
}
