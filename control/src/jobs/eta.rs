//! The job table's interface to the predictor: it reports progress and completions, and holds each job's latest ETA.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{Counts, TransferEta, TransferState};

use super::active_job::Phase;
use super::{JobRequest, Jobs, WireBytes};
use crate::util::Now;

/// A job that is moving data or finishing.
#[derive(Debug, Clone)]
pub(crate) struct RunningJob {
    pub(crate) id: u64,
    pub(crate) attempt: u32,
    pub(crate) request: Arc<JobRequest>,
    pub(crate) counts: Counts,
    pub(crate) size: WireBytes,
    pub(crate) is_finishing: bool,
    /// Whether the dataplane applies a rate limit to this job.
    pub(crate) is_capped: bool,
}

/// A job that has succeeded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Completion {
    pub(crate) id: u64,
    pub(crate) attempt: u32,
    pub(crate) uptime: Duration,
}

/// An ETA and the time at which it was made.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct DatedEta {
    eta: TransferEta,
    unix_ms: u64,
}

impl Jobs {
    /// The jobs that are moving data or finishing.
    pub(crate) fn running(&self) -> Vec<RunningJob> {
        let submitted = self.active.values().filter(|job| job.phase == Phase::Submitted);
        submitted
            .filter(|job| matches!(job.record.state, TransferState::Running | TransferState::Finishing))
            .map(|job| RunningJob {
                id: job.record.id,
                attempt: job.record.attempt,
                request: Arc::clone(&job.record.request),
                counts: job.record.counts,
                size: job.wire_bytes(),
                is_finishing: job.record.state == TransferState::Finishing,
                is_capped: job.sent_share.bytes_per_s > 0
                    || job.lease.is_some_and(super::lease::Lease::is_capped),
            })
            .collect()
    }

    /// The jobs that have succeeded since the last call.
    pub(crate) fn take_completions(&mut self) -> Vec<Completion> {
        std::mem::take(&mut self.completions)
    }

    /// Replaces the ETAs of all jobs.
    pub(crate) fn set_etas(&mut self, etas: &BTreeMap<u64, TransferEta>, now: Now) {
        for (id, job) in &mut self.active {
            job.eta = etas.get(id).map(|&eta| DatedEta { eta, unix_ms: now.unix_ms });
            let is_running = job.record.state == TransferState::Running;
            job.ticks_running = if is_running { job.ticks_running.saturating_add(1) } else { 0 };
        }
    }

    pub(super) fn note_completion(&mut self, id: u64, now: Now) {
        if self.completions.len() < COMPLETIONS_MAX
            && let Some(job) = self.active.get(&id)
        {
            self.completions.push(Completion { id, attempt: job.record.attempt, uptime: now.uptime });
        }
    }
}

impl DatedEta {
    /// The ETA as it was made.
    pub(super) fn original(self) -> TransferEta {
        self.eta
    }

    /// The ETA as seen from `now_ms`, in tenths of a second.
    pub(super) fn at(self, now_ms: u64) -> TransferEta {
        let age_s = now_ms.saturating_sub(self.unix_ms).min(AGE_MS_MAX) as f64 / 1000.0;
        let tenths = |seconds: f64| (seconds - age_s).max(0.0) * 10.0;
        TransferEta {
            seconds: tenths(self.eta.seconds).round() / 10.0,
            low_seconds: tenths(self.eta.low_seconds).floor() / 10.0,
            high_seconds: tenths(self.eta.high_seconds).ceil() / 10.0,
            ..self.eta
        }
    }
}

const COMPLETIONS_MAX: usize = 1000;
/// ETAs are renewed every second, so a greater age means that the wall clock was stepped.
const AGE_MS_MAX: u64 = 2000;
