//! Admission of reads, writes and packs to storage. An operation that the driver has started holds its buffer until
//! storage answers, which may take minutes. This queue therefore starts operations for only some of the buffers. It
//! holds the other operations back, so that they can still be withdrawn. It also detects which jobs are stalled.
//!
//! A job whose storage is stalled must not hold up the other jobs, which share its buffers and lanes. A sender
//! withdraws the job's waiting reads and frees the lanes that wait for reads that have already started. A receiver
//! keeps reading its lanes and returns the job's tasks unwritten (deferral); the sender then probes with one task at a
//! time until one is acknowledged.
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::invariant::Invariant as _;
use crate::io::{JobKey, Output, PeerId, TaskId, Time};

/// The storage operations that use one set of buffers.
#[derive(Debug)]
pub(super) struct StorageQueue {
    buffers: usize,
    waiting: VecDeque<Waiting>,
    jobs: Vec<JobProgress>,
}

/// An operation that the driver has not been given yet.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) job: JobKey,
    pub(super) task: TaskId,
    pub(super) output: Output,
    /// It must not be withdrawn, because a duplicate of its chunk was acknowledged in its place.
    pub(super) pinned: bool,
}

#[derive(Debug)]
struct JobProgress {
    job: JobKey,
    started: usize,
    /// Operations completed since a stall of any job was last detected.
    completed: usize,
    /// When an operation last completed, or was started while none was in progress.
    last_progress: Time,
    stalled: bool,
}

impl StorageQueue {
    pub(super) fn new(buffers: usize) -> Self {
        Self { buffers, waiting: VecDeque::with_capacity(buffers), jobs: Vec::new() }
    }

    pub(super) fn push(&mut self, job: JobKey, task: TaskId, output: Output) {
        self.waiting.push_back(Waiting { job, task, output, pinned: false });
    }

    /// Takes the oldest operation that may start. Call [`Self::started`] if it goes to the driver.
    pub(super) fn pop_startable(&mut self) -> Option<Waiting> {
        if self.waiting.is_empty() {
            return None;
        }
        let stalled = self.stalled_operations(|_| true);
        let active = self.jobs.iter().map(|state| state.started).sum::<usize>() - stalled;
        if active >= (self.buffers.saturating_sub(stalled) * 3 / 4).clamp(1, STARTED_MAX) {
            return None;
        }
        // During a stall, the other jobs may use the same storage. Each of them may start one operation, plus one more
        // for every completion. If another job stalls, it therefore holds only one buffer.
        let may_start =
            |state: &JobProgress| !state.stalled && (stalled == 0 || state.started <= state.completed);
        let position = self.waiting.iter().position(|next| self.state(next.job).is_none_or(may_start))?;
        self.waiting.remove(position)
    }

    pub(super) fn started(&mut self, job: JobKey, now: Time) {
        match self.jobs.iter_mut().find(|state| state.job == job) {
            Some(state) if state.started > 0 => state.started += 1,
            Some(state) => (state.started, state.last_progress) = (1, now),
            None => self.jobs.push(JobProgress {
                job,
                started: 1,
                completed: 0,
                last_progress: now,
                stalled: false,
            }),
        }
    }

    pub(super) fn completed(&mut self, job: JobKey, now: Time) {
        let Some(state) = self.jobs.iter_mut().find(|state| state.job == job).asserted() else { return };
        state.started = state.started.saturating_sub(1);
        state.completed = state.completed.saturating_add(1);
        (state.last_progress, state.stalled) = (now, false);
    }

    /// Marks the jobs whose storage has completed nothing for too long, and forgets idle jobs.
    pub(super) fn detect_stalls(&mut self, now: Time) {
        let is_overdue = |state: &JobProgress| now.saturating_sub(state.last_progress) > STALL_AFTER;
        self.jobs.retain(|state| state.started > 0 || !is_overdue(state));
        if self.jobs.iter().any(|state| is_overdue(state) && !state.stalled) {
            for state in &mut self.jobs {
                (state.stalled, state.completed) = (is_overdue(state), 0);
            }
        }
    }

    pub(super) fn is_stalled(&self, job: JobKey) -> bool {
        self.state(job).is_some_and(|state| state.stalled)
    }

    pub(super) fn stalled_jobs(&self) -> impl Iterator<Item = JobKey> {
        self.jobs.iter().filter(|state| state.stalled).map(|state| state.job)
    }

    /// Started operations of the stalled jobs of the selected peers.
    pub(super) fn stalled_operations(&self, is_selected: impl Fn(PeerId) -> bool) -> usize {
        let stalled = self.jobs.iter().filter(|state| state.stalled && is_selected(state.job.peer));
        stalled.map(|state| state.started).sum()
    }

    /// The first waiting operation that belongs to a stalled job, and may be withdrawn.
    pub(super) fn find_stalled(&self) -> Option<TaskId> {
        self.waiting.iter().find(|next| !next.pinned && self.is_stalled(next.job)).map(|next| next.task)
    }

    pub(super) fn withdraw(&mut self, task: TaskId) {
        self.waiting.retain(|next| next.task != task);
    }

    pub(super) fn is_waiting(&self, task: TaskId) -> bool {
        self.waiting.iter().any(|next| next.task == task)
    }

    pub(super) fn pin(&mut self, task: TaskId) {
        if let Some(next) = self.waiting.iter_mut().find(|next| next.task == task) {
            next.pinned = true;
        }
    }

    fn state(&self, job: JobKey) -> Option<&JobProgress> {
        self.jobs.iter().find(|state| state.job == job)
    }
}

/// A job is stalled if storage has completed none of its operations for this long.
const STALL_AFTER: Time = 3_000_000_000;
/// Maximum number of started operations. It is less than a lane's credit of 64 tasks, so that a stalled job cannot use
/// up that credit.
const STARTED_MAX: usize = 48;
