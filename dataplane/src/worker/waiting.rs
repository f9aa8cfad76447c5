//! Chunks that repeat parts of their file which have not been written yet. Those left before them, on other lanes: such a
//! chunk stays in its buffer, and its lane rests, until they are there. Where that takes long it goes back, and its sender
//! makes no more of its kind.
use std::time::{Duration, Instant};

use dwcp_engine::LaneId;

use super::Worker;
use super::lane::Reception;

/// The lanes that rest for that.
pub(super) struct Waiting {
    lanes: Vec<LaneId>,
    /// Half as many as there are buffers: what they wait for needs one, too.
    lanes_max: usize,
    next: Instant,
    pause: Duration,
}

/// Other workers write, too, and tell nobody: so it is looked for, ever more seldom.
const PAUSE_MIN: Duration = Duration::from_micros(250);
const PAUSE_MAX: Duration = Duration::from_millis(16);

/// Time for a segment that was lost on a long path, and less than a sender lets a lane stand still.
const PATIENCE: Duration = Duration::from_millis(500);

impl Waiting {
    pub(super) fn new(receive_buffers: usize, now: Instant) -> Self {
        let lanes_max = receive_buffers / 2;
        Self { lanes: Vec::with_capacity(lanes_max), lanes_max, next: now, pause: PAUSE_MIN }
    }

    /// Lets a lane wait whose chunk has come at `since`. False where it may not, or not any longer.
    pub(super) fn admit(&mut self, id: LaneId, since: Instant, now: Instant) -> bool {
        if self.lanes.len() >= self.lanes_max || now.saturating_duration_since(since) > PATIENCE {
            return false;
        }
        if self.lanes.is_empty() && since == now {
            (self.next, self.pause) = (now + PAUSE_MIN, PAUSE_MIN);
        }
        self.lanes.push(id);
        true
    }

    /// When to look again, if anybody waits.
    pub(super) fn next(&self) -> Option<Instant> {
        (!self.lanes.is_empty()).then_some(self.next)
    }
}

impl Worker {
    /// Tries the chunks again that wait, if it is time.
    pub(super) fn retry_waiting(&mut self) {
        if self.waiting.next().is_none_or(|next| self.now < next) {
            return;
        }
        let before = self.waiting.lanes.len();
        for _ in 0..before {
            if !self.engine.takes_more() {
                break;
            }
            let id = self.waiting.lanes.remove(0);
            let lane = self.lanes.get(id).filter(|lane| !lane.closing);
            if let Some(Reception::Early { header, head, buffer, since }) = lane.map(|lane| lane.reception) {
                self.chunk_complete(id, (header, head), buffer, since);
                self.go_on_receiving(id);
            }
        }
        // What was made now may be what the others wait for.
        let Waiting { lanes, next, pause, .. } = &mut self.waiting;
        *pause = if lanes.len() < before { PAUSE_MIN } else { (*pause * 2).min(PAUSE_MAX) };
        *next = self.now + *pause;
    }
}
