//! The sending side's buffers and reads. `buffers` explains how peers share the buffers, and `storage_queue` how
//! stalled storage is handled.
//!
//! The parts of an object that the receiver has from a previous attempt are also read, because the digest covers the
//! whole object. The home worker hashes them while the lanes send the rest.
use dwcp_abi::wire::{CHUNK_BYTES, ErrorCode};

use super::SendSide;
use crate::invariant::Invariant as _;
use crate::io::{BufferId, Hash, JobKey, LaneId, PeerId, ReadError, Slice, Source, TaskId};
use crate::transfer::buffers::BUFFER_HOGGED;
use crate::transfer::context::Context;
use crate::transfer::lanes::{Lane, LaneRef, Sending};
use crate::transfer::storage_queue::Waiting;
use crate::transfer::task::Task;

impl SendSide {
    /// Whether a send buffer is available for a peer.
    pub(super) fn has_buffer(&self, cx: &Context, peer: PeerId) -> bool {
        let has = self.buffers.held_by(peer);
        let stalled = self.reads.stalled_operations(|of| of == peer);
        self.buffers.may_take(peer, has.saturating_sub(stalled), &cx.peers)
    }

    /// Frees a send buffer whose data the kernel has accepted, or that is no longer needed.
    pub(super) fn release_buffer(&mut self, cx: &mut Context, peer: PeerId, buffer: Option<BufferId>) {
        let Some(buffer) = buffer else { return };
        self.buffers.release(peer, buffer);
        self.hash_resumed(cx);
    }

    pub(crate) fn lend_buffer(&mut self, lent_max: usize) -> Option<BufferId> {
        self.buffers.lend(lent_max)
    }

    pub(crate) fn return_buffer(&mut self, cx: &mut Context, buffer: BufferId) {
        self.buffers.take_back(buffer);
        self.hash_resumed(cx);
        self.pump_all(cx);
    }

    /// Reclaims a send buffer. Unstarted tasks are withdrawn before a lane is closed, because they only need to be read
    /// again, and a peer on a bad link may have no other lane on this worker.
    pub(crate) fn reclaim_buffer(&mut self, cx: &mut Context) {
        if !self.buffers.is_exhausted() || !self.waits_for_send_buffer(cx) {
            return;
        }
        if let Some(id) = self.slowest_sender(cx, |lane| !lane.ready.is_empty()) {
            self.withdraw_ready(cx, id);
            cx.mark_idle(id);
        }
        let is_sending = |lane: &Lane| lane.assigned > 0 && lane.sending != Sending::Nothing;
        if self.buffers.is_exhausted()
            && let Some(id) = self.slowest_sender(cx, is_sending)
        {
            cx.close_lane(id, ErrorCode::Timeout, BUFFER_HOGGED);
        }
    }

    fn slowest_sender(&self, cx: &Context, holds_buffer: impl Fn(&Lane) -> bool) -> Option<LaneId> {
        let since = |lane: &Lane| holds_buffer(lane).then_some(lane.last_progress);
        cx.lanes.slowest(cx.now, since, |peer| self.buffers.held_by(peer))
    }

    pub(crate) fn start_reads(&mut self, cx: &mut Context) {
        while let Some(Waiting { job, output, .. }) = self.reads.pop_startable() {
            self.reads.started(job, cx.now);
            cx.outputs.push(output);
        }
    }

    /// Detects stalled storage, and frees the buffers and lanes that wait for it.
    pub(crate) fn withdraw_stalled_reads(&mut self, cx: &mut Context) {
        self.reads.detect_stalls(cx.now);
        if self.reads.stalled_jobs().next().is_none() {
            return;
        }
        self.detach_stalled_reads(cx);
        while let Some(task) = self.reads.find_stalled() {
            self.reads.withdraw(task);
            match cx.tasks.get(task.0) {
                Some(Task::Resumed { .. }) => self.return_resumed(cx, task),
                _ => self.return_task(cx, task),
            }
        }
    }

    /// Frees the lanes that wait for reads of stalled jobs. If such a read completes later, its slice is scheduled
    /// again.
    fn detach_stalled_reads(&mut self, cx: &mut Context) {
        while let Some(lane) = self.detach_stalled_read(cx) {
            if let Some(state) = cx.lanes.resolve(lane) {
                state.assigned -= 1;
                cx.mark_idle(lane.id);
            }
        }
    }

    fn detach_stalled_read(&mut self, cx: &mut Context) -> Option<LaneRef> {
        cx.tasks.iter_mut().find_map(|task| match task {
            Task::Chunk { job, lane, read: false, .. }
                if *lane != LaneRef::NONE && self.reads.is_stalled(*job) =>
            {
                Some(core::mem::replace(lane, LaneRef::NONE))
            }
            _ => None,
        })
    }

    /// Starts reads of resumed parts, up to the limit. They get free buffers first, because busy lanes would otherwise
    /// starve them.
    pub(crate) fn hash_resumed(&mut self, cx: &mut Context) {
        let most = (cx.config.send_buffers.len() as u32 / 2).clamp(1, HASHING_MAX);
        // Stalled reads must not keep the other jobs from hashing.
        let stalled = (self.reads.stalled_operations(|_| true) as u32).min(most);
        while self.hashing < most + stalled {
            let free = !self.buffers.is_exhausted();
            let next = self.jobs.iter_mut().filter(|(job, _)| !self.reads.is_stalled(**job)).find_map(
                |(&job, send)| {
                    let extent = send
                        .resumed_extents
                        .front_mut()
                        .filter(|extent| free || extent.source == Source::Hole)?;
                    let slice = extent.cut(u64::from(CHUNK_BYTES));
                    if extent.start >= extent.end {
                        send.resumed_extents.pop_front();
                    }
                    Some((job, send.attempt, slice))
                },
            );
            let Some((job, attempt, slice)) = next else { return };
            self.hash_slice(cx, job, attempt, slice);
        }
    }

    fn hash_slice(&mut self, cx: &mut Context, job: JobKey, attempt: u32, slice: Slice) {
        // The buffer is not charged to a peer, because its release depends only on the disk.
        let buffer = if slice.source == Source::File { self.buffers.take_uncharged() } else { None };
        self.hashing += 1;
        let task = cx.tasks.insert(Task::Resumed { job, attempt, slice, buffer });
        self.read_slice(cx, job, TaskId(task), &slice, buffer);
    }

    /// Schedules a withdrawn read again.
    fn return_resumed(&mut self, cx: &mut Context, task: TaskId) {
        let Some(Task::Resumed { job, attempt, slice, buffer }) = cx.tasks.remove(task.0).asserted() else {
            return;
        };
        self.hashing -= 1;
        self.buffers.release_uncharged(buffer);
        let send = self.jobs.get_mut(&job).filter(|send| send.attempt == attempt);
        if let Some(send) = send.filter(|send| send.objects.contains_key(&slice.object)) {
            send.resumed_extents.push_front(slice.into());
        }
    }

    /// A resumed part was read and hashed.
    pub(super) fn resumed_read(&mut self, cx: &mut Context, task: TaskId, result: Result<Hash, ReadError>) {
        let Some(Task::Resumed { job, attempt, slice, buffer }) = cx.tasks.remove(task.0).asserted() else {
            return;
        };
        self.hashing -= 1;
        self.buffers.release_uncharged(buffer);
        self.part_read(cx, slice.range(job, attempt), result);
        self.hash_resumed(cx);
        self.pump_all(cx);
    }
}

/// Concurrent reads per worker: enough to keep a disk busy. At least half of the buffers remain for the lanes.
const HASHING_MAX: u32 = 4;
