//! Jobs whose receiver is out of disk space. A job frees space itself if [it may](dwcp_job_adapter::Passes). Otherwise the partial
//! files stay, and it retries with exponential backoff. Part of the jobs' state machine.
use std::time::Duration;

use dwcp_api::{Direction, TransferState};
use dwcp_job_adapter::PassEnd;
use dwcp_job_adapter::progress::after_freeing;
use dwcp_outcome::Cause;

use super::Jobs;
use super::active_job::{ActiveJob, Phase};
use super::persist::AfterCommit;
use super::retry::Backoff;
use crate::util::Now;

impl Jobs {
    /// Handles an attempt that has ended as planned, so that the job's next pass can start.
    pub(super) fn start_next_pass(&mut self, id: u64, end: PassEnd, reason: &Cause, now: Now) {
        if end == PassEnd::Freeing
            && let Some(job) = self.active.get_mut(&id)
        {
            job.record.counts = after_freeing(&job.record.counts, &job.before);
        }
        if self.stop_unless_retryable(id, reason, Backoff::None, now) {
            return;
        }
        let Some(job) = self.active.get_mut(&id) else { return };
        tracing::info!(component = "jobs", job = id, %reason, "transfer continues with its next pass");
        job.exempt_attempts = job.record.attempt;
        job.record.state = TransferState::Queued;
        job.record.causes.clear();
        job.phase = Phase::Backoff(now.uptime);
        self.store(id, AfterCommit::Forget);
    }

    /// Handles an attempt that found the receiver's disk full. This is not a failure: the job waits until space is
    /// freed or it is cancelled, and times out like a job that waits for its peer.
    pub(super) fn wait_for_space(&mut self, id: u64, reason: &Cause, now: Now) {
        if self.stop_unless_retryable(id, reason, Backoff::Policy, now) {
            return;
        }
        let Some(job) = self.active.get_mut(&id) else { return };
        job.exempt_if_progressed();
        job.exempt_attempts = job.record.attempt;
        job.held_since.get_or_insert(now.uptime);
        job.lengthen_no_space_backoff(now);
        let receiver = match job.record.request.direction {
            Direction::Send => job.record.request.peer.as_str(),
            Direction::Fetch => "this node",
        };
        let text = format!(
            "waiting for disk space on {receiver}; the partial files use space there until the transfer is \
             cancelled: "
        );
        if job.no_space_backoff == PAUSE_FIRST {
            tracing::warn!(component = "jobs", job = id, %reason, "transfer is waiting for disk space");
        } else {
            // Only the first retry is logged as a warning.
            tracing::debug!(component = "jobs", job = id, %reason, "transfer is still waiting for disk space");
        }
        job.pause_until(now.uptime.saturating_add(job.no_space_backoff), &reason.clone().prefixed(&text));
        self.store(id, AfterCommit::Forget);
    }
}

impl ActiveJob {
    /// Lengthens the backoff. An attempt may scan millions of files before it finds the disk still full, so the backoff
    /// is at least four times as long as the attempt, up to `PAUSE_LONGEST`.
    fn lengthen_no_space_backoff(&mut self, now: Now) {
        let took = now.uptime.saturating_sub(self.started_at);
        self.no_space_backoff = if self.no_space_backoff.is_zero() {
            PAUSE_FIRST
        } else {
            (self.no_space_backoff * 2).min(PAUSE_MAX).max((took * 4).min(PAUSE_LONGEST))
        };
    }
}

const PAUSE_FIRST: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The backoff limit after long attempts. It leaves a few retries before the job times out after a day.
const PAUSE_LONGEST: Duration = Duration::from_secs(6 * 3600);
