//! Acknowledgements and credit-based flow control of the tasks on a lane.
use alloc::vec::Vec;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{Ack, Code, FrameHeader, FrameKind};

use super::Engine;
use super::lanes::{Incoming, LaneRef, Sending, UnackedTask};
use crate::io::LaneId;

impl Engine {
    /// The payload of an `Ack` frame: releases tasks and raises the lane's credit.
    pub(super) fn acknowledged(&mut self, id: LaneId, ack: &Ack) {
        let Some(lane) = self.lane_mut(id) else { return };
        let (sent, peer) = (lane.next_sequence, lane.peer);
        for range in ack.ranges() {
            let end = range.start.saturating_add(u64::from(range.count));
            if end > sent {
                return self.close_lane(id, Code::Protocol, "acknowledged a task that was never sent");
            }
            // Iterate over our sorted list of unacknowledged tasks, never over the peer's untrusted range.
            let Some(lane) = self.lane_mut(id) else { return };
            let first = lane.unacknowledged.partition_point(|unacked| unacked.sequence < range.start);
            let last = lane.unacknowledged.partition_point(|unacked| unacked.sequence < end);
            let covered: Vec<UnackedTask> =
                if first < last { lane.unacknowledged.drain(first..last).collect() } else { Vec::new() };
            for UnackedTask { task, since, .. } in covered {
                self.sample_latency(peer, task, since);
                let Some(lane) = self.lane_mut(id) else { return };
                if lane.sending == Sending::Task(task) {
                    // The peer has received the task, but the kernel has not released the buffer yet.
                    lane.acknowledged_early = true;
                } else {
                    self.task_acknowledged(task);
                }
            }
        }
        if let Some(lane) = self.lane_mut(id) {
            lane.credit = lane.credit.max(ack.credit);
        }
        self.caught_up(id);
        self.offer(id);
        self.pump(peer);
    }

    /// Acknowledges a received task. The frame is sent at the next flush.
    pub(super) fn acknowledge(&mut self, (lane, sequence): (LaneRef, u64)) {
        let id = lane.id;
        let Some(lane) = self.lane_at(lane) else { return };
        lane.granted += 1;
        let granted = lane.granted;
        let ack = lane.ack.get_or_insert_with(|| Ack::new(granted));
        ack.credit = granted;
        if !ack.add(sequence) {
            self.send_ack(id);
            if let Some(lane) = self.lane_mut(id) {
                let ack = lane.ack.insert(Ack::new(granted));
                let fits = ack.add(sequence);
                debug_assert!(fits, "an empty acknowledgement fits one task");
            }
        }
    }

    pub(super) fn send_ack(&mut self, id: LaneId) {
        let Some(ack) = self.lane_mut(id).and_then(|lane| lane.ack.take()) else { return };
        let mut payload = [0; 512];
        let Ok(length) = ack.encode(&mut payload) else { return };
        self.append_frame(id, FrameKind::Ack, 0, 0, &payload[..length]);
    }

    /// Handles a task header: checks its sequence number and credit, then requests a buffer.
    pub(super) fn task_header(&mut self, id: LaneId, header: FrameHeader) {
        let Some(lane) = self.lane_mut(id) else { return };
        if lane.closing {
            return;
        }
        if header.sequence != lane.expected_sequence {
            return self.close_lane(id, Code::Protocol, "sent a task out of order");
        }
        if header.sequence >= lane.granted {
            return self.close_lane(id, Code::Protocol, "sent more tasks than its credit");
        }
        lane.expected_sequence += 1;
        self.on_lane_activity(id);
        if self.holds_back(id, &header) {
            return;
        }
        let Some(lane) = self.lane_mut(id) else { return };
        lane.incoming = Incoming::Starving;
        self.starving.push_back(id);
        self.feed_starving();
    }
}
