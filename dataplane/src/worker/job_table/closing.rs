//! Delays the result of a job until its files are closed, so that its user can unmount or remove a volume immediately.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::Outcome;
use dwcp_engine::{Input, JobKey, JobSummary};
use dwcp_outcome::Cause;

use super::{AttemptEnd, AttemptId, JobTable};
use crate::shared::Inbox;
use crate::worker::context::Context;

/// A result that waits for its job's files.
pub(super) struct Closing {
    result: JobResult,
    deadline: Instant,
}

pub(super) enum JobResult {
    /// The receiver's result, which the engine sends to the peer.
    Received(Result<JobSummary, Cause>),
    /// The result of a local job, for control.
    Ended { attempt: u32, end: AttemptEnd },
}

impl JobTable {
    /// Ends a local job.
    pub(in crate::worker) fn finish(&mut self, cx: &mut Context, id: AttemptId, end: AttemptEnd) {
        self.report_when_closed(cx, id.job, JobResult::Ended { attempt: id.attempt, end });
    }

    pub(super) fn report_when_closed(&mut self, cx: &mut Context, job: JobKey, result: JobResult) {
        let node = Arc::clone(&cx.node);
        let worker = cx.worker;
        let notify = move || node.post(worker, Inbox::FilesClosed(job));
        // A temporary node exits before its command returns.
        if cx.node.config().temporary.is_some() || !cx.node.holds.on_release(job, notify) {
            return self.report(cx, job, result);
        }
        cx.node.close_files();
        let may_store_baselines = matches!(&result, JobResult::Ended { end, .. } if matches!(end.outcome, Outcome::Done | Outcome::Partial));
        let deadline = cx.now + if may_store_baselines { STORING_MAX } else { CLOSING_MAX };
        self.closing.insert(job, Closing { result, deadline });
    }

    /// Reports the job's result, if one is waiting.
    pub(in crate::worker) fn on_files_closed(&mut self, cx: &mut Context, job: JobKey) {
        if let Some(closing) = self.closing.remove(&job) {
            self.report(cx, job, closing.result);
        }
    }

    /// Reports the results that have waited too long, because stalled storage must not keep a job from ending.
    pub(super) fn expire_closing(&mut self, cx: &mut Context) {
        let overdue: Vec<_> = self.closing.extract_if(|_, closing| closing.deadline <= cx.now).collect();
        for (job, closing) in overdue {
            tracing::info!(job = job.id, "a job ends before its storage has closed its files");
            self.report(cx, job, closing.result);
        }
    }

    /// Drops the receiver's result of an attempt that was aborted meanwhile, so that it cannot end the next attempt.
    pub(super) fn forget_received(&mut self, job: JobKey) {
        if matches!(self.closing.get(&job), Some(Closing { result: JobResult::Received(_), .. })) {
            self.closing.remove(&job);
        }
    }

    fn report(&mut self, cx: &mut Context, job: JobKey, result: JobResult) {
        match result {
            JobResult::Received(result) => cx.input(Input::Finished { job, result }),
            JobResult::Ended { attempt, end } => self.report_end(cx, AttemptId { job, attempt }, end),
        }
    }
}

/// Storage counts as stalled after about this time.
const CLOSING_MAX: Duration = Duration::from_secs(3);
/// A sender may still be copying gigabytes into its store of baselines.
const STORING_MAX: Duration = Duration::from_secs(120);
