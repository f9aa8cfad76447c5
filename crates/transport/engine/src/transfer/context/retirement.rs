//! Graceful close of a lane whose TLS key is nearly used up. It uses only frames that every version understands.
//!
//! The lane takes no more tasks and waits until the peer has acknowledged the tasks already sent. This side then stops
//! storing incoming tasks, acknowledges the stored ones, and sends `Close`; the peer closes the connection. The peer
//! retransmits only tasks that were never written, so no file has to be verified by a second read.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{Close, ErrorCode, FrameKind};

use super::Context;
use crate::invariant::Invariant as _;
use crate::io::LaneId;
use crate::transfer::lanes::Retirement;
use crate::transfer::task::Task;

impl Context {
    pub(crate) fn advance_retirement(&mut self, id: LaneId) {
        let (now, timeout) = (self.now, self.config.timeout);
        let Some(lane) = self.lanes.get_mut(id).filter(|lane| !lane.closing) else { return };
        if lane.retirement == Some(Retirement::Draining)
            && lane.assigned == 0
            && lane.unacknowledged.is_empty()
        {
            lane.retirement = Some(Retirement::Storing);
        }
        match lane.retirement {
            Some(Retirement::Storing) => self.send_close_once_stored(id),
            Some(Retirement::CloseSent(since)) if now.saturating_sub(since) > timeout => {
                self.close_lane(id, ErrorCode::Timeout, "the peer did not close a retired lane");
            }
            Some(Retirement::Draining | Retirement::CloseSent(_)) | None => {}
        }
    }

    fn send_close_once_stored(&mut self, id: LaneId) {
        let (this, now) = (self.lanes.reference(id), self.now);
        if self.tasks.iter().filter_map(Task::origin).any(|from| Some(from.lane) == this) {
            return;
        }
        self.send_ack(id);
        let mut payload = [0; 64];
        let close = Close { code: ErrorCode::Ok, text: b"its key is retired" };
        let Some(length) = close.encode(&mut payload).ok().asserted() else { return };
        self.append_frame(id, FrameKind::Close, 0, 0, &payload[..length]);
        if let Some(lane) = self.lanes.get_mut(id) {
            lane.retirement = Some(Retirement::CloseSent(now));
        }
    }
}
