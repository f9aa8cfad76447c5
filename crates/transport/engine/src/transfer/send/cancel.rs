//! Cancellation of jobs by the operator.
//!
//! A receiver removes the partial files of previous attempts only if it knows the job when the abort arrives. To cancel
//! a retried job, the sender therefore opens the attempt without sending data, and then aborts it. If the receiver had
//! accepted the job but has no lane now, the sender cannot tell whether the receiver still knows the job. The attempt
//! is then interrupted, and control starts another one that is cancelled in this way.
use alloc::vec::Vec;

use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::ErrorCode;
use dwcp_outcome::Cause;

use super::SendSide;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, JobKey, PeerId};
use crate::transfer::context::Context;
use crate::transfer::outcome::CANCELLED;

impl SendSide {
    pub(crate) fn cancel(&mut self, cx: &mut Context, job: JobKey) {
        if let Some(send) = self.jobs.get_mut(&job).filter(|send| send.attempt > 1 && !send.accepted) {
            send.is_cancelled = true;
            return;
        }
        let is_cut_off = cx.peers.get(job.peer).is_none_or(|peer| peer.total_lanes() == 0);
        if let Some(send) = self.jobs.get(&job).filter(|send| send.accepted && is_cut_off) {
            // Store the abort for a receiver that reconnects and asks about the job.
            cx.send_abort(
                AttemptId { job, attempt: send.attempt },
                &Cause::new(ErrorCode::Cancelled, CANCELLED),
            );
            return self.end(
                cx,
                job,
                Outcome::Interrupted,
                alloc::vec![Cause::new(ErrorCode::Cancelled, CANCELLED)],
            );
        }
        self.abort(cx, job, Cause::new(ErrorCode::Cancelled, CANCELLED));
    }

    /// Ends a cancelled job that the peer has not answered in time, even if the peer is otherwise active.
    pub(super) fn abort_unanswered(&mut self, cx: &mut Context, job: JobKey) {
        let (now, timeout) = (cx.now, cx.config.timeout);
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        if send.is_cancelled && now.saturating_sub(send.last_seen) > timeout {
            self.abort(cx, job, Cause::new(ErrorCode::Cancelled, CANCELLED));
        }
    }

    /// Ends the cancelled jobs of an unreachable peer. Their partial files at the peer expire by age.
    pub(crate) fn abort_cancelled(&mut self, cx: &mut Context, peer: PeerId) {
        let sends = self.jobs.iter().filter(|(job, send)| job.peer == peer && send.is_cancelled);
        let cancelled: Vec<JobKey> = sends.map(|(&job, _)| job).collect();
        for job in cancelled {
            self.abort(cx, job, Cause::new(ErrorCode::Cancelled, CANCELLED));
        }
    }
}
