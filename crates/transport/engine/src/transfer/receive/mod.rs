//! The receiving side: the jobs that this node receives, from reading tasks off the lanes to storing them.
pub(super) mod chunks;
mod comparison;
mod job;
mod object;
mod packs;
mod recent_writes;
mod resync;
mod signatures;
mod speculation;
mod storage;

use alloc::collections::{BTreeMap, VecDeque};

use super::buffers::BufferPool;
use super::storage_queue::StorageQueue;
use crate::io::{BufferId, JobKey, LaneId};
use chunks::Target;
use comparison::QueuedReply;
use job::ReceiveJob;
use recent_writes::RecentWrites;
use signatures::SignatureReply;

/// The state of everything that this worker receives.
#[derive(Debug)]
pub(super) struct ReceiveSide {
    /// The jobs whose home is this worker.
    jobs: BTreeMap<JobKey, ReceiveJob>,
    /// The write targets of incoming objects, for jobs of any home worker.
    targets: BTreeMap<(JobKey, u64), Target>,
    /// Recently ended jobs. Lanes do not wait for these to start.
    ended: VecDeque<JobKey>,
    buffers: BufferPool,
    /// Lanes whose task waits for a buffer.
    awaiting_buffer: VecDeque<LaneId>,
    /// Writes and unpacking.
    stores: StorageQueue,
    recent_writes: RecentWrites,
    /// Signatures that wait for space on the lanes.
    signature_replies: VecDeque<SignatureReply>,
    /// Replies to comparison requests that wait for space on the lanes.
    compare_replies: VecDeque<QueuedReply>,
    /// The number of chunks that were requested in full because their delta could not be decoded.
    pub(super) undecodable_chunks: u64,
}

impl ReceiveSide {
    pub(super) fn new(buffers: &[BufferId]) -> Self {
        Self {
            jobs: BTreeMap::new(),
            targets: BTreeMap::new(),
            ended: VecDeque::new(),
            buffers: BufferPool::new(buffers),
            awaiting_buffer: VecDeque::new(),
            stores: StorageQueue::new(buffers.len()),
            recent_writes: RecentWrites::new(),
            undecodable_chunks: 0,
            signature_replies: VecDeque::new(),
            compare_replies: VecDeque::new(),
        }
    }

    pub(super) fn attempt_of(&self, job: JobKey) -> Option<u32> {
        self.jobs.get(&job).map(|state| state.attempt)
    }

    /// Records that the peer has shown activity for a job.
    pub(super) fn note_activity(&mut self, job: JobKey, now: crate::io::Time) {
        if let Some(state) = self.jobs.get_mut(&job) {
            state.last_seen = now;
        }
    }

    pub(super) fn buffers_free(&self) -> usize {
        self.buffers.free()
    }

    /// Jobs whose home is this worker, or for which it receives chunks. A job may occur more than once.
    pub(super) fn active_jobs(&self) -> impl Iterator<Item = JobKey> {
        self.jobs.keys().chain(self.targets.keys().map(|(job, _)| job)).copied()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.active_jobs().next().is_none() && self.awaiting_buffer.is_empty()
    }
}
