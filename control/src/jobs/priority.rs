//! A job's bandwidth share: a weight from its priority, and its own rate limit, which may follow a weekly schedule.
//! Each change is sent to the dataplane.
use std::sync::Arc;

use dwcp_abi::wire::{JobShare, TreeOptions, WatchJob};
use dwcp_api::{Priority, TransferChange};
use dwcp_job_adapter::share::{divided, share_at};
use tokio::sync::oneshot;

use super::active_job::{ActiveJob, Phase};
use super::persist::AfterCommit;
use super::{CommandResult, Jobs};

impl Jobs {
    /// Changes a job's priority or limit. The caller has validated both.
    pub(crate) fn change(&mut self, id: u64, change: TransferChange) -> CommandResult {
        let Some(job) = self.active.get_mut(&id) else { return CommandResult::Unknown };
        if job.record.is_cancelled || job.phase == Phase::Ending {
            return CommandResult::Late;
        }
        let options = &mut Arc::make_mut(&mut job.record.request).options;
        let TransferChange { priority, bandwidth_limit } = change;
        options.priority = priority.unwrap_or(options.priority);
        if let Some(limit) = bandwidth_limit {
            options.bandwidth_limit = limit;
        }
        if priority.is_some() && job.refused_by.is_some() && matches!(job.phase, Phase::Backoff(_)) {
            // Its new priority may entitle it to a slot.
            job.phase = Phase::Waiting;
        }
        let (done, stored) = oneshot::channel();
        self.store(id, AfterCommit::Change(Some(done)));
        CommandResult::Accepted(stored)
    }

    /// Sends the share for a new attempt, which starts with the default share.
    pub(super) fn begin_share(&mut self, id: u64) {
        if let Some(job) = self.active.get_mut(&id) {
            (job.sent_share, job.lease) = (JobShare::default(), None);
        }
        self.send_share(id);
        self.siblings(id).into_iter().for_each(|sibling| self.send_share(sibling));
    }

    /// The share that a job's own options give it. The running batches of a watch divide its limit.
    pub(super) fn own_share(&self, id: u64, unix_seconds: u64) -> JobShare {
        let Some(job) = self.active.get(&id) else { return JobShare::default() };
        divided(share_at(&job.record.request.options, unix_seconds), 1 + self.siblings(id).len())
    }

    /// The other running batches of a job's watch, if that has a limit.
    fn siblings(&self, id: u64) -> Vec<u64> {
        let watch_of = |job: &ActiveJob| {
            let options =
                Some(&job.record.request.options).filter(|options| !options.bandwidth_limit.is_empty())?;
            Some(WatchJob::split(TreeOptions::SYNC, &options.sync.0).ok()?.0?.key)
        };
        let Some(watch) = self.active.get(&id).and_then(watch_of) else { return Vec::new() };
        let running =
            self.active.iter().filter(|(other, job)| **other != id && job.phase == Phase::Submitted);
        running.filter(|(_, job)| watch_of(job) == Some(watch)).map(|(other, _)| *other).collect()
    }

    /// Sends the job's current share to the dataplane if it has changed.
    pub(super) fn send_share(&mut self, id: u64) {
        if self.dataplane.is_none() {
            return;
        }
        let share = self.own_share(id, self.unix_seconds);
        let Some(job) = self.active.get_mut(&id).filter(|job| job.phase == Phase::Submitted) else { return };
        if std::mem::replace(&mut job.sent_share, share) != share {
            job.lease = None;
            self.command_share(id, share);
        }
    }

    /// Re-evaluates the limits, which may depend on the time of day.
    pub(super) fn send_limits(&mut self) {
        let has_limit = |job: &ActiveJob| !job.record.request.options.bandwidth_limit.is_empty();
        let limited: Vec<u64> =
            self.active.iter().filter(|(_, job)| has_limit(job)).map(|(id, _)| *id).collect();
        for id in limited {
            self.send_share(id);
        }
    }
}

/// The scheduler's class for a priority.
pub(crate) fn priority_class(priority: Priority) -> dwcp_scheduler::Priority {
    match priority {
        Priority::High => dwcp_scheduler::Priority::High,
        Priority::Normal => dwcp_scheduler::Priority::Normal,
        Priority::Low => dwcp_scheduler::Priority::Low,
    }
}
