//! Relays the frames by which the schedulers of two nodes agree on a job. Control makes the decisions, and repeats them.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{FrameKind, RateGrant, Urgency};

use super::Engine;
use crate::io::{AttemptId, JobKey};

impl Engine {
    pub(super) fn send_urgency(&mut self, job: JobKey, urgency: Urgency) {
        self.send_if_running(job, FrameKind::Urgency, &urgency);
    }

    pub(super) fn send_grant(&mut self, job: JobKey, grant: RateGrant) {
        self.send_if_running(job, FrameKind::RateGrant, &grant);
    }

    fn send_if_running<'a>(&mut self, job: JobKey, kind: FrameKind, payload: &impl Encoded<'a>) {
        if let Some(attempt) = self.send.attempt_of(job).or_else(|| self.receive.attempt_of(job)) {
            self.cx.send_frame(AttemptId { job, attempt }, kind, payload);
        }
    }
}
