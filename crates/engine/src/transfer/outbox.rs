//! Sends small frames: chooses their lane and queues them in its outbox. `frames` handles the received ones.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CONTROL_PAYLOAD_MAX, Code, FLAG_OWNER, FLAG_URGENT, FRAME_HEADER_BYTES, FrameHeader, FrameKind, checksum,
};

use super::Engine;
use super::lanes::{LaneRef, Sending};
use super::sender::SendJob;
use super::stall::TAIL_PINGS;
use crate::io::{JobKey, LaneId, Owner, PeerId, Time, WorkerMessage};

impl Engine {
    /// Moves a lane's queued small frames into `bytes` and returns their length. Call it in response to `SendOutbox`.
    pub fn outbox(&mut self, lane: LaneId, bytes: &mut [u8]) -> usize {
        let Some(lane) = self.lane_mut(lane) else { return 0 };
        let length = lane.outbox.len().min(bytes.len());
        bytes[..length].copy_from_slice(&lane.outbox[..length]);
        lane.outbox.drain(..length);
        length
    }

    /// Sends a small job frame on any lane to the peer. If there is no lane or the frame is lost, `liveness`
    /// retransmits it.
    pub(super) fn send_frame<'a>(
        &mut self,
        (job, attempt): (JobKey, u32),
        kind: FrameKind,
        payload: &impl Encoded<'a>,
    ) {
        self.send_on_any_lane((job, attempt), kind, payload);
    }

    /// Like `send_frame`, but returns the lane if it belongs to this worker.
    pub(super) fn send_on_any_lane<'a>(
        &mut self,
        job: (JobKey, u32),
        kind: FrameKind,
        payload: &impl Encoded<'a>,
    ) -> Option<LaneRef> {
        self.frame_bytes(job, kind, payload, |engine, bytes| engine.send_encoded(job.0.peer, bytes))?
    }

    /// Encodes a frame and passes its bytes to `then`.
    pub(super) fn frame_bytes<'a, T>(
        &mut self,
        (job, attempt): (JobKey, u32),
        kind: FrameKind,
        payload: &impl Encoded<'a>,
        then: impl FnOnce(&mut Self, &[u8]) -> T,
    ) -> Option<T> {
        let mut bytes = [0; FRAME_HEADER_BYTES + CONTROL_PAYLOAD_MAX];
        let is_urgent = matches!(kind, FrameKind::JobOpen | FrameKind::Fetch) && self.announces_urgency(job);
        let flags = flags_of(job) | if is_urgent { FLAG_URGENT } else { 0 };
        let sequence = u64::from(attempt);
        let Ok(length) = dwcp_abi::wire::frame(kind, flags, job.id, sequence, payload, &mut bytes) else {
            debug_assert!(false, "frames are built from bounded fields");
            return None;
        };
        Some(then(self, &bytes[..length]))
    }

    /// Sends an encoded frame on any lane to the peer.
    pub(super) fn send_encoded(&mut self, peer: PeerId, frame: &[u8]) -> Option<LaneRef> {
        let state = self.peers.get(&peer)?;
        let elsewhere = state.elsewhere.iter().find(|&(_, &lanes)| lanes > 0).map(|(&worker, _)| worker);
        // If all of this worker's lanes are stalled, use another worker's.
        let has_responsive_lane =
            || self.any_lane(peer, |lane| !lane.late && !lane.unresponsive && !lane.is_retired());
        if elsewhere.is_none() || has_responsive_lane() {
            let lane = self.send_here(peer, frame);
            if lane.is_some() {
                return lane;
            }
        }
        if let Some(worker) = elsewhere {
            self.tell(worker, WorkerMessage::Send { peer, frame: frame.to_vec() });
        }
        None
    }

    /// Sends a frame on a lane of this worker, or returns `None` if there is none. A frame from another worker is then
    /// dropped, because two workers with closing lanes would otherwise forward it to each other forever.
    pub(super) fn send_here(&mut self, peer: PeerId, frame: &[u8]) -> Option<LaneRef> {
        let state = self.peers.get(&peer)?;
        let count = state.lanes.len().max(1);
        let rotated = (0..count).filter_map(|offset| state.lanes.get((offset + self.resend_count) % count));
        let shortest = rotated
            .filter_map(|&id| Some((id, self.lanes.get(id.0 as usize)?.as_ref()?)))
            .filter(|(_, lane)| !lane.closing && !lane.is_retired())
            .min_by_key(|(_, lane)| {
                let busy = usize::from(lane.sending != Sending::Nothing);
                // After a peer changes its address, its old lanes look idle but are dead.
                let is_fresh = self.now - lane.last_seen <= FRESH;
                (lane.late || lane.unresponsive, lane.outbox.len() + busy, !is_fresh)
            })
            .map(|(id, _)| id);
        let lane = shortest?;
        if let Some(state) = self.lane_mut(lane) {
            (state.used, state.tail_pings) = (true, TAIL_PINGS);
        }
        let chosen = self.lane_ref(lane);
        self.append(lane, frame);
        chosen
    }

    pub(super) fn append_frame(
        &mut self,
        lane: LaneId,
        kind: FrameKind,
        flags: u8,
        job: u64,
        payload: &[u8],
    ) {
        let header = FrameHeader {
            kind,
            flags,
            length: payload.len() as u32,
            job,
            sequence: 0,
            payload_crc: checksum(payload),
        };
        if let Some(state) = self.lane_mut(lane) {
            state.outbox.extend_from_slice(&header.to_bytes());
        }
        self.append(lane, payload);
    }

    pub(super) fn append(&mut self, id: LaneId, bytes: &[u8]) {
        let Some(lane) = self.lane_mut(id) else { return };
        lane.outbox.extend_from_slice(bytes);
        if lane.outbox.len() > OUTBOX_BYTES_MAX {
            return self.close_lane(id, Code::Timeout, "the peer is not reading from the lane");
        }
        self.send_next(id);
    }

    /// Sends a ping. The pong echoes its send time.
    pub(super) fn ping(&mut self, lane: LaneId) {
        let now = self.now.to_le_bytes();
        self.append_frame(lane, FrameKind::Ping, 0, 0, &now);
    }

    pub(super) fn pong(&mut self, lane: LaneId, payload: &[u8]) {
        self.append_frame(lane, FrameKind::Pong, 0, 0, payload);
    }

    /// Sends the first frame on a lane. A new connection may send ten segments, doubling each RTT (RFC 6928, RFC 5681).
    /// While a large job waits for the receiver's first reply, the ping is padded to that size, so that the job's
    /// chunks find a doubled window. The first lane is never padded, because it carries the frames that the job waits
    /// for.
    pub(super) fn send_first_ping(&mut self, id: LaneId) {
        let Some(peer) = self.lane_mut(id).filter(|lane| !lane.standby).map(|lane| lane.peer) else {
            return self.ping(id);
        };
        let waits = |(job, send): (&JobKey, &SendJob)| {
            job.peer == peer && !send.accepted && send.counts.bytes_total >= WARM_FROM_BYTES
        };
        let state = self.peers.get(&peer);
        let is_next = state.is_some_and(|state| state.target_lanes.is_some() && state.lanes.len() > 1);
        if is_next && self.sends.iter().any(waits) {
            self.append_frame(id, FrameKind::Ping, 0, 0, &[0; WARM_BYTES]);
        } else {
            self.ping(id);
        }
    }
}

/// The flags of a job's frames.
pub(super) fn flags_of(job: JobKey) -> u8 {
    if job.owner == Owner::Local { FLAG_OWNER } else { 0 }
}

/// Maximum bytes of small frames queued on a lane. A peer that does not read them loses the lane.
const OUTBOX_BYTES_MAX: usize = 1 << 20;
/// A lane that received something within this time is assumed to work.
const FRESH: Time = 1_000_000_000;
/// The padding that warms up a lane: nine full segments.
const WARM_BYTES: usize = 9 * 1400;
/// The job size from which warming up is worthwhile. With sixteen lanes it costs 0.2 MB.
const WARM_FROM_BYTES: u64 = 8 << 20;
