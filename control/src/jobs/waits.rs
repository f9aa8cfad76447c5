//! Identifies the jobs that wait although this node and its lanes work. A rollout does not count them as stalled.
use std::collections::BTreeSet;

use super::Jobs;
use super::active_job::{ActiveJob, Phase};
use crate::util::Now;

impl Jobs {
    /// The jobs that wait for a slot, a draining peer, disk space, a changed export, a removed peer or an upgrade.
    pub(crate) fn postponed(&self, now: Now) -> BTreeSet<u64> {
        let queue = self.queue(now);
        let is_postponed = |job: &&ActiveJob| {
            let is_refused = job.refused_by.is_some();
            let is_outranked = job.phase == Phase::Waiting && queue.outranks(&job.record);
            let has_peer = self.breakers.has_peer(&job.record.request.peer);
            let is_outdated = self.outdated_peers.cause(&job.record.request.peer).is_some();
            is_refused || is_outranked || is_outdated || !has_peer || job.awaits_storage()
        };
        self.active.values().filter(is_postponed).map(|job| job.record.id).collect()
    }
}

impl ActiveJob {
    /// Whether the last attempt found a full disk or a changed export. Both marks stay during the next attempt, so its
    /// progress ends the wait.
    pub(super) fn awaits_storage(&self) -> bool {
        let was_blocked = self.is_root_changed || !self.no_space_backoff.is_zero();
        let is_advancing = self.phase == Phase::Submitted && self.made_progress();
        was_blocked && !is_advancing
    }
}
