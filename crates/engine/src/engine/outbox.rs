//! Small frames that leave: which lane they go on, and the outbox in which they wait for it. Those of the peer are
//! understood in `frames`.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CONTROL_PAYLOAD_MAX, Code, FLAG_OWNER, FLAG_URGENT, FRAME_HEADER_BYTES, FrameHeader, FrameKind, checksum,
};

use super::Engine;
use super::lanes::{LaneRef, Sending};
use super::sending::SendJob;
use super::stall::FOLLOWED;
use crate::io::{JobKey, LaneId, Owner, PeerId, Tell, Time};

impl Engine {
    /// Takes the small frames that wait for a lane. `SendOutbox` asks for them.
    pub fn outbox(&mut self, lane: LaneId, bytes: &mut [u8]) -> usize {
        let Some(lane) = self.lane_mut(lane) else { return 0 };
        let length = lane.outbox.len().min(bytes.len());
        bytes[..length].copy_from_slice(&lane.outbox[..length]);
        lane.outbox.drain(..length);
        length
    }

    /// Sends a small frame of an attempt on whatever lane leads to its peer. Where there is none, or where it gets
    /// lost, `liveness` has it said again.
    pub(super) fn send_frame<'a>(
        &mut self,
        (job, attempt): (JobKey, u32),
        kind: FrameKind,
        payload: &impl Encoded<'a>,
    ) {
        self.say((job, attempt), kind, payload);
    }

    /// The same; and on which lane it goes, if that is one of this worker's.
    pub(super) fn say<'a>(
        &mut self,
        job: (JobKey, u32),
        kind: FrameKind,
        payload: &impl Encoded<'a>,
    ) -> Option<LaneRef> {
        self.frame_bytes(job, kind, payload, |engine, bytes| engine.say_frame(job.0.peer, bytes))?
    }

    /// Has something done with the bytes of a frame.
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

    /// Sends a whole frame likewise.
    pub(super) fn say_frame(&mut self, peer: PeerId, frame: &[u8]) -> Option<LaneRef> {
        let state = self.peers.get(&peer)?;
        let elsewhere = state.elsewhere.iter().find(|&(_, &lanes)| lanes > 0).map(|(&worker, _)| worker);
        // Where all lanes of this worker stand still, another's carry it.
        let is_heard = || self.any_lane(peer, |lane| !lane.late && !lane.deaf && !lane.is_retired());
        if elsewhere.is_none() || is_heard() {
            let lane = self.send_here(peer, frame);
            if lane.is_some() {
                return lane;
            }
        }
        if let Some(worker) = elsewhere {
            self.tell(worker, Tell::Send { peer, frame: frame.to_vec() });
        }
        None
    }

    /// Sends a frame on a lane of this worker. None when there is none: a frame that came from another worker is
    /// lost then, because two workers whose lanes are closing would hand it to each other without end.
    pub(super) fn send_here(&mut self, peer: PeerId, frame: &[u8]) -> Option<LaneRef> {
        let state = self.peers.get(&peer)?;
        let count = state.lanes.len().max(1);
        let turned = (0..count).filter_map(|place| state.lanes.get((place + self.said_again) % count));
        let shortest = turned
            .filter_map(|&id| Some((id, self.lanes.get(id.0 as usize)?.as_ref()?)))
            .filter(|(_, lane)| !lane.closing && !lane.is_retired())
            .min_by_key(|(_, lane)| {
                let busy = usize::from(lane.sending != Sending::Nothing);
                // After a peer has moved, all its former lanes look idle from there, and lead nowhere.
                let is_fresh = self.now - lane.heard <= FRESH;
                (lane.late || lane.deaf, lane.outbox.len() + busy, !is_fresh)
            })
            .map(|(id, _)| id);
        let lane = shortest?;
        if let Some(state) = self.lane_mut(lane) {
            (state.used, state.to_follow) = (true, FOLLOWED);
        }
        let said = self.lane_ref(lane);
        self.append(lane, frame);
        said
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
            return self.close_lane(id, Code::Timeout, "the peer reads none of what it is sent");
        }
        self.send_next(id);
    }

    /// Asks whether anything arrives. The answer brings the time back at which it was asked.
    pub(super) fn ping(&mut self, lane: LaneId) {
        let now = self.now.to_le_bytes();
        self.append_frame(lane, FrameKind::Ping, 0, 0, &now);
    }

    pub(super) fn pong(&mut self, lane: LaneId, payload: &[u8]) {
        self.append_frame(lane, FrameKind::Pong, 0, 0, payload);
    }

    /// The first words on a lane. A new connection may send ten segments and twice as many after each round trip (RFC
    /// 6928, RFC 5681). While a large job still waits for its receiver to open the first object, they are as many as
    /// that, so that its chunks find the window doubled. Never on the lane that came first: it carries what is waited
    /// for.
    pub(super) fn greet(&mut self, id: LaneId) {
        let Some(peer) = self.lane_mut(id).filter(|lane| !lane.resting).map(|lane| lane.peer) else {
            return self.ping(id);
        };
        let waits = |(job, send): (&JobKey, &SendJob)| {
            job.peer == peer && !send.accepted && send.counts.bytes_total >= WARM_FROM_BYTES
        };
        let state = self.peers.get(&peer);
        let is_next = state.is_some_and(|state| state.enough.is_some() && state.lanes.len() > 1);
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

/// Small frames that may wait on a lane. A peer that reads none of them loses the lane.
const OUTBOX_BYTES_MAX: usize = 1 << 20;
/// A lane on which something came within a second leads to the peer.
const FRESH: Time = 1_000_000_000;
/// What a lane is warmed with: nine full segments.
const WARM_BYTES: usize = 9 * 1400;
/// Bytes of a job from which on that is worth it: with sixteen lanes it costs a fifth of a megabyte.
const WARM_FROM_BYTES: u64 = 8 << 20;
