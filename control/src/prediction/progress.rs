//! Turns the counters of running transfers into rates.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{Counts, IncomingDirection, IncomingTransfer};
use dwcp_inference::predictor::RecentRate;

use super::link::ForecastLink;
use super::sampling::{Load, Traffic};
use crate::jobs::RunningJob;

/// The running jobs as of the last tick.
#[derive(Default)]
pub(super) struct Progress {
    jobs: BTreeMap<u64, JobProgress>,
    uptime: Duration,
}

pub(super) struct JobProgress {
    pub(super) job: RunningJob,
    pub(super) link: ForecastLink,
    /// Bytes per second on the wire. It restarts with each attempt and each change of the job's options.
    pub(super) rate: RecentRate,
    /// The same before compression.
    pub(super) plain_rate: RecentRate,
}

/// A transfer that a peer has started.
#[derive(Debug, Clone)]
pub(crate) struct IncomingFlow {
    pub(super) link: ForecastLink,
    /// Bytes per second on the wire.
    pub(super) bytes_per_s: f64,
}

impl Progress {
    /// Replaces the jobs, and returns the traffic of those that also ran at the previous tick.
    pub(super) fn update(&mut self, jobs: Vec<RunningJob>, uptime: Duration) -> Vec<Traffic> {
        let elapsed_s = uptime.saturating_sub(std::mem::replace(&mut self.uptime, uptime)).as_secs_f64();
        let mut previous = std::mem::take(&mut self.jobs);
        let mut traffic = Vec::new();
        for job in jobs {
            let link = ForecastLink::of_job(job.request.direction, &job.request.peer);
            let mut before = previous.remove(&job.id).filter(|before| {
                before.job.attempt == job.attempt && Arc::ptr_eq(&before.job.request, &job.request)
            });
            let mut rate = before.as_mut().map(|before| std::mem::take(&mut before.rate)).unwrap_or_default();
            let mut plain_rate =
                before.as_mut().map(|before| std::mem::take(&mut before.plain_rate)).unwrap_or_default();
            if elapsed_s > 0.0
                && !job.is_finishing
                && let Some(before) = before
            {
                let per_second = |now: u64, before: u64| now.saturating_sub(before) as f64 / elapsed_s;
                let plain = per_second(job.counts.bytes_moved, before.job.counts.bytes_moved);
                let wire = per_second(job.counts.bytes_wire, before.job.counts.bytes_wire);
                rate.push(wire);
                plain_rate.push(plain);
                // On a slow path a job completes no chunk in some seconds, so its means decide.
                let is_greedy = rate.samples() > STARTUP_SAMPLES
                    && !job.request.is_stream()
                    && plain_rate.mean() > 0.0
                    && rate.mean() >= GREEDY_WIRE_RATIO_MIN * plain_rate.mean();
                let load = match job.is_capped {
                    false if is_greedy => Load::Full,
                    true if job.request.options.bandwidth_limit.is_empty() => Load::SiteCapped,
                    false | true => Load::Partial,
                };
                traffic.push(Traffic { link: link.clone(), wire, bytes_left: bytes_left(&job), load });
            }
            self.jobs.insert(job.id, JobProgress { job, link, rate, plain_rate });
        }
        traffic
    }

    /// The paths of the jobs that are in slow start.
    pub(super) fn starting(&self) -> Vec<ForecastLink> {
        let is_starting = |it: &&JobProgress| it.rate.samples() <= STARTUP_SAMPLES && !it.job.is_finishing;
        self.jobs().filter(is_starting).map(|it| it.link.clone()).collect()
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = &JobProgress> {
        self.jobs.values()
    }
}

impl IncomingFlow {
    pub(crate) fn new(transfer: &IncomingTransfer) -> Self {
        let link = match transfer.direction {
            IncomingDirection::Receive => ForecastLink::FromPeer(transfer.peer.clone()),
            IncomingDirection::Serve => ForecastLink::ToPeer(transfer.peer.clone()),
        };
        Self { link, bytes_per_s: transfer.rate_bytes_per_s as f64 * wire_ratio(&transfer.counts) }
    }

    /// The peer may have set a rate limit, so the flow never counts as greedy (limited only by the network).
    pub(super) fn traffic(&self) -> Traffic {
        Traffic {
            link: self.link.clone(),
            wire: self.bytes_per_s,
            bytes_left: f64::INFINITY,
            load: Load::Partial,
        }
    }
}

/// The wire bytes that a job has left; infinite if its size is unknown.
pub(super) fn bytes_left(job: &RunningJob) -> f64 {
    if job.size.is_size_known { job.size.left } else { f64::INFINITY }
}

/// Bytes on the wire per byte of payload so far. Metadata counts only on the wire, hence the upper limit.
fn wire_ratio(counts: &Counts) -> f64 {
    if counts.bytes_moved == 0 {
        1.0
    } else {
        (counts.bytes_wire as f64 / counts.bytes_moved as f64).min(1.01)
    }
}

/// A job is taken to be in slow start for this many seconds.
pub(super) const STARTUP_SAMPLES: u32 = 2;
/// A job that compresses better than this is probably limited by a disk or a CPU.
pub(super) const GREEDY_WIRE_RATIO_MIN: f64 = 1.0 / 8.0;
