//! Handles speculative chunks, which may arrive before their object's target is open. The lane then waits briefly
//! before it reads the payload. A chunk that is still too early is returned, and is retransmitted once the receiver has
//! opened the object.
use alloc::vec::Vec;

use dwcp_abi::wire::{ChunkHead, FLAG_SPECULATIVE, FrameHeader, FrameKind};

use super::ReceiveSide;
use crate::io::{JobKey, LaneId, Time};
use crate::transfer::context::Context;
use crate::transfer::lanes::{Incoming, LaneRef};
use crate::transfer::task::Origin;

impl ReceiveSide {
    /// Whether a job is still starting on this node, as far as this worker knows.
    fn is_starting(&self, cx: &Context, job: JobKey) -> bool {
        !self.ended.contains(&job)
            && self.targets.range((job, 0)..=(job, u64::MAX)).next().is_none()
            && self.jobs.get(&job).map_or(!cx.jobs.contains(job), |receive| receive.packs.covered() == 0)
    }

    /// Resumes the lanes that wait for a job, because its chunks now have a target or are no longer needed.
    pub(crate) fn resume_lanes(&mut self, cx: &mut Context, job: JobKey) {
        self.resume_where(cx, |waits, _| waits == job);
    }

    /// Resumes the lanes whose wait for a target has timed out.
    pub(crate) fn resume_late(&mut self, cx: &mut Context) {
        let now = cx.now;
        self.resume_where(cx, |_, since| now.saturating_sub(since) > TARGET_TIMEOUT);
    }

    fn resume_where(&mut self, cx: &mut Context, is_due: impl Fn(JobKey, Time) -> bool) {
        let mut due = Vec::new();
        for (id, lane) in cx.lanes.entries_mut() {
            if let Incoming::Early { job, since } = lane.incoming
                && is_due(job, since)
            {
                lane.incoming = Incoming::AwaitingBuffer;
                due.push(id);
            }
        }
        if !due.is_empty() {
            self.awaiting_buffer.extend(due);
            self.grant_buffers(cx);
        }
    }

    /// Handles a chunk without a target. It is dropped if its object is finished, and returned if the object is not
    /// open yet.
    pub(super) fn handle_missing_target(
        &mut self,
        cx: &mut Context,
        lane: LaneRef,
        job: JobKey,
        header: &FrameHeader,
        head: &ChunkHead,
    ) {
        let sequence = header.sequence;
        if header.flags & FLAG_SPECULATIVE == 0 || !self.is_awaited(cx, job, head) {
            return cx.acknowledge(Origin { lane, sequence });
        }
        cx.return_chunk(lane, sequence);
    }

    fn is_awaited(&self, cx: &Context, job: JobKey, head: &ChunkHead) -> bool {
        if let Some(target) = self.targets.get(&(job, head.object)) {
            return target.attempt < head.attempt;
        }
        if !cx.config.is_home(job) {
            // Only the home worker knows whether the chunk is still needed, because the job may have restarted with the
            // same ID.
            return true;
        }
        match self.jobs.get(&job) {
            Some(receive) => {
                let is_known = receive.objects.contains_key(&head.object)
                    || receive.finished_objects.contains(head.object);
                receive.attempt == head.attempt && !is_known
            }
            None => cx.jobs.finished_attempt(job).is_none_or(|past| past < head.attempt),
        }
    }

    /// Stops accepting a job's chunks, and resumes the lanes that wait for it.
    pub(crate) fn forget_job(&mut self, cx: &mut Context, job: JobKey) {
        self.targets.retain(|&(other, _), _| other != job);
        if self.ended.len() == ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back(job);
        self.resume_lanes(cx, job);
    }

    /// Pauses the lane if the header announces a speculative chunk of a job that is still starting. Returns whether it
    /// did.
    pub(super) fn holds_back(&mut self, cx: &mut Context, id: LaneId, header: &FrameHeader) -> bool {
        let is_speculative = header.kind == FrameKind::Chunk && header.flags & FLAG_SPECULATIVE != 0;
        if !is_speculative {
            return false;
        }
        let Some(job) = cx.lanes.key_of(id, header) else { return false };
        let since = cx.now;
        let is_early = self.is_starting(cx, job);
        if is_early && let Some(lane) = cx.lanes.get_mut(id) {
            lane.incoming = Incoming::Early { job, since };
        }
        is_early
    }
}

/// How long a lane waits for a chunk's target. Opening a tree and unpacking a pack take milliseconds.
const TARGET_TIMEOUT: Time = 200_000_000;
/// Number of ended jobs to remember, because lanes may still deliver their chunks.
const ENDED_MAX: usize = 64;
