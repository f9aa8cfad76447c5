//! The receiving side's buffers and writes. `buffers` explains how peers share the buffers, and `storage_queue` how
//! stalled storage is handled.
use dwcp_abi::wire::{ErrorCode, FrameHeader};

use super::ReceiveSide;
use crate::invariant::Invariant as _;
use crate::io::{BufferId, JobKey, LaneId, ObjectRange, Output, PeerId, TaskId};
use crate::transfer::buffers::BUFFER_HOGGED;
use crate::transfer::context::Context;
use crate::transfer::lanes::{Incoming, Lane};
use crate::transfer::storage_queue::Waiting;
use crate::transfer::task::{Origin, Task};

impl ReceiveSide {
    /// Queues a lane for a buffer for the task that its header announces.
    pub(crate) fn request_buffer(&mut self, cx: &mut Context, id: LaneId, header: &FrameHeader) {
        if self.holds_back(cx, id, header) {
            return;
        }
        let Some(lane) = cx.lanes.get_mut(id).asserted() else { return };
        lane.incoming = Incoming::AwaitingBuffer;
        self.awaiting_buffer.push_back(id);
        self.grant_buffers(cx);
    }

    /// Frees a receive buffer.
    pub(super) fn release_buffer(&mut self, cx: &mut Context, peer: PeerId, buffer: BufferId) {
        self.buffers.release(peer, buffer);
        self.grant_buffers(cx);
    }

    /// Gives free buffers to the lanes that wait for one.
    pub(crate) fn grant_buffers(&mut self, cx: &mut Context) {
        let now = cx.now;
        while !self.buffers.is_exhausted() {
            let Some(id) = self.next_awaiting_buffer(cx) else { return };
            let Some(lane) = cx.lanes.get_mut(id).asserted() else { continue };
            if lane.closing || lane.incoming != Incoming::AwaitingBuffer {
                continue;
            }
            let Some(buffer) = self.buffers.take(lane.peer).asserted() else { return };
            // The lane was waiting for us until now, so restart its idle timer.
            (lane.incoming, lane.last_seen) = (Incoming::Into(buffer), now);
            cx.outputs.push(Output::Receive { lane: id, buffer });
        }
    }

    /// Dequeues the next lane to get a buffer: the longest-waiting lane of the peer with the fewest buffers.
    fn next_awaiting_buffer(&mut self, cx: &Context) -> Option<LaneId> {
        let waiting = self.awaiting_buffer.iter().enumerate().filter_map(|(position, &id)| {
            let peer = cx.lanes.get(id)?.peer;
            let stalled = self.stores.stalled_operations(|of| of == peer);
            Some((self.buffers.held_by(peer).saturating_sub(stalled), position, peer))
        });
        let (has, position, peer) = waiting.min()?;
        if !self.buffers.may_take(peer, has, &cx.peers) {
            return None;
        }
        self.awaiting_buffer.remove(position)
    }

    /// Whether all receive buffers are taken while a peer that has none needs one.
    fn waits_for_buffer(&self, cx: &Context) -> bool {
        let has_none = |&id: &LaneId| {
            let lane = cx.lanes.get(id).filter(|lane| !lane.closing);
            lane.is_some_and(|lane| self.buffers.held_by(lane.peer) == 0)
        };
        self.buffers.is_exhausted() && self.awaiting_buffer.iter().any(has_none)
    }

    /// Frees a buffer for a peer that has none, at the expense of a slow lane.
    pub(crate) fn reclaim_buffer(&mut self, cx: &mut Context) {
        if !self.waits_for_buffer(cx) {
            return;
        }
        let since = |lane: &Lane| matches!(lane.incoming, Incoming::Into(_)).then_some(lane.last_seen);
        // Buffers that wait for storage do not count against a lane.
        let held = |peer| cx.lanes.iter().filter(|lane| lane.peer == peer && since(lane).is_some()).count();
        if let Some(id) = cx.lanes.slowest(cx.now, since, held) {
            cx.close_lane(id, ErrorCode::Timeout, BUFFER_HOGGED);
        }
    }

    /// Frees the buffer of a closed lane, and stops it from waiting for one.
    pub(crate) fn remove_lane(&mut self, cx: &mut Context, id: LaneId, lane: &Lane) {
        self.awaiting_buffer.retain(|&awaiting_buffer| awaiting_buffer != id);
        if let Incoming::Into(buffer) = lane.incoming {
            self.release_buffer(cx, lane.peer, buffer);
        }
    }

    /// Jobs with a chunk that storage has failed to write for several seconds. A waiting pack alone does not
    /// count, because its job's thread may be busy with other work.
    pub(crate) fn stalled_jobs<'a>(&'a self, cx: &'a Context) -> impl Iterator<Item = JobKey> {
        let has_write = move |&job: &JobKey| {
            cx.tasks.entries().any(|(index, task)| {
                matches!(*task, Task::Write { part, .. } if part.job == job)
                    && !self.stores.is_waiting(TaskId(index))
            })
        };
        self.stores.stalled_jobs().filter(has_write)
    }

    /// Detects stalled storage, and frees the buffers of the tasks that wait for it.
    pub(crate) fn shed_stalled_stores(&mut self, cx: &mut Context) {
        self.stores.detect_stalls(cx.now);
        self.defer_stalled_stores(cx);
    }

    /// Queues a received chunk or pack for storage.
    pub(super) fn store(&mut self, cx: &mut Context, job: JobKey, task: TaskId, output: Output) {
        self.stores.push(job, task, output);
        self.defer_stalled_stores(cx);
        self.start_stores(cx);
    }

    pub(crate) fn start_stores(&mut self, cx: &mut Context) {
        while let Some(Waiting { job, task, output, .. }) = self.stores.pop_startable() {
            if !self.is_obsolete(cx, task) {
                self.stores.started(job, cx.now);
                cx.outputs.push(output);
            } else if let Some(from) = self.discard_store(cx, task) {
                cx.acknowledge(from);
            }
        }
    }

    /// Whether a chunk's object or attempt ended while the chunk waited.
    fn is_obsolete(&self, cx: &Context, task: TaskId) -> bool {
        let Some(&Task::Write { part, .. }) = cx.tasks.get(task.0) else { return false };
        self.targets.get(&(part.job, part.object)).is_none_or(|target| target.attempt != part.attempt)
    }

    /// Returns the waiting tasks of stalled jobs to their senders. The task of a lost lane is retransmitted anyway.
    fn defer_stalled_stores(&mut self, cx: &mut Context) {
        while let Some(task) = self.stores.find_stalled() {
            if let Some(Origin { lane, sequence }) = self.discard_store(cx, task) {
                cx.defer(lane, sequence);
            }
        }
    }

    /// Drops a received task that was not started, and returns its lane and sequence number.
    fn discard_store(&mut self, cx: &mut Context, task: TaskId) -> Option<Origin> {
        self.stores.withdraw(task);
        match cx.tasks.remove(task.0)? {
            Task::Write { part: ObjectRange { job, attempt, object, .. }, from, buffer, .. } => {
                self.release_buffer(cx, job.peer, buffer);
                self.write_finished(cx, job, attempt, object);
                Some(from)
            }
            Task::Unpack { job, from, buffer, .. } => {
                self.release_buffer(cx, job.peer, buffer);
                Some(from)
            }
            Task::Chunk { .. } | Task::Resumed { .. } | Task::Pack { .. } => None,
        }
    }
}
