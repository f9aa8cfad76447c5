//! Jobs whose source or destination, on either node, is no longer the directory that was pinned for them. Such a job
//! retries until the original directory is back.
use std::time::Duration;

use dwcp_outcome::Cause;

use super::Jobs;
use super::persist::AfterCommit;
use super::retry::Backoff;
use crate::util::Now;

impl Jobs {
    /// Handles an attempt that stopped because its root changed. This counts against neither the job nor its peer. The
    /// job times out like one that waits for its peer.
    pub(super) fn wait_for_root(&mut self, id: u64, reason: &Cause, now: Now) {
        if self.stop_unless_retryable(id, reason, Backoff::Policy, now) {
            return;
        }
        let Some(job) = self.active.get_mut(&id) else { return };
        job.exempt_attempts = job.record.attempt;
        let waited = now.uptime.saturating_sub(*job.held_since.get_or_insert(now.uptime));
        if waited.is_zero() {
            tracing::warn!(
                component = "jobs",
                job = id,
                %reason,
                "transfer is waiting for its original file system"
            );
        }
        job.is_root_changed = true;
        job.pause_until(now.uptime.saturating_add(waited.clamp(PAUSE_MIN, PAUSE_MAX)), reason);
        self.store(id, AfterCommit::Forget);
    }
}

const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
