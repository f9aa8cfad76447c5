//! The files into which this worker writes the chunks of incoming objects. A job's home worker opens a target on all
//! workers, and each reports when its last write has finished.
use dwcp_abi::wire::FrameHeader;

use super::Engine;
use crate::io::{FileId, JobKey, LaneId, WorkerMessage};

#[derive(Debug, Clone, Copy)]
pub(super) struct Target {
    pub(super) attempt: u32,
    pub(super) file: FileId,
    pub(super) size: u64,
    /// Writes in flight on this worker.
    pub(super) writes: u32,
    /// No more chunks are accepted.
    pub(super) closed: bool,
}

impl Engine {
    /// The target file for a chunk of this object on this lane, while the target is open.
    #[must_use]
    pub fn target_file(&self, lane: LaneId, header: &FrameHeader, object: u64) -> Option<FileId> {
        let job = self.key_of(lane, header)?;
        self.targets.get(&(job, object)).filter(|target| !target.closed).map(|target| target.file)
    }

    /// Stops accepting an object's chunks, and notifies its home worker once no write is in flight.
    pub(super) fn close_target(&mut self, job: JobKey, attempt: u32, object: u64) {
        let target = self.targets.get_mut(&(job, object)).filter(|target| target.attempt == attempt);
        let Some(target) = target else { return };
        target.closed = true;
        if target.writes == 0 {
            self.target_quiet(job, attempt, object);
        }
    }

    /// Records the completion of a write.
    pub(super) fn write_finished(&mut self, job: JobKey, attempt: u32, object: u64) {
        let target = self.targets.get_mut(&(job, object)).filter(|target| target.attempt == attempt);
        let Some(target) = target else { return };
        target.writes = target.writes.saturating_sub(1);
        if target.closed && target.writes == 0 {
            self.target_quiet(job, attempt, object);
        }
    }

    fn target_quiet(&mut self, job: JobKey, attempt: u32, object: u64) {
        self.targets.remove(&(job, object));
        if self.is_home(job) {
            self.object_quiet(job, attempt, object);
        } else {
            self.tell(self.home(job), WorkerMessage::ObjectQuiet { job, attempt, object });
        }
    }
}
