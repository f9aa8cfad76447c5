//! Operator commands on unfinished jobs: cancel, pause and resume. Each is durable before it is acknowledged. Part of
//! the jobs' state machine.
//!
//! A paused job belongs to no dataplane. A running job becomes paused once its dataplane has stopped the attempt, which
//! keeps the partial files. Until then it shows its previous state.
use std::sync::Arc;

use dwcp_api::{Direction, TransferState};
use tokio::sync::oneshot;

use super::active_job::{ActiveJob, Phase};
use super::persist::AfterCommit;
use super::{JobRecord, Jobs};
use crate::util::Now;

/// The result of an operator's command.
pub(crate) enum CommandResult {
    /// Accepted. The channel reports whether it was stored.
    Accepted(oneshot::Receiver<bool>),
    /// The job is already in the requested state.
    Already,
    /// The job is ending or was cancelled.
    Late,
    /// The job is a stream, which cannot be paused.
    Stream,
    /// There is no such unfinished job.
    Unknown,
}

impl Jobs {
    /// Cancels a job.
    pub(crate) fn cancel(&mut self, id: u64, now: Now) -> CommandResult {
        let Some(job) = self.active.get_mut(&id) else { return CommandResult::Unknown };
        if job.record.is_cancelled || job.phase == Phase::Ending || job.phase == Phase::Creating {
            return CommandResult::Already;
        }
        job.record.is_cancelled = true;
        let (done, stored) = oneshot::channel();
        match job.phase {
            Phase::Waiting | Phase::Backoff(_) | Phase::Paused => {
                if self.begin_cleanup(id, now) {
                    self.store(id, AfterCommit::Cancel(Some(done)));
                    self.store(id, AfterCommit::Submit);
                } else {
                    self.end(id, TransferState::Cancelled, Vec::new(), now);
                    // Acknowledge only after the final state is stored; otherwise the job would run after a crash.
                    self.store(id, AfterCommit::Cancel(Some(done)));
                }
            }
            Phase::Storing | Phase::Submitted | Phase::Creating | Phase::Ending => {
                self.store(id, AfterCommit::Cancel(Some(done)));
            }
        }
        CommandResult::Accepted(stored)
    }

    /// Starts a cleanup attempt for a cancelled job that no dataplane has, so that the receiver deletes its partial
    /// files. Returns false if there are no such files or the receiver cannot be notified. Any files that remain expire
    /// by age.
    pub(super) fn begin_cleanup(&mut self, id: u64, now: Now) -> bool {
        let Some(instance) = self.dataplane.as_ref().map(|home| home.instance) else { return false };
        let Some(job) = self.active.get(&id).filter(|job| job.record.attempt > 0) else { return false };
        let request = Arc::clone(&job.record.request);
        let needs_cleanup = match request.direction {
            Direction::Send => self.would_start(&request.peer, now),
            // The partial files are local, and a stream has none.
            Direction::Fetch => !request.is_stream(),
        };
        if !needs_cleanup || self.peer_change(id).is_some() {
            return false;
        }
        if let Some(job) = self.active.get_mut(&id) {
            job.begin_cleanup(instance);
        }
        self.command_forget(id);
        true
    }

    /// Pauses a job until it is resumed.
    pub(crate) fn pause(&mut self, id: u64) -> CommandResult {
        let Some(job) = self.active.get_mut(&id) else { return CommandResult::Unknown };
        if job.record.is_cancelled || job.phase == Phase::Ending {
            return CommandResult::Late;
        }
        if job.record.request.is_stream() {
            return CommandResult::Stream;
        }
        if job.record.is_paused {
            return CommandResult::Already;
        }
        job.record.is_paused = true;
        if matches!(job.phase, Phase::Waiting | Phase::Backoff(_)) {
            job.enter_paused();
        }
        let (done, stored) = oneshot::channel();
        self.store(id, AfterCommit::Pause(Some(done)));
        CommandResult::Accepted(stored)
    }

    /// Resumes a paused job, or cuts short its backoff.
    pub(crate) fn resume(&mut self, id: u64) -> CommandResult {
        let Some(job) = self.active.get_mut(&id) else { return CommandResult::Unknown };
        if job.record.is_cancelled || job.phase == Phase::Ending {
            return CommandResult::Late;
        }
        if !job.record.is_paused {
            if let Phase::Backoff(_) = job.phase {
                // The cause may have been fixed, so retry at the next tick.
                job.phase = Phase::Waiting;
            }
            return CommandResult::Already;
        }
        job.record.is_paused = false;
        if job.phase == Phase::Paused {
            job.leave_paused();
        }
        let (done, stored) = oneshot::channel();
        self.store(id, AfterCommit::Resume(Some(done)));
        CommandResult::Accepted(stored)
    }

    /// Tells the dataplane to stop the attempt if the job is paused, or its peer was removed or replaced. A stream may
    /// not be resumable, so after a removal it continues for as long as its dataplane waits for lanes.
    pub(super) fn halt(&mut self, id: u64) {
        let is_replaced = self.peer_change(id).is_some();
        let Some(job) = self.active.get_mut(&id) else { return };
        let JobRecord { request, is_paused, is_cancelled, .. } = &job.record;
        let may_continue =
            *is_cancelled || !is_replaced && (request.is_stream() || self.breakers.has_peer(&request.peer));
        if job.phase == Phase::Submitted && (*is_paused || !may_continue) {
            job.is_halted = true;
            self.command_pause(id);
        }
    }

    /// Handles an attempt that stopped on request. Unless an operator paused the job, it waits for its next attempt.
    pub(super) fn handle_halted(&mut self, id: u64) {
        let Some(job) = self.active.get_mut(&id) else { return };
        job.enter_paused();
        if job.record.is_paused {
            tracing::info!(component = "jobs", job = id, "transfer paused");
        } else {
            job.leave_paused();
        }
        self.store(id, AfterCommit::Forget);
    }
}

impl ActiveJob {
    pub(super) fn enter_paused(&mut self) {
        self.phase = Phase::Paused;
        self.record.state = TransferState::Paused;
        self.record.causes.clear();
        self.record.lanes = 0;
        self.refused_by = None;
        self.reset_blocked();
        // A pause is not a failure, so restart the retry count.
        self.exempt_attempts = self.record.attempt;
    }

    fn leave_paused(&mut self) {
        self.record.causes.clear();
        let is_new = self.record.attempt == 0;
        self.record.state = if is_new { TransferState::Queued } else { TransferState::Interrupted };
        self.phase = Phase::Waiting;
    }
}

/// The phase of a job that a previous control stored. A job with a pending pause may still be running in a dataplane.
pub(super) fn phase_after_restart(record: &mut JobRecord) -> Phase {
    let is_between = record.attempt == 0 || record.state == TransferState::Interrupted;
    match record.state {
        TransferState::Paused => Phase::Paused,
        _ if record.is_paused && record.attempt == 0 => {
            record.state = TransferState::Paused;
            Phase::Paused
        }
        // Cancelled jobs are reconciled when a dataplane attaches.
        _ if is_between && !record.is_paused && !record.is_cancelled => Phase::Waiting,
        _ => Phase::Submitted,
    }
}
