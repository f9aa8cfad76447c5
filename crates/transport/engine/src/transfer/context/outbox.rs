//! Sends small frames: chooses their lane and queues them in its outbox. `frames` handles the received ones.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CONTROL_PAYLOAD_MAX, ErrorCode, FLAG_OWNER, FLAG_URGENT, FRAME_HEADER_BYTES, FrameHeader, FrameKind,
    JobAbort, JobAccept, checksum,
};
use dwcp_outcome::Cause;

use super::Context;
use super::transmit::OUTBOX_BYTES_FREE;
use crate::io::{AttemptId, JobKey, LaneId, Owner, PeerId, Time, WorkerMessage};
use crate::transfer::lanes::{Lane, LaneRef, Sending, TAIL_PINGS};
use crate::transfer::outcome::encode_causes;
use crate::transfer::peers::Path;

impl Context {
    /// Sends a small job frame on any lane to the peer. If there is no lane or the frame is lost, resynchronization
    /// retransmits it.
    pub(crate) fn send_frame<'a>(&mut self, id: AttemptId, kind: FrameKind, payload: &impl Encoded<'a>) {
        self.send_on_any_lane(id, kind, payload);
    }

    /// Confirms that this side runs the attempt.
    pub(crate) fn send_accept(&mut self, id: AttemptId) {
        self.send_frame(id, FrameKind::JobAccept, &JobAccept { is_query: false });
    }

    /// Sends `JobAbort` as the attempt's final frame.
    pub(crate) fn send_abort(&mut self, id: AttemptId, cause: &Cause) {
        let text = &encode_causes(core::slice::from_ref(cause));
        self.send_final(id, FrameKind::JobAbort, &JobAbort { code: cause.code(), text });
    }

    /// Like `send_frame`, but returns the lane if it belongs to this worker.
    pub(crate) fn send_on_any_lane<'a>(
        &mut self,
        id: AttemptId,
        kind: FrameKind,
        payload: &impl Encoded<'a>,
    ) -> Option<LaneRef> {
        self.frame_bytes(id, kind, payload, |cx, bytes| cx.send_encoded(id.job.peer, bytes))?
    }

    /// Encodes a frame and passes its bytes to `then`.
    pub(crate) fn frame_bytes<'a, T>(
        &mut self,
        id: AttemptId,
        kind: FrameKind,
        payload: &impl Encoded<'a>,
        then: impl FnOnce(&mut Self, &[u8]) -> T,
    ) -> Option<T> {
        let AttemptId { job, attempt } = id;
        let mut bytes = [0; FRAME_HEADER_BYTES + CONTROL_PAYLOAD_MAX];
        let is_urgent =
            matches!(kind, FrameKind::JobOpen | FrameKind::Fetch) && self.jobs.announces_urgency(job);
        let flags = flags_of(job) | if is_urgent { FLAG_URGENT } else { 0 };
        let sequence = u64::from(attempt);
        let Ok(length) = dwcp_abi::wire::frame(kind, flags, job.id, sequence, payload, &mut bytes) else {
            debug_assert!(false, "frames are built from bounded fields");
            return None;
        };
        Some(then(self, &bytes[..length]))
    }

    /// Sends an encoded frame on any lane to the peer.
    fn send_encoded(&mut self, peer: PeerId, frame: &[u8]) -> Option<LaneRef> {
        let state = self.peers.get(peer)?;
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
            self.outputs.send_to(worker, WorkerMessage::Send { peer, frame: frame.to_vec() });
        }
        None
    }

    /// The expected time until a small frame on a lane is answered.
    fn frame_delay(&self, lane: &Lane, path: &Path) -> Time {
        match lane.unacknowledged.front() {
            None => path.usage.rtt_ns,
            // A path that has not delivered any task may be very slow.
            Some(_) if path.latest_latency == 0 => Time::MAX,
            Some(oldest) => path.latest_latency.max(self.now - oldest.since),
        }
    }

    /// Sends a frame on a lane of this worker, or returns `None` if there is none. In that case, a frame from another
    /// worker is dropped. Otherwise two workers with closing lanes would forward it to each other forever.
    pub(crate) fn send_here(&mut self, peer: PeerId, frame: &[u8]) -> Option<LaneRef> {
        let state = self.peers.get(peer)?;
        let count = state.lanes.len().max(1);
        let rotated = (0..count).filter_map(|offset| state.lanes.get((offset + self.resend_count) % count));
        let shortest = rotated
            .filter_map(|&id| Some((id, self.lanes.get(id)?)))
            .filter(|(_, lane)| !lane.closing && !lane.is_retired())
            .min_by_key(|(_, lane)| {
                let busy = usize::from(lane.sending != Sending::Nothing);
                // After a peer changes its address, its old lanes look idle but are dead.
                let is_fresh = self.now - lane.last_seen <= FRESH;
                // On a slow path, the data that the kernel has accepted holds up a frame for seconds.
                let queued_tasks = lane.unacknowledged.len();
                let is_stalled = lane.late || lane.unresponsive;
                let is_full = lane.outbox.len() >= OUTBOX_BYTES_FREE;
                let path = if state.has_several_paths() { state.path(lane.path) } else { None };
                let of_path = path.map(|path| (path.usage.role, self.frame_delay(lane, path)));
                (is_stalled, is_full, of_path, lane.outbox.len() + busy, !is_fresh, queued_tasks)
            })
            .map(|(id, _)| id);
        let lane = shortest?;
        if let Some(state) = self.lanes.get_mut(lane) {
            (state.used, state.tail_pings) = (true, TAIL_PINGS);
        }
        let chosen = self.lanes.reference(lane);
        self.append(lane, frame);
        chosen
    }

    pub(crate) fn append_frame(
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
        if let Some(state) = self.lanes.get_mut(lane) {
            state.outbox.extend_from_slice(&header.to_bytes());
        }
        self.append(lane, payload);
    }

    pub(crate) fn append(&mut self, id: LaneId, bytes: &[u8]) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        lane.outbox.extend_from_slice(bytes);
        if lane.outbox.len() > OUTBOX_BYTES_MAX {
            return self.close_lane(id, ErrorCode::Timeout, "the peer is not reading from the lane");
        }
        self.send_next(id);
    }

    /// Sends a ping. The pong echoes its send time.
    pub(crate) fn ping(&mut self, lane: LaneId) {
        let now = self.now.to_le_bytes();
        self.append_frame(lane, FrameKind::Ping, 0, 0, &now);
    }

    pub(crate) fn pong(&mut self, lane: LaneId, payload: &[u8]) {
        self.append_frame(lane, FrameKind::Pong, 0, 0, payload);
    }

    /// Sends a job's final frame and stores it, because its lane may fail or be slower than the peer's next query. On a
    /// long path it is sent on two lanes, since the peer is waiting only for this frame.
    pub(crate) fn send_final<'a>(&mut self, id: AttemptId, kind: FrameKind, payload: &impl Encoded<'a>) {
        let peer = id.job.peer;
        self.frame_bytes(id, kind, payload, |cx, bytes| {
            cx.send_encoded(peer, bytes);
            if cx.peers.get(peer).is_some_and(|peer| peer.is_far() && peer.lanes.len() > 1) {
                cx.send_encoded(peer, bytes);
            }
            cx.jobs.remember(id, bytes.to_vec());
        });
    }

    /// Replies to a frame for an unknown job with the job's final frame, or else with an abort.
    pub(crate) fn reply_to_unknown(&mut self, job: JobKey, attempt: u32) {
        self.resend_count = self.resend_count.wrapping_add(1);
        if let Some(frame) = self.jobs.final_frame(AttemptId { job, attempt }) {
            let frame = frame.to_vec();
            self.send_encoded(job.peer, &frame);
            return;
        }
        let text = b"the other node no longer knows this job";
        self.send_frame(
            AttemptId { job, attempt },
            FrameKind::JobAbort,
            &JobAbort { code: ErrorCode::Timeout, text },
        );
    }

    pub(crate) fn query_liveness(&mut self, id: AttemptId) {
        self.send_frame(id, FrameKind::JobAccept, &JobAccept { is_query: true });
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
