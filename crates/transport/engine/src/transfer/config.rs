//! The resources and limits of an engine.
use alloc::vec::Vec;

use crate::io::{BufferId, JobKey, Time};

/// The resources and limits of an engine.
#[derive(Debug, Clone)]
pub struct Config {
    /// This worker's index, from 0.
    pub worker: u16,
    /// The number of workers.
    pub workers: u16,
    /// Send buffers. A pack's data is stored elsewhere, but the pack still takes a buffer. The number of buffers
    /// therefore bounds the tasks on their way to the kernel.
    pub send_buffers: Vec<BufferId>,
    /// Receive buffers. They are separate from the send buffers, so that two nodes that send to each other cannot
    /// deadlock.
    pub receive_buffers: Vec<BufferId>,
    /// The default lane count of a large job.
    pub initial_streams: u16,
    /// The maximum lane count of a session.
    pub max_streams: u16,
    /// Maximum filled but unacknowledged packs of all jobs. Each job may have four regardless of the others.
    pub packs_max: u32,
    /// Maximum announced but unfinished objects per job.
    pub objects_max: u32,
    /// Slots for jobs of this worker, in both directions; `jobs.rs` divides them.
    pub jobs_max: usize,
    /// Neither this node nor its peer can restart, so a peer's fetch never starts twice.
    pub is_temporary: bool,
    /// How long a job waits for a lane or for the peer's reply, in nanoseconds.
    pub timeout: Time,
}

impl Config {
    /// Whether this worker is the home of a job.
    pub(super) fn is_home(&self, job: JobKey) -> bool {
        job.home(self.workers) == self.worker
    }
}

#[cfg(test)]
impl Config {
    /// A test configuration for a single worker with at most `lanes` lanes and no buffers.
    pub(super) fn for_lanes(lanes: u16) -> Self {
        Self {
            worker: 0,
            workers: 1,
            send_buffers: Vec::new(),
            receive_buffers: Vec::new(),
            initial_streams: lanes,
            max_streams: lanes,
            packs_max: 1,
            objects_max: 1,
            jobs_max: 8,
            is_temporary: false,
            timeout: 60_000_000_000,
        }
    }
}
