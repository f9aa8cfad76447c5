//! The sending side: the jobs that this node sends, from reading their files to queueing tasks on the lanes.
mod activity;
mod cancel;
mod comparison;
mod delegation;
mod fair_queue;
mod job;
mod lane_count;
mod multipath;
mod object;
mod originals;
mod packs;
mod queue;
mod rate_cap;
mod reinjection;
mod resync;
mod scheduler;
mod signatures;
mod speculation;
mod stall;
mod storage;
mod task;

use alloc::collections::BTreeMap;

use super::buffers::BufferPool;
use super::storage_queue::StorageQueue;
use crate::io::{BufferId, JobKey, PackId, PeerId, Time};
pub use activity::{JobWait, LaneWait};
use delegation::DelegatedJob;
use fair_queue::FairQueue;
use job::SendJob;
pub use rate_cap::{BURST_BYTES_PER_S, LONG_RTT_NS};

/// The state of everything that this worker sends.
#[derive(Debug)]
pub(super) struct SendSide {
    /// The jobs whose home is this worker.
    jobs: BTreeMap<JobKey, SendJob>,
    /// Jobs of other home workers for which this worker sends chunks.
    delegated: BTreeMap<JobKey, DelegatedJob>,
    /// Packs that are hedged on two lanes, and whether one copy has been acknowledged.
    hedged_packs: BTreeMap<PackId, bool>,
    fair_queue: FairQueue,
    /// The peer that was last given a task, for round-robin when buffers are scarce.
    served: Option<PeerId>,
    buffers: BufferPool,
    reads: StorageQueue,
    /// Reads in flight for resumed parts.
    hashing: u32,
}

impl SendSide {
    pub(super) fn new(buffers: &[BufferId]) -> Self {
        Self {
            jobs: BTreeMap::new(),
            delegated: BTreeMap::new(),
            hedged_packs: BTreeMap::new(),
            fair_queue: FairQueue::default(),
            served: None,
            buffers: BufferPool::new(buffers),
            reads: StorageQueue::new(buffers.len()),
            hashing: 0,
        }
    }

    /// Whether this worker is the home of the job, and sends it.
    pub(super) fn contains(&self, job: JobKey) -> bool {
        self.jobs.contains_key(&job)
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

    /// Jobs whose home is this worker, or for which it sends chunks.
    pub(super) fn active_jobs(&self) -> impl Iterator<Item = JobKey> {
        self.jobs.keys().chain(self.delegated.keys()).copied()
    }

    pub(super) fn stalled_jobs(&self) -> impl Iterator<Item = JobKey> {
        self.reads.stalled_jobs()
    }

    /// When the next rate-limited job may send.
    pub(super) fn due(&self) -> Option<Time> {
        self.fair_queue.due()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.active_jobs().next().is_none() && self.hedged_packs.is_empty() && self.fair_queue.is_empty()
    }
}
