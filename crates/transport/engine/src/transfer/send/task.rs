//! Outgoing chunks and packs, from their assignment to a lane until the peer acknowledges or returns them.
use dwcp_abi::wire::{Ack, ErrorCode};

use super::SendSide;
use crate::invariant::Invariant as _;
use crate::io::{
    AttemptId, BufferId, Digest, FullPack, Hash, JobKey, LaneId, ObjectRange, Output, PeerId, ReadError,
    Slice, Source, TaskId, WorkerMessage,
};
use crate::transfer::context::Context;
use crate::transfer::context::credit::DEFERRED;
use crate::transfer::lanes::{LaneRef, Sending, UnackedTask};
use crate::transfer::task::Task;

impl SendSide {
    /// Registers an outgoing task and counts its queued bytes.
    fn add_task(&mut self, cx: &mut Context, task: Task) -> TaskId {
        let (job, bytes) = task.queued_bytes();
        self.fair_queue.update_queued_bytes(job, 0, bytes);
        TaskId(cx.tasks.insert(task))
    }

    /// Removes an outgoing task and its queued bytes.
    fn remove_task(&mut self, cx: &mut Context, task: TaskId) -> Option<Task> {
        let task = cx.tasks.remove(task.0)?;
        let (job, bytes) = task.queued_bytes();
        self.fair_queue.update_queued_bytes(job, bytes, 0);
        Some(task)
    }

    /// Starts reading a slice for a lane.
    pub(super) fn read_for(
        &mut self,
        cx: &mut Context,
        id: AttemptId,
        slice: Slice,
        hedged: bool,
        lane: LaneRef,
    ) {
        let AttemptId { job, attempt } = id;
        let buffer = self.buffer_for(job.peer, &slice);
        let task = self
            .add_task(cx, Task::Chunk { job, attempt, slice, lane, buffer, read: false, hedged, wire: 0 });
        if let Some(state) = cx.lanes.resolve(lane) {
            state.assigned += 1;
        }
        self.read_slice(cx, job, task, &slice, buffer);
    }

    /// Takes a send buffer for a slice. A hole needs none.
    fn buffer_for(&mut self, peer: PeerId, slice: &Slice) -> Option<BufferId> {
        match slice.source {
            Source::File => self.buffers.take(peer),
            Source::Hole => None,
        }
    }

    /// Requests that a slice is read and hashed. A hole needs no storage and bypasses the queue.
    pub(super) fn read_slice(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        task: TaskId,
        slice: &Slice,
        buffer: Option<BufferId>,
    ) {
        let read = Output::Read {
            task,
            file: slice.file,
            offset: slice.offset,
            length: slice.length as u32,
            source: slice.source,
            buffer: buffer.unwrap_or(BufferId(u32::MAX)),
            digest: Digest { object_size: slice.size, is_sparse: slice.sparse },
        };
        if buffer.is_none() {
            return cx.outputs.push(read);
        }
        self.reads.push(job, task, read);
        self.start_reads(cx);
    }

    /// Queues a pack on a lane.
    pub(super) fn pack_for(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        attempt: u32,
        pack: FullPack,
        lane: LaneRef,
    ) {
        let buffer = self.buffers.take(job.peer);
        let task =
            self.add_task(cx, Task::Pack { job, attempt, pack, lane, buffer, compressed: None, wire: 0 });
        if let Some(state) = cx.lanes.resolve(lane) {
            state.assigned += 1;
            state.ready.push_back(task);
        }
        cx.send_next(lane.id);
    }

    /// Counts only the compressed size of a pack against the in-flight limit. A pack cannot be sliced, and a new lane needs
    /// several RTTs for it, during which its full size would keep all other lanes idle.
    pub(crate) fn pack_compressed(&mut self, cx: &mut Context, id: LaneId, bytes: u64) {
        let Some(Sending::Task(task)) = cx.lanes.get(id).map(|lane| lane.sending) else { return };
        let Some(task) = cx.tasks.get_mut(task.0).asserted() else { return };
        let (job, before) = task.queued_bytes();
        let Task::Pack { compressed, .. } = task else { return };
        *compressed = Some(bytes);
        self.fair_queue.update_queued_bytes(job, before, task.queued_bytes().1);
        self.pump(cx, job.peer);
    }

    /// A chunk was read and hashed.
    pub(crate) fn read(&mut self, cx: &mut Context, task: TaskId, result: Result<Hash, ReadError>) {
        if let Some(
            &Task::Resumed { job, buffer: Some(_), .. }
            | &Task::Chunk { job, buffer: Some(_), read: false, .. },
        ) = cx.tasks.get(task.0)
        {
            self.reads.completed(job, cx.now);
            self.start_reads(cx);
        }
        if let Some(Task::Resumed { .. }) = cx.tasks.get(task.0) {
            return self.resumed_read(cx, task, result);
        }
        let Some(Task::Chunk { job, attempt, slice, lane, buffer, read, .. }) =
            cx.tasks.get_mut(task.0).asserted()
        else {
            return;
        };
        if core::mem::replace(read, true) {
            return;
        }
        let (job, attempt, slice, lane, buffer) = (*job, *attempt, *slice, *lane, *buffer);
        self.report_read(cx, slice.range(job, attempt), result);
        let still_wanted = result.is_ok() && self.is_wanted(job, attempt);
        if still_wanted
            && let Some(state) = cx.lanes.resolve(lane).filter(|state| !state.closing && !state.late)
        {
            state.ready.push_back(task);
            return cx.send_next(lane.id);
        }
        if let Some(state) = cx.lanes.resolve(lane) {
            state.assigned -= 1;
        }
        self.remove_task(cx, task);
        self.release_buffer(cx, job.peer, buffer);
        if still_wanted {
            self.return_slice(cx, job, attempt, slice);
        }
        cx.mark_idle(lane.id);
        self.pump_all(cx);
    }

    /// The kernel has accepted all of a task, so its buffer is freed. If the data is lost, the source is read again.
    pub(crate) fn task_sent(&mut self, cx: &mut Context, task: TaskId, bytes: u64) {
        let Some(task) = cx.tasks.get_mut(task.0).asserted() else { return };
        let (job, before) = task.queued_bytes();
        // A lane that has failed reports no bytes, which says nothing about compression.
        if bytes > 0 {
            self.fair_queue.sent(job, task.bytes().1, bytes);
        }
        let mut freed = None;
        match task {
            Task::Chunk { buffer, wire, .. } | Task::Pack { buffer, wire, .. } => {
                (*wire, freed) = (bytes, buffer.take());
            }
            Task::Resumed { .. } | Task::Write { .. } | Task::Unpack { .. } => {}
        }
        let (_, now) = task.queued_bytes();
        self.fair_queue.update_queued_bytes(job, before, now);
        self.release_buffer(cx, job.peer, freed);
    }

    pub(crate) fn task_acknowledged(&mut self, cx: &mut Context, task: TaskId) {
        if let Some((job, _)) = cx.tasks.get(task.0).map(Task::bytes) {
            self.fair_queue.stop_probing(job);
        }
        if let Some(&Task::Chunk { lane, wire, .. } | &Task::Pack { lane, wire, .. }) = cx.tasks.get(task.0)
            && let Some(path) = cx.lanes.path_of(lane)
        {
            cx.peers.path_mut(path).clock_window(wire, cx.now);
        }
        match self.remove_task(cx, task) {
            Some(Task::Chunk { job, attempt, slice, wire, .. }) => {
                let part = slice.range(job, attempt);
                if cx.config.is_home(job) {
                    self.part_done(cx, part, wire);
                } else {
                    cx.outputs.send_home(job, WorkerMessage::PartDone { part, wire });
                }
            }
            Some(Task::Pack { job, attempt, pack, wire, .. }) => {
                let hedged = self.hedged_packs.remove(&pack.pack);
                if hedged == Some(false) {
                    // The other lane may still need the pack.
                    self.hedged_packs.insert(pack.pack, true);
                } else {
                    cx.outputs.push(Output::DropPack { pack: pack.pack });
                }
                if hedged == Some(true) {
                    self.report_resent(cx, job, attempt, wire);
                } else if cx.config.is_home(job) {
                    self.pack_counted(cx, AttemptId { job, attempt }, pack, wire);
                } else {
                    cx.outputs.send_home(job, WorkerMessage::PackDone { job, attempt, pack, wire });
                }
            }
            Some(Task::Resumed { .. } | Task::Write { .. } | Task::Unpack { .. }) | None => {}
        }
    }

    /// Schedules a task's work again, because its lane died or the task was withdrawn or deferred.
    pub(crate) fn return_task(&mut self, cx: &mut Context, task: TaskId) {
        match self.remove_task(cx, task) {
            Some(Task::Chunk { job, attempt, slice, buffer, wire, .. }) => {
                self.release_buffer(cx, job.peer, buffer);
                self.report_resent(cx, job, attempt, wire);
                self.return_slice(cx, job, attempt, slice);
            }
            Some(Task::Pack { job, attempt, pack, buffer, wire, .. }) => {
                self.release_buffer(cx, job.peer, buffer);
                self.report_resent(cx, job, attempt, wire);
                match self.hedged_packs.remove(&pack.pack) {
                    None => self.return_pack(cx, job, attempt, pack),
                    // The other copy is still in flight.
                    Some(false) => {}
                    Some(true) => cx.outputs.push(Output::DropPack { pack: pack.pack }),
                }
            }
            Some(Task::Resumed { .. } | Task::Write { .. } | Task::Unpack { .. }) | None => {}
        }
    }

    fn return_slice(&mut self, cx: &mut Context, job: JobKey, attempt: u32, slice: Slice) {
        if let Some((current, work)) = self.work_of(job)
            && current == attempt
        {
            work.returned.push_back(slice);
            self.schedule(cx, job);
        }
    }

    pub(crate) fn return_pack(&mut self, cx: &mut Context, job: JobKey, attempt: u32, pack: FullPack) {
        match self.work_of(job) {
            Some((current, work)) if current == attempt => {
                work.packs.push_front(pack);
                self.schedule(cx, job);
            }
            _ => cx.outputs.push(Output::DropPack { pack: pack.pack }),
        }
    }

    pub(crate) fn sent(&mut self, cx: &mut Context, id: LaneId, bytes: u64) {
        let Some(lane) = cx.lanes.get_mut(id).asserted() else { return };
        let sending = core::mem::replace(&mut lane.sending, Sending::Nothing);
        if let Sending::Task(task) = sending {
            lane.assigned -= 1;
            let acknowledged = core::mem::replace(&mut lane.acknowledged_early, false);
            self.task_sent(cx, task, bytes);
            if acknowledged {
                self.task_acknowledged(cx, task);
            }
            cx.mark_idle(id);
        }
        cx.send_next(id);
        // Lanes to other peers may be waiting for the freed buffer.
        self.pump_all(cx);
    }

    /// The payload of an `Ack` frame: releases tasks and raises the lane's credit.
    pub(crate) fn acknowledged(&mut self, cx: &mut Context, id: LaneId, ack: &Ack) {
        let Some(lane) = cx.lanes.get_mut(id).asserted() else { return };
        let sent = lane.next_sequence;
        let path = lane.path;
        for range in ack.ranges() {
            let end = range.start.saturating_add(u64::from(range.count));
            if end > sent {
                return cx.close_lane(id, ErrorCode::Protocol, "acknowledged a task that was never sent");
            }
            // Iterate over our sorted list of unacknowledged tasks, never over the peer's untrusted range.
            let Some(lane) = cx.lanes.get_mut(id).asserted() else { return };
            let first = lane.unacknowledged.partition_point(|unacked| unacked.sequence < range.start);
            let last = lane.unacknowledged.partition_point(|unacked| unacked.sequence < end);
            for _ in first..last {
                let unacked = cx.lanes.get_mut(id).and_then(|lane| lane.unacknowledged.remove(first));
                let Some(UnackedTask { task, since, .. }) = unacked.asserted() else { return };
                self.sample_latency(cx, path, task, since);
                let Some(lane) = cx.lanes.get_mut(id).asserted() else { return };
                if lane.sending == Sending::Task(task) {
                    // The peer has received the task, but the kernel has not released the buffer yet.
                    lane.acknowledged_early = true;
                } else {
                    self.task_acknowledged(cx, task);
                }
            }
        }
        if let Some(lane) = cx.lanes.get_mut(id) {
            lane.credit = lane.credit.max(ack.credit);
        }
        self.caught_up(cx, id);
        cx.mark_idle(id);
        self.pump(cx, path.peer);
        self.reinject(cx, path.peer);
    }

    /// Handles a task that the peer returns. The peer has no file yet for a speculative chunk, or lacks the pages that
    /// a delta references, or defers the task because its storage is stalled.
    pub(crate) fn task_returned(&mut self, cx: &mut Context, id: LaneId, payload: &[u8]) {
        let sequence = payload.first_chunk().map_or(u64::MAX, |bytes| u64::from_le_bytes(*bytes));
        let Some(lane) = cx.lanes.get_mut(id).asserted() else { return };
        let index = lane.unacknowledged.binary_search_by_key(&sequence, |unacked| unacked.sequence);
        let Ok(index) = index else { return };
        let task = lane.unacknowledged[index].task;
        if lane.sending == Sending::Task(task) {
            // The peer has received the task, but the send has not completed, so its buffer is still in use.
            return cx.close_lane(id, ErrorCode::Again, "the peer returned a task that was still being sent");
        }
        let known = cx.tasks.get(task.0);
        let deferred = known.filter(|_| payload.get(8) == Some(&DEFERRED)).map(|task| task.bytes().0);
        if deferred.is_none()
            && !matches!(known, Some(Task::Chunk { slice, wire, .. }) if slice.speculative || *wire < slice.bytes())
        {
            return cx.close_lane(
                id,
                ErrorCode::Protocol,
                "the peer returned a task that was neither speculative nor a delta",
            );
        }
        if let Some(lane) = cx.lanes.get_mut(id) {
            lane.unacknowledged.remove(index);
        }
        match deferred {
            Some(job) => {
                self.fair_queue.start_probing(job, cx.now);
                self.return_task(cx, task);
            }
            None => self.chunk_returned(cx, task),
        }
        cx.mark_idle(id);
        self.pump_all(cx);
    }

    fn chunk_returned(&mut self, cx: &mut Context, task: TaskId) {
        let Some(Task::Chunk { job, attempt, slice, buffer, wire, .. }) =
            self.remove_task(cx, task).asserted()
        else {
            return;
        };
        self.release_buffer(cx, job.peer, buffer);
        self.report_resent(cx, job, attempt, wire);
        let part = slice.range(job, attempt);
        if cx.config.is_home(job) {
            self.part_returned(cx, part, slice.source);
        } else {
            cx.outputs.send_home(job, WorkerMessage::PartReturned { part, source: slice.source });
        }
    }

    fn report_read(&mut self, cx: &mut Context, part: ObjectRange, result: Result<Hash, ReadError>) {
        if cx.config.is_home(part.job) {
            self.part_read(cx, part, result);
        } else {
            cx.outputs.send_home(part.job, WorkerMessage::PartRead { part, result });
        }
    }

    fn report_resent(&mut self, cx: &mut Context, job: JobKey, attempt: u32, wire: u64) {
        cx.error_counters.resent(wire);
        if cx.config.is_home(job) {
            self.count_resent(job, attempt, wire);
        } else if wire > 0 {
            cx.outputs.send_home(job, WorkerMessage::Resent { job, attempt, wire });
        }
    }
}
