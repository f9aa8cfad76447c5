//! Keeps a job whose storage is stalled from holding up the other jobs, which share its buffers and lanes.
//!
//! A sender withdraws the job's waiting reads and frees the lanes that wait for its started ones. A receiver keeps
//! reading its lanes and returns the job's tasks unwritten (deferral); the sender then probes with one task at a time
//! until one is acknowledged. A peer without `FEATURE_DEFERRAL` cannot take tasks back: its lanes wait, and it loses
//! one only if another peer has no buffer.
use dwcp_abi::wire::Code;

use super::Engine;
use super::lanes::LaneRef;
use super::storage_queue::Waiting;
use super::task::Task;
use crate::io::{JobKey, Output, TaskId, Time};

/// The ninth byte of a `TaskBack` frame that defers a task.
pub(super) const DEFERRED: u8 = 1;

/// The sender's timer for a job that the receiver has deferred.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProbeTimer {
    pub(super) due: Time,
    interval: Time,
}

impl ProbeTimer {
    pub(super) fn new(now: Time) -> Self {
        Self { due: now + PROBE_INTERVAL_MIN, interval: PROBE_INTERVAL_MIN }
    }

    /// A probe was sent: backs off exponentially.
    pub(super) fn restart(&mut self, now: Time) {
        self.interval = (self.interval * 2).min(PROBE_INTERVAL_MAX);
        self.due = now + self.interval;
    }
}

impl Engine {
    /// Jobs with a chunk that storage has failed to read or write for several seconds. A waiting pack alone does not
    /// count, because its job's thread may be busy with other work.
    pub fn stalled_jobs(&self) -> impl Iterator<Item = JobKey> {
        let has_write = |&job: &JobKey| {
            self.tasks.entries().any(|(index, task)| {
                matches!(*task, Task::Write { job: of, .. } if of == job)
                    && !self.stores.is_waiting(TaskId(index))
            })
        };
        self.reads.stalled_jobs().chain(self.stores.stalled_jobs().filter(has_write))
    }

    pub(super) fn watch_storage(&mut self) {
        self.reads.detect_stalls(self.now);
        self.stores.detect_stalls(self.now);
        self.withdraw_stalled_reads();
        self.defer_stalled_stores();
        self.evict_stalled_store();
        self.start_reads();
        self.start_stores();
    }

    pub(super) fn start_reads(&mut self) {
        while let Some(Waiting { job, output, .. }) = self.reads.pop_startable() {
            self.reads.started(job, self.now);
            self.outputs.push_back(output);
        }
    }

    /// Queues a received chunk or pack for storage.
    pub(super) fn store(&mut self, job: JobKey, task: TaskId, output: Output) {
        self.stores.push(job, task, output);
        self.defer_stalled_stores();
        self.start_stores();
    }

    pub(super) fn start_stores(&mut self) {
        while let Some(Waiting { job, task, output, .. }) = self.stores.pop_startable() {
            if !self.is_obsolete(task) {
                self.stores.started(job, self.now);
                self.outputs.push_back(output);
            } else if let Some(from) = self.discard_store(task) {
                self.acknowledge(from);
            }
        }
    }

    /// Whether a chunk's object or attempt ended while the chunk waited.
    fn is_obsolete(&self, task: TaskId) -> bool {
        let Some(&Task::Write { job, attempt, object, .. }) = self.tasks.get(task.0) else { return false };
        self.targets.get(&(job, object)).is_none_or(|target| target.attempt != attempt)
    }

    /// Returns the waiting tasks of stalled jobs to their senders. The task of a lost lane is retransmitted anyway.
    fn defer_stalled_stores(&mut self) {
        while let Some(task) = self.stores.find_stalled(|task| self.can_defer(task)) {
            if let Some((lane, sequence)) = self.discard_store(task) {
                self.defer(lane, sequence);
            }
        }
    }

    fn can_defer(&self, task: TaskId) -> bool {
        let Some((from, _)) = self.tasks.get(task.0).and_then(Task::origin) else { return false };
        self.lane_ref(from.id) != Some(from) || self.lane(from.id).is_some_and(|lane| lane.takes_deferrals)
    }

    /// Frees a buffer for a peer that has none. Closing the lane makes the sender retransmit the task.
    fn evict_stalled_store(&mut self) {
        if !self.waits_for_receive_buffer() {
            return;
        }
        let Some(task) = self.stores.find_stalled(|_| true) else { return };
        if let Some((lane, _)) = self.discard_store(task)
            && self.lane_at(lane).is_some()
        {
            self.close_lane(lane.id, Code::Timeout, "storage is stalled and another peer needs the buffer");
        }
    }

    /// Drops a received task that was not started, and returns its lane and sequence number.
    fn discard_store(&mut self, task: TaskId) -> Option<(LaneRef, u64)> {
        self.stores.withdraw(task);
        match self.tasks.remove(task.0)? {
            Task::Write { job, attempt, object, from, buffer, .. } => {
                self.release_receive(job.peer, buffer);
                self.write_finished(job, attempt, object);
                Some(from)
            }
            Task::Unpack { job, from, buffer, .. } => {
                self.release_receive(job.peer, buffer);
                Some(from)
            }
            Task::Chunk { .. } | Task::Known { .. } | Task::Pack { .. } => None,
        }
    }

    fn withdraw_stalled_reads(&mut self) {
        if self.reads.stalled_jobs().next().is_none() {
            return;
        }
        self.detach_stalled_reads();
        while let Some(task) = self.reads.find_stalled(|_| true) {
            self.reads.withdraw(task);
            match self.tasks.get(task.0) {
                Some(Task::Known { .. }) => self.return_known(task),
                _ => self.return_task(task),
            }
        }
    }

    /// Frees the lanes that wait for reads of stalled jobs. A piece that is read after all is scheduled again.
    fn detach_stalled_reads(&mut self) {
        while let Some(lane) = self.detach_stalled_read() {
            if let Some(state) = self.lane_at(lane) {
                state.assigned -= 1;
                self.offer(lane.id);
            }
        }
    }

    fn detach_stalled_read(&mut self) -> Option<LaneRef> {
        self.tasks.iter_mut().find_map(|task| match task {
            Task::Chunk { job, lane, read: false, .. }
                if *lane != LaneRef::NONE && self.reads.is_stalled(*job) =>
            {
                Some(core::mem::replace(lane, LaneRef::NONE))
            }
            _ => None,
        })
    }
}

const PROBE_INTERVAL_MIN: Time = 1_000_000_000;
const PROBE_INTERVAL_MAX: Time = 4_000_000_000;
