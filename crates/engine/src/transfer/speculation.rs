//! Speculative sends: the part of a job that is sent before the receiver has replied. The job's `JobOpen`, its first
//! packs, the first parts of its objects and its `JobEnd` leave together, so that the job costs only one RTT in
//! addition to its transfer time.
//!
//! Until a job is accepted, the sender puts all its small frames on the lane that carried `JobOpen`, so that none
//! overtakes it. At the receiver, a chunk may arrive before its object's target is open. Its lane then waits briefly
//! before it reads the payload. A chunk that is still too early is returned, and is retransmitted once the receiver has
//! opened the object.
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CHUNK_BYTES, ChunkHead, Code, EARLY_PACKS_MAX, EARLY_PACKS_MIN, FLAG_SPECULATIVE, FrameHeader, FrameKind,
};

use super::Engine;
use super::backpressure::DEFERRED;
use super::lanes::{Incoming, LaneRef, Sending};
use super::send_object::with_holes;
use super::send_queue::Extent;
use super::task::Task;
use crate::io::{JobKey, LaneId, Owner, PeerId, TaskId, Time, WorkerMessage};

/// Maximum bytes of a job's objects that are sent speculatively in full.
const SPECULATIVE_BYTES_MAX: u64 = 16 << 20;
/// The same limit for objects whose delta is at most a sixteenth of their size. No more is then wasted on the wire if
/// the receiver has a different baseline or no target yet.
const SPECULATIVE_DELTA_BYTES_MAX: u64 = 16 * SPECULATIVE_BYTES_MAX;
/// How long a lane waits for a chunk's target. Opening a tree and unpacking a pack take milliseconds.
const TARGET_TIMEOUT: Time = 200_000_000;

impl Engine {
    /// The number of a job's packs to send before the receiver replies: as many as the path carries in that time.
    pub(super) fn speculative_packs_max(&self, peer: PeerId) -> u64 {
        let packs = self.speculative_window(peer) / u64::from(CHUNK_BYTES);
        (EARLY_PACKS_MIN + packs).min(EARLY_PACKS_MAX)
    }

    /// The bandwidth-delay product plus a margin.
    fn speculative_window(&self, peer: PeerId) -> u64 {
        let window = self.peers.get(&peer).map_or(0, |peer| peer.window);
        window.saturating_add(window / 4).min(SPECULATIVE_BYTES_MAX)
    }

    /// Queues the first parts of an object, if the driver has guessed the receiver's baseline. Full content may turn
    /// out to be unnecessary, so it is limited to what the path carries in one RTT. On a short path, waiting for the
    /// reply costs nothing.
    pub(super) fn speculate(&mut self, job: JobKey, number: u64) {
        let is_far = self.peers.get(&job.peer).is_some_and(|peer| peer.target_lanes.is_some());
        let window = self.speculative_window(job.peer);
        let Some(send) = self.sends.get_mut(&job) else { return };
        if !is_far || send.attempt > 1 || job.owner == Owner::Remote || send.accepted {
            return;
        }
        let Some(object) = send.objects.get_mut(&number).filter(|object| object.begun == 0) else { return };
        let Some(guess) = object.ahead.filter(|_| window > 0) else { return };
        let allowed = match guess.length {
            0 => window,
            // The driver expects a very small delta.
            _ if object.whole => SPECULATIVE_DELTA_BYTES_MAX,
            _ => SPECULATIVE_BYTES_MAX,
        };
        let left = allowed.saturating_sub(send.ahead);
        let (whole, file, size) = (object.whole, object.file, object.size);
        let chunk = u64::from(CHUNK_BYTES);
        let most = if size <= left { size } else { left / chunk * chunk };
        (object.begun, send.ahead) = (most, send.ahead + most);
        for (start, end, source) in with_holes(&object.extents, size) {
            let (ahead, end) = (true, end.min(most));
            if start < end {
                let extent = Extent { whole, ahead, object: number, file, size, start, end, source };
                send.work.extents.push_back(extent);
            }
        }
        if most > 0 {
            self.has_work(job);
            self.announce_work(job);
        }
    }

    /// Starts speculative sends for the objects that were found before the path to the peer was known.
    pub(super) fn speculate_for_peer(&mut self, peer: PeerId) {
        let to_peer = self.sends.iter().filter(|(job, send)| job.peer == peer && !send.accepted);
        let found = to_peer.flat_map(|(&job, send)| send.objects.keys().map(move |&number| (job, number)));
        let found: Vec<(JobKey, u64)> = found.collect();
        for (job, number) in found {
            self.speculate(job, number);
        }
    }

    /// Withdraws the speculative work for a peer that has restarted, until the new incarnation's features are known.
    pub(super) fn cancel_speculation(&mut self, peer: PeerId) {
        let to_peer = self.sends.iter_mut().filter(|(job, send)| job.peer == peer && !send.accepted);
        for (_, send) in to_peer {
            send.work.extents.clear();
            send.ahead = 0;
            send.objects.values_mut().for_each(|object| object.begun = 0);
        }
    }

    /// Sends a small frame of a job. If the job is not accepted yet, the frame goes on the lane of `JobOpen` or is
    /// dropped. It is repeated when the receiver replies.
    pub(super) fn send_after_open<'a>(&mut self, job: JobKey, kind: FrameKind, payload: &impl Encoded<'a>) {
        let Some(send) = self.sends.get(&job) else { return };
        let attempt = send.attempt;
        if send.accepted {
            return self.send_frame((job, attempt), kind, payload);
        }
        let Some(lane) = send.opening else { return };
        if self.lane_at(lane).is_some_and(|lane| !lane.closing) {
            self.frame_bytes((job, attempt), kind, payload, |engine, bytes| engine.append(lane.id, bytes));
        }
    }

    /// Marks a job as accepted on the receiver's first frame. A speculative `JobEnd` may have been lost, and is
    /// repeated.
    pub(super) fn accepted_now(&mut self, job: JobKey) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        if !core::mem::replace(&mut send.accepted, true) && send.stage == super::sender::Stage::Ending {
            self.send_job_end(job);
        }
    }

    /// The peer returns a task: it has no file yet for a speculative chunk, lacks the pages that a delta repeats, or
    /// defers the task because its storage is stalled.
    pub(super) fn task_back(&mut self, id: LaneId, payload: &[u8]) {
        let sequence = payload.first_chunk().map_or(u64::MAX, |bytes| u64::from_le_bytes(*bytes));
        let Some(lane) = self.lane_mut(id) else { return };
        let index = lane.unacknowledged.binary_search_by_key(&sequence, |unacked| unacked.sequence);
        let Ok(index) = index else { return };
        let task = lane.unacknowledged[index].task;
        if lane.sending == Sending::Task(task) {
            // The peer has received the task, but the send has not completed, so its buffer is still in use.
            return self.close_lane(id, Code::Again, "the peer returned a task that was still being sent");
        }
        let known = self.tasks.get(task.0);
        let deferred = known.filter(|_| payload.get(8) == Some(&DEFERRED)).map(|task| task.bytes().0);
        if deferred.is_none()
            && !matches!(known, Some(Task::Chunk { piece, wire, .. }) if piece.ahead || *wire < piece.bytes())
        {
            return self.close_lane(
                id,
                Code::Protocol,
                "the peer returned a task that was neither speculative nor a delta",
            );
        }
        if let Some(lane) = self.lane_mut(id) {
            lane.unacknowledged.remove(index);
        }
        match deferred {
            Some(job) => {
                self.start_probing(job);
                self.return_task(task);
            }
            None => self.given_back(task),
        }
        self.offer(id);
        self.pump_all();
    }

    fn given_back(&mut self, task: TaskId) {
        let Some(Task::Chunk { job, attempt, piece, buffer, wire, .. }) = self.remove_task(task) else {
            return;
        };
        self.release_send(job.peer, buffer);
        self.resent_anywhere(job, attempt, wire);
        let (object, offset, length, source) = (piece.object, piece.offset, piece.length, piece.source);
        if self.is_home(job) {
            self.part_back(job, attempt, (object, offset, length), source);
        } else {
            self.tell(
                self.home(job),
                WorkerMessage::PartBack { job, attempt, object, offset, length, source },
            );
        }
    }

    /// Whether a job is still starting on this node, as far as this worker knows.
    fn is_starting(&self, job: JobKey) -> bool {
        !self.ended.contains(&job)
            && !self.sends.contains_key(&job)
            && self.targets.range((job, 0)..=(job, u64::MAX)).next().is_none()
            && self.receives.get(&job).is_none_or(|receive| receive.packs.covered() == 0)
    }

    /// Resumes the lanes that wait for a job, because its chunks now have a target or are no longer needed.
    pub(super) fn resume_lanes(&mut self, job: JobKey) {
        self.resume_where(|waits, _| waits == job);
    }

    /// Resumes the lanes whose wait for a target has timed out.
    pub(super) fn resume_late(&mut self) {
        let now = self.now;
        self.resume_where(|_, since| now.saturating_sub(since) > TARGET_TIMEOUT);
    }

    fn resume_where(&mut self, is_due: impl Fn(JobKey, Time) -> bool) {
        let mut due = Vec::new();
        for (index, lane) in self.lanes.iter_mut().enumerate() {
            let Some(lane) = lane else { continue };
            if let Incoming::Early { job, since } = lane.incoming
                && is_due(job, since)
            {
                lane.incoming = Incoming::Starving;
                due.push(LaneId(index as u32));
            }
        }
        if !due.is_empty() {
            self.starving.extend(due);
            self.feed_starving();
        }
    }

    /// Handles a chunk without a target. It is dropped if its object is finished, and returned if the object is not
    /// open yet.
    pub(super) fn handle_missing_target(
        &mut self,
        lane: LaneRef,
        job: JobKey,
        header: &FrameHeader,
        head: &ChunkHead,
    ) {
        let sequence = header.sequence;
        if header.flags & FLAG_SPECULATIVE == 0 || !self.is_awaited(job, head) {
            return self.acknowledge((lane, sequence));
        }
        self.give_back(lane, sequence);
    }

    /// Returns a chunk that cannot be used yet. The sender retransmits it once it knows the receiver's state.
    pub(super) fn give_back(&mut self, lane: LaneRef, sequence: u64) {
        self.send_task_back(lane, &sequence.to_le_bytes());
    }

    /// Returns a task whose storage is stalled. The lane must take deferrals.
    pub(super) fn defer(&mut self, lane: LaneRef, sequence: u64) {
        let mut payload = [DEFERRED; 9];
        payload[..8].copy_from_slice(&sequence.to_le_bytes());
        self.send_task_back(lane, &payload);
    }

    fn send_task_back(&mut self, lane: LaneRef, payload: &[u8]) {
        let Some(state) = self.lane_at(lane) else { return };
        state.granted += 1;
        let granted = state.granted;
        state.ack.get_or_insert_with(|| dwcp_abi::wire::Ack::new(granted)).credit = granted;
        self.append_frame(lane.id, FrameKind::TaskBack, 0, 0, payload);
    }

    fn is_awaited(&self, job: JobKey, head: &ChunkHead) -> bool {
        if let Some(target) = self.targets.get(&(job, head.object)) {
            return target.attempt < head.attempt;
        }
        if !self.is_home(job) {
            // Only the home worker can tell, because the job may have restarted with the same ID.
            return true;
        }
        match self.receives.get(&job) {
            Some(receive) => {
                let is_known = receive.objects.contains_key(&head.object)
                    || receive.finished_objects.contains(head.object);
                receive.attempt == head.attempt && !is_known
            }
            None => self.finished_attempt(job).is_none_or(|past| past < head.attempt),
        }
    }

    /// The home worker reports that a job has ended. Its chunks may still be in flight.
    pub(super) fn job_gone(&mut self, job: JobKey) {
        self.drop_delegated(job);
        self.receive_gone(job);
    }

    /// Stops accepting a job's chunks, and resumes the lanes that wait for it.
    pub(super) fn receive_gone(&mut self, job: JobKey) {
        self.targets.retain(|&(other, _), _| other != job);
        if self.ended.len() == ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back(job);
        self.resume_lanes(job);
    }

    /// Holds back an object whose guessed baseline was wrong, while the actual baseline is looked up. This applies to
    /// its queued parts and to those that the receiver returns.
    pub(super) fn take_back_object(&mut self, job: JobKey, number: u64) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        let Some(object) = send.objects.get_mut(&number) else { return };
        object.preparing = true;
        let extents = core::mem::take(&mut send.work.extents).into_iter();
        let (taken, rest): (VecDeque<_>, _) = extents.partition(|extent| extent.object == number);
        send.work.extents = rest;
        object.waiting.extend(taken);
    }

    /// Whether any lane waits for a job that is still starting.
    pub(super) fn has_early(&self) -> bool {
        self.lanes.iter().flatten().any(|lane| matches!(lane.incoming, Incoming::Early { .. }))
    }

    /// Pauses the lane if the header announces a speculative chunk of a job that is still starting. Returns whether it
    /// did.
    pub(super) fn holds_back(&mut self, id: LaneId, header: &FrameHeader) -> bool {
        let is_speculative = header.kind == FrameKind::Chunk && header.flags & FLAG_SPECULATIVE != 0;
        let Some(job) = self.key_of(id, header).filter(|_| is_speculative) else { return false };
        let since = self.now;
        let is_early = self.is_starting(job);
        if let Some(lane) = self.lane_mut(id).filter(|_| is_early) {
            lane.incoming = Incoming::Early { job, since };
        }
        is_early
    }
}

/// Number of ended jobs to remember, because lanes may still deliver their chunks.
const ENDED_MAX: usize = 64;
