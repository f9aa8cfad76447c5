//! Cancellation of jobs by the operator.
//!
//! A receiver removes the partial files of previous attempts only if it knows the job when the abort arrives. A later
//! attempt is therefore opened first, without sending data, and then aborted. If there is no lane to a receiver that
//! had accepted the job, it may or may not still know the job. The attempt is then interrupted, and control starts
//! another one that is cancelled in this way.
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::{Code, FrameKind, JobAbort};

use super::{Engine, receiver};
use crate::io::{JobKey, Output, PeerId};

impl Engine {
    pub(super) fn cancel(&mut self, job: JobKey) {
        if let Some(send) = self.sends.get_mut(&job).filter(|send| send.attempt > 1 && !send.accepted) {
            send.is_cancelled = true;
            return;
        }
        let is_cut_off = self.peers.get(&job.peer).is_none_or(|peer| peer.lanes_everywhere() == 0);
        if let Some(send) = self.sends.get(&job).filter(|send| send.accepted && is_cut_off) {
            let (attempt, text) = (send.attempt, CANCELLED.as_bytes());
            // Store the abort for a receiver that reconnects and asks about the job.
            self.send_final((job, attempt), FrameKind::JobAbort, &JobAbort { code: Code::Cancelled, text });
            return self.end_send(job, Outcome::Interrupted, String::from(CANCELLED));
        }
        let fetch = self.receives.get_mut(&job).filter(|fetch| fetch.attempt > 1);
        if let Some(fetch) = fetch.filter(|fetch| fetch.stage == receiver::Stage::Requesting) {
            // A fetch's partial files are local, so removing them does not need the peer.
            fetch.stage = receiver::Stage::Opening;
            let (attempt, options) = (fetch.attempt, fetch.options);
            let (offered, baselines) = (None, false);
            self.outputs.push_back(Output::OpenReceiver { job, attempt, offered, options, baselines });
        }
        self.stop(job, Code::Cancelled, CANCELLED);
    }

    /// Ends a cancelled job that the peer has not answered in time, even if the peer is otherwise active.
    pub(super) fn give_up_unanswered(&mut self, job: JobKey) {
        let (now, timeout) = (self.now, self.config.timeout);
        let Some(send) = self.sends.get(&job) else { return };
        if send.is_cancelled && now.saturating_sub(send.last_seen) > timeout {
            self.stop(job, Code::Cancelled, CANCELLED);
        }
    }

    /// Ends the cancelled jobs of an unreachable peer. Their partial files at the peer expire by age.
    pub(super) fn give_up_cancelled(&mut self, peer: PeerId) {
        let sends = self.sends.iter().filter(|(job, send)| job.peer == peer && send.is_cancelled);
        let cancelled: Vec<JobKey> = sends.map(|(&job, _)| job).collect();
        for job in cancelled {
            self.stop(job, Code::Cancelled, CANCELLED);
        }
    }
}

const CANCELLED: &str = "cancelled by the operator";
