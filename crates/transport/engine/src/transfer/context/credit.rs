//! Acknowledgements and credit-based flow control of the tasks on a lane.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{Ack, ErrorCode, FrameHeader, FrameKind};

use super::Context;
use crate::invariant::Invariant as _;
use crate::io::LaneId;
use crate::transfer::lanes::LaneRef;
use crate::transfer::task::Origin;

impl Context {
    /// Acknowledges a received task. The frame is sent at the next flush.
    pub(crate) fn acknowledge(&mut self, from: Origin) {
        let Origin { lane, sequence } = from;
        let id = lane.id;
        let Some(lane) = self.lanes.resolve(lane) else { return };
        lane.granted += 1;
        let granted = lane.granted;
        let ack = lane.ack.get_or_insert_with(|| Ack::new(granted));
        ack.credit = granted;
        if !ack.add(sequence) {
            self.send_ack(id);
            if let Some(lane) = self.lanes.get_mut(id) {
                let ack = lane.ack.insert(Ack::new(granted));
                let fits = ack.add(sequence);
                debug_assert!(fits, "an empty acknowledgement fits one task");
            }
        }
    }

    pub(crate) fn send_ack(&mut self, id: LaneId) {
        let Some(ack) = self.lanes.get_mut(id).and_then(|lane| lane.ack.take()) else { return };
        let mut payload = [0; 512];
        let Some(length) = ack.encode(&mut payload).ok().asserted() else { return };
        self.append_frame(id, FrameKind::Ack, 0, 0, &payload[..length]);
    }

    /// Checks the sequence number and credit of a task header. Returns false if the task must not be received.
    pub(crate) fn admit_task(&mut self, id: LaneId, header: &FrameHeader) -> bool {
        let Some(lane) = self.lanes.get_mut(id).filter(|lane| !lane.closing) else { return false };
        let violation = if header.sequence != lane.expected_sequence {
            "sent a task out of order"
        } else if header.sequence >= lane.granted {
            "sent more tasks than its credit"
        } else {
            lane.expected_sequence += 1;
            return true;
        };
        self.close_lane(id, ErrorCode::Protocol, violation);
        false
    }

    /// Returns a chunk that cannot be used yet. The sender retransmits it once it knows the receiver's state.
    pub(crate) fn return_chunk(&mut self, lane: LaneRef, sequence: u64) {
        self.send_task_return(lane, &sequence.to_le_bytes());
    }

    /// Returns a task whose storage is stalled.
    pub(crate) fn defer(&mut self, lane: LaneRef, sequence: u64) {
        let mut payload = [DEFERRED; 9];
        payload[..8].copy_from_slice(&sequence.to_le_bytes());
        self.send_task_return(lane, &payload);
    }

    fn send_task_return(&mut self, lane: LaneRef, payload: &[u8]) {
        let Some(state) = self.lanes.resolve(lane) else { return };
        state.granted += 1;
        let granted = state.granted;
        state.ack.get_or_insert_with(|| Ack::new(granted)).credit = granted;
        self.append_frame(lane.id, FrameKind::TaskReturn, 0, 0, payload);
    }
}

/// The ninth byte of a `TaskReturn` frame that defers a task.
pub(crate) const DEFERRED: u8 = 1;
