//! Graceful close of a lane whose TLS key is nearly used up. It uses only frames that every version understands.
//!
//! The lane takes no more tasks and waits until the peer has acknowledged those it sent. It then stops storing incoming
//! tasks, acknowledges those it has stored, and sends `Close`; the peer closes the connection. The peer retransmits
//! only tasks that were never written, so no file has to be verified by a second read.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{Close, Code, FrameKind};

use super::Engine;
use super::task::Task;
use crate::io::{BufferId, LaneId, Time};

/// How far the retirement of a lane has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retirement {
    /// Outgoing tasks are not all acknowledged.
    Draining,
    /// Incoming tasks are not all stored; further ones are discarded.
    Storing,
    /// `Close` was queued at this time.
    CloseSent(Time),
}

impl Engine {
    /// Whether this side has asked the peer to close the lane, so that the end of its connection is expected.
    #[must_use]
    pub fn is_retired(&self, lane: LaneId) -> bool {
        self.lane(lane).is_some_and(super::lanes::Lane::is_retired)
    }

    pub(super) fn retire_lane(&mut self, id: LaneId) {
        if let Some(lane) = self.lane_mut(id) {
            lane.retirement.get_or_insert(Retirement::Draining);
        }
    }

    pub(super) fn advance_retirement(&mut self, id: LaneId) {
        let (now, timeout) = (self.now, self.config.timeout);
        let Some(lane) = self.lane_mut(id).filter(|lane| !lane.closing) else { return };
        if lane.retirement == Some(Retirement::Draining)
            && lane.assigned == 0
            && lane.unacknowledged.is_empty()
        {
            lane.retirement = Some(Retirement::Storing);
        }
        match lane.retirement {
            Some(Retirement::Storing) => self.send_close_once_stored(id),
            Some(Retirement::CloseSent(since)) if now.saturating_sub(since) > timeout => {
                self.close_lane(id, Code::Timeout, "the peer did not close a retired lane");
            }
            Some(Retirement::Draining | Retirement::CloseSent(_)) | None => {}
        }
    }

    fn send_close_once_stored(&mut self, id: LaneId) {
        let (this, now) = (self.lane_ref(id), self.now);
        if self.tasks.iter().filter_map(Task::origin).any(|(lane, _)| Some(lane) == this) {
            return;
        }
        self.send_ack(id);
        let mut payload = [0; 64];
        let close = Close { code: Code::Ok, text: b"its key is retired" };
        let Ok(length) = close.encode(&mut payload) else { return };
        self.append_frame(id, FrameKind::Close, 0, 0, &payload[..length]);
        if let Some(lane) = self.lane_mut(id) {
            lane.retirement = Some(Retirement::CloseSent(now));
        }
    }

    /// Discards a received task if its lane is about to close, and reports whether it did. The task stays
    /// unacknowledged.
    pub(super) fn discard_if_retiring(&mut self, id: LaneId, buffer: BufferId) -> bool {
        let Some(lane) = self.lane(id) else { return false };
        if matches!(lane.retirement, None | Some(Retirement::Draining)) {
            return false;
        }
        self.release_receive(lane.peer, buffer);
        true
    }
}
