//! Tells which jobs are blocked, and why a job has failed.

use dwcp_api::Direction;
use dwcp_outcome::{Cause, CauseKind};

use super::active_job::{ActiveJob, Phase};
use super::slots::FullSide;
use super::{JobRecord, Jobs};
use crate::util::Now;
use crate::work::{Tally, Trouble, Work};

impl Jobs {
    /// The failed jobs and the missed deadlines.
    pub(crate) fn failed(&self) -> &Tally {
        &self.failed
    }

    /// Adds the jobs that wait for anything but their turn, unless an operator has paused them.
    pub(crate) fn add_blocked(&self, blocked: &mut Tally) {
        for job in self.active.values().filter(|job| !job.record.is_paused || job.phase == Phase::Paused) {
            if let Some(cause) = self.obstacle(job) {
                blocked.add(job.record.trouble(&cause));
            }
        }
    }

    /// Counts the deadlines that have just passed. Their jobs may run for hours more.
    pub(super) fn count_overdue(&mut self, now: Now) {
        for job in self.active.values_mut().filter(|job| job.phase != Phase::Ending) {
            let is_overdue = job.record.request.deadline.is_some_and(|deadline| deadline.at_ms < now.unix_ms);
            if is_overdue && !std::mem::replace(&mut job.is_overdue, true) {
                let cause = Cause::new(CauseKind::DeadlineMissed, "it has missed its deadline");
                self.failed.add(job.record.trouble(&cause).at(now.unix_ms));
            }
        }
    }

    /// A blocked job keeps making attempts. The kind of the result must not change with them, or no alert would last.
    fn obstacle(&self, job: &ActiveJob) -> Option<Cause> {
        let last = job.record.causes.first();
        let last_error_as =
            |kind| Some(Cause::new(kind, last.map_or_else(|| "it is trying again".into(), Cause::to_string)));
        match job.phase {
            Phase::Creating => None,
            // An operator's own pause has no cause.
            Phase::Paused => last.cloned(),
            Phase::Storing | Phase::Ending if job.write_error.is_some() => job.waits_for(),
            Phase::Ending => None,
            _ if self.dataplane.is_none() => {
                Some(Cause::new(CauseKind::NoDataplane, "the dataplane is not running"))
            }
            Phase::Waiting if self.is_draining() => {
                Some(Cause::new(CauseKind::Postponed, "this node is draining"))
            }
            _ if let Some(cause) = self.awaited_upgrade(job.record.id) => Some(cause),
            Phase::Waiting if job.held_by.is_some() => {
                job.waits_for().filter(|wait| wait.kind != CauseKind::Queued)
            }
            _ if job.awaits_storage() && job.is_root_changed => last_error_as(CauseKind::FileSystemChanged),
            _ if job.awaits_storage() => last_error_as(CauseKind::NoSpace),
            Phase::Waiting | Phase::Storing | Phase::Submitted | Phase::Backoff(_) => match job.refused_by {
                Some(FullSide::Worker) => None,
                Some(FullSide::Peer) if last.is_some_and(|refusal| refusal.kind == CauseKind::Queued) => None,
                Some(FullSide::Peer) => last_error_as(CauseKind::Postponed),
                // The last error stays in the record until an attempt has a lane. Attempts to reach a dead peer
                // alternate between connection errors and timeouts.
                None => match last?.kind.general() {
                    CauseKind::Timeout | CauseKind::Interrupted | CauseKind::Unknown => {
                        last_error_as(CauseKind::Unreachable)
                    }
                    _ => last.cloned(),
                },
            },
        }
    }
}

impl JobRecord {
    /// Why a failed or partial job has not delivered everything. Entries that were left out without an error, such as
    /// files that vanished, are no failure.
    pub(crate) fn failure(&self) -> Option<Cause> {
        if self.causes.is_empty() {
            return Some(Cause::new(CauseKind::Unknown, self.state.name()));
        }
        self.causes.iter().find(|cause| !cause.kind.is_omission() && !cause.kind.is_note()).cloned()
    }

    /// Whether a watch will try again, and report itself as blocked if that keeps failing.
    pub(super) fn is_retried_by_watch(&self, failure: &Cause) -> bool {
        matches!(failure.kind, CauseKind::Changed | CauseKind::DestinationChanged | CauseKind::SourceChanged)
            && self.key.as_ref().is_some_and(|key| key.starts_with(super::WATCH_KEY_PREFIX))
    }

    pub(super) fn trouble(&self, cause: &Cause) -> Trouble {
        let direction = if self.request.direction == Direction::Send { "to" } else { "from" };
        Work::Transfer
            .trouble(cause.kind, format!("transfer {} {direction} {}: {cause}", self.id, self.request.peer))
    }
}
