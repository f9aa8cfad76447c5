//! Relays the frames by which the schedulers of two nodes agree on a job. Control makes the decisions, and repeats them.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::hello::FEATURE_SCHEDULE;
use dwcp_abi::wire::{Consent, FrameKind, RateGrant, Urgency};

use super::Engine;
use crate::io::{AttemptId, JobKey, Output};

impl Engine {
    pub(super) fn send_urgency(&mut self, job: JobKey, urgency: Urgency) {
        if self.has_scheduler(job) {
            self.send_if_running(job, FrameKind::Urgency, &urgency);
        } else {
            // An older peer neither limits the job nor objects to a promise.
            let grant = RateGrant { bytes_per_s: 0, consent: Consent::Given };
            self.cx.outputs.push(Output::OnGrant { job, grant });
        }
    }

    pub(super) fn send_grant(&mut self, job: JobKey, grant: RateGrant) {
        if self.has_scheduler(job) {
            self.send_if_running(job, FrameKind::RateGrant, &grant);
        }
    }

    fn has_scheduler(&self, job: JobKey) -> bool {
        self.cx.peers.get(job.peer).is_some_and(|peer| peer.features & FEATURE_SCHEDULE != 0)
    }

    fn send_if_running<'a>(&mut self, job: JobKey, kind: FrameKind, payload: &impl Encoded<'a>) {
        if let Some(attempt) = self.send.attempt_of(job).or_else(|| self.receive.attempt_of(job)) {
            self.cx.send_frame(AttemptId { job, attempt }, kind, payload);
        }
    }
}
