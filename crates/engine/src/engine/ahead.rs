//! What is sent of a job before its receiver has answered. A job costs one round trip beside its bytes then: its
//! opening, its first packs, the first parts of what they announce and its end leave together.
//!
//! On the sender's side all small frames of a job that is not accepted follow its `JobOpen` on the same lane, so that
//! none overtakes it. At the receiver the first parts of objects may come before there is a place for them. Their lanes
//! wait a moment before the payload is read; what comes too early all the same goes back and is sent when the receiver
//! has opened the object.
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CHUNK_BYTES, ChunkHead, Code, EARLY_PACKS_MAX, EARLY_PACKS_MIN, FLAG_AHEAD, FrameHeader, FrameKind,
};

use super::Engine;
use super::backpressure::DEFERRED;
use super::lanes::{Incoming, LaneRef, Sending};
use super::objects::with_holes;
use super::task::Task;
use super::work::Extent;
use crate::io::{JobKey, LaneId, Owner, PeerId, TaskId, Tell, Time};

/// Bytes of a job's objects that may go ahead as they are.
const AHEAD_BYTES_MAX: u64 = 16 << 20;
/// The same of those of which hardly anything is left as differences: at most a sixteenth, so that as little is sent in
/// vain where the receiver has something else, or no place yet.
const DIFFERENCES_AHEAD_MAX: u64 = 16 * AHEAD_BYTES_MAX;
/// How long a lane waits for a place for what it brings. A tree is opened and a pack unpacked within milliseconds.
const PATIENCE: Time = 200_000_000;

impl Engine {
    /// Packs of a job that leave before its receiver has answered: as many as the path carries meanwhile.
    pub(super) fn packs_ahead(&self, peer: PeerId) -> u64 {
        let packs = self.window_ahead(peer) / u64::from(CHUNK_BYTES);
        (EARLY_PACKS_MIN + packs).min(EARLY_PACKS_MAX)
    }

    /// Bytes that are under way when an answer comes, and a little more.
    fn window_ahead(&self, peer: PeerId) -> u64 {
        let window = self.peers.get(&peer).map_or(0, |peer| peer.window);
        window.saturating_add(window / 4).min(AHEAD_BYTES_MAX)
    }

    /// Gives the first parts of an object to the lanes, where its driver says what the receiver has of it. What goes as
    /// it is may be there after all: so it is no more than the path carries while the answer is under way. On a short
    /// path an answer costs nothing.
    pub(super) fn go_ahead(&mut self, job: JobKey, number: u64) {
        let is_far = self.peers.get(&job.peer).is_some_and(|peer| peer.enough.is_some());
        let window = self.window_ahead(job.peer);
        let Some(send) = self.sends.get_mut(&job) else { return };
        if !is_far || send.attempt > 1 || job.owner == Owner::Remote || send.accepted {
            return;
        }
        let Some(object) = send.objects.get_mut(&number).filter(|object| object.begun == 0) else { return };
        let Some(former) = object.ahead.filter(|_| window > 0) else { return };
        let allowed = match former.length {
            0 => window,
            // So the driver says that next to nothing is left.
            _ if object.whole => DIFFERENCES_AHEAD_MAX,
            _ => AHEAD_BYTES_MAX,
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

    /// The peer was met only now: does so for what was found before.
    pub(super) fn go_ahead_to(&mut self, peer: PeerId) {
        let to_peer = self.sends.iter().filter(|(job, send)| job.peer == peer && !send.accepted);
        let found = to_peer.flat_map(|(&job, send)| send.objects.keys().map(move |&number| (job, number)));
        let found: Vec<(JobKey, u64)> = found.collect();
        for (job, number) in found {
            self.go_ahead(job, number);
        }
    }

    /// What was to go ahead to a process that is gone waits until more is known of the one that follows it.
    pub(super) fn recall_ahead(&mut self, peer: PeerId) {
        let to_peer = self.sends.iter_mut().filter(|(job, send)| job.peer == peer && !send.accepted);
        for (_, send) in to_peer {
            send.work.extents.clear();
            send.ahead = 0;
            send.objects.values_mut().for_each(|object| object.begun = 0);
        }
    }

    /// Says a small frame of a job that may not have been accepted: then behind its opening, or not at all. It is said
    /// again when the receiver answers.
    pub(super) fn say_behind_open<'a>(&mut self, job: JobKey, kind: FrameKind, payload: &impl Encoded<'a>) {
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

    /// The receiver speaks of the job for the first time. What went ahead of its answer may have got lost.
    pub(super) fn accepted_now(&mut self, job: JobKey) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        if !core::mem::replace(&mut send.accepted, true) && send.stage == super::sending::Stage::Ending {
            self.send_job_end(job);
        }
    }

    /// The peer returns a task: it has no file yet for a speculative chunk, lacks the pages that a delta repeats, or
    /// defers the task because its storage is stalled.
    pub(super) fn task_back(&mut self, id: LaneId, payload: &[u8]) {
        let sequence = payload.first_chunk().map_or(u64::MAX, |bytes| u64::from_le_bytes(*bytes));
        let Some(lane) = self.lane_mut(id) else { return };
        let place = lane.unacknowledged.binary_search_by_key(&sequence, |owed| owed.sequence);
        let Ok(place) = place else { return };
        let task = lane.unacknowledged[place].task;
        if lane.sending == Sending::Task(task) {
            // The peer has it all, and the kernel has not said so: its buffer is in use.
            return self.close_lane(id, Code::Again, "gave back what was being sent");
        }
        let known = self.tasks.get(task.0);
        let deferred = known.filter(|_| payload.get(8) == Some(&DEFERRED)).map(|task| task.bytes().0);
        if deferred.is_none()
            && !matches!(known, Some(Task::Chunk { piece, wire, .. }) if piece.ahead || *wire < piece.bytes())
        {
            return self.close_lane(id, Code::Protocol, "gave back what did not go ahead");
        }
        if let Some(lane) = self.lane_mut(id) {
            lane.unacknowledged.remove(place);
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
            self.tell(self.home(job), Tell::PartBack { job, attempt, object, offset, length, source });
        }
    }

    /// Whether a job is only beginning here, as far as this worker knows.
    fn is_beginning(&self, job: JobKey) -> bool {
        !self.ended.contains(&job)
            && !self.sends.contains_key(&job)
            && self.targets.range((job, 0)..=(job, u64::MAX)).next().is_none()
            && self.receives.get(&job).is_none_or(|receive| receive.packs.covered() == 0)
    }

    /// The job's chunks have somewhere to go, or are not wanted any more: its lanes go on.
    pub(super) fn resume_lanes(&mut self, job: JobKey) {
        self.resume_where(|waits, _| waits == job);
    }

    /// Lanes that have waited long enough go on.
    pub(super) fn resume_late(&mut self) {
        let now = self.now;
        self.resume_where(|_, since| now.saturating_sub(since) > PATIENCE);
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

    /// A chunk has no place. If its object is over nobody needs it; if there was none yet, it goes back.
    pub(super) fn no_place(&mut self, lane: LaneRef, job: JobKey, header: &FrameHeader, head: &ChunkHead) {
        let sequence = header.sequence;
        if header.flags & FLAG_AHEAD == 0 || !self.is_awaited(job, head) {
            return self.acknowledge((lane, sequence));
        }
        self.give_back(lane, sequence);
    }

    /// A chunk is of no use yet: its sender sends it again once it has heard what is here.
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
            // Only its home knows: the job may live again under its number.
            return true;
        }
        match self.receives.get(&job) {
            Some(receive) => {
                let is_known =
                    receive.objects.contains_key(&head.object) || receive.over.contains(head.object);
                receive.attempt == head.attempt && !is_known
            }
            None => self.last_word_of(job).is_none_or(|past| past < head.attempt),
        }
    }

    /// The home of a job says that it is over. Its chunks may still be under way.
    pub(super) fn job_gone(&mut self, job: JobKey) {
        self.drop_carried(job);
        self.receive_gone(job);
    }

    /// What comes of a job is not wanted here any more, and waits for nothing.
    pub(super) fn receive_gone(&mut self, job: JobKey) {
        self.targets.retain(|&(other, _), _| other != job);
        if self.ended.len() == ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back(job);
        self.resume_lanes(job);
    }

    /// An object went ahead, and the receiver has something else than was thought that it may have much in common with:
    /// what no lane has taken yet waits until that is known, and so does what comes back.
    pub(super) fn take_back_object(&mut self, job: JobKey, number: u64) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        let Some(object) = send.objects.get_mut(&number) else { return };
        object.preparing = true;
        let extents = core::mem::take(&mut send.work.extents).into_iter();
        let (taken, rest): (VecDeque<_>, _) = extents.partition(|extent| extent.object == number);
        send.work.extents = rest;
        object.waiting.extend(taken);
    }

    /// Whether a lane waits for a job that is only beginning.
    pub(super) fn has_early(&self) -> bool {
        self.lanes.iter().flatten().any(|lane| matches!(lane.incoming, Incoming::Early { .. }))
    }

    /// The header of a chunk that went ahead, and whose job is only beginning here: true = its lane waits.
    pub(super) fn holds_back(&mut self, id: LaneId, header: &FrameHeader) -> bool {
        let went_ahead = header.kind == FrameKind::Chunk && header.flags & FLAG_AHEAD != 0;
        let Some(job) = self.key_of(id, header).filter(|_| went_ahead) else { return false };
        let since = self.now;
        let is_early = self.is_beginning(job);
        if let Some(lane) = self.lane_mut(id).filter(|_| is_early) {
            lane.incoming = Incoming::Early { job, since };
        }
        is_early
    }
}

/// Jobs that are remembered as over. Lanes may still bring chunks of them.
const ENDED_MAX: usize = 64;
