//! Records an hour of jobs and capacities, so that they can be replayed under each policy.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_scheduler::{History, PastJob, Queue};

use crate::jobs::Outgoing;

/// The current hour. Hours do not overlap, so their scores are independent.
#[derive(Default)]
pub(super) struct Recorder {
    start: Duration,
    uplink: Vec<f64>,
    /// The index into `paths` of each peer.
    peers: BTreeMap<String, usize>,
    paths: Vec<Vec<f64>>,
    jobs: BTreeMap<u64, Recorded>,
}

struct Recorded {
    job: PastJob,
    /// The share of the job that was done when it was first seen in this hour.
    done_before: f64,
}

impl Recorder {
    /// `queue` has one job for each of `jobs`, and `peers` names its paths.
    pub(super) fn record(&mut self, now: Duration, jobs: &[&Outgoing], queue: &Queue, peers: &[String]) {
        let now_s = now.saturating_sub(self.start).as_secs_f64();
        let step = ((now_s / STEP_S) as usize).min(STEPS - 1);
        let extend = |series: &mut Vec<f64>, rate: f64| {
            if rate.is_finite() {
                series.resize(series.len().max(step + 1), rate);
            }
        };
        if !jobs.is_empty() {
            extend(&mut self.uplink, queue.uplink.rate);
        }
        for (outgoing, job) in jobs.iter().zip(&queue.jobs) {
            if self.jobs.len() == JOBS_MAX && !self.jobs.contains_key(&outgoing.id) {
                continue;
            }
            let next = self.peers.len();
            let path = *self.peers.entry(peers[job.path].clone()).or_insert(next);
            self.paths.resize_with(self.peers.len(), Vec::new);
            extend(&mut self.paths[path], queue.paths[job.path].link.rate);
            let recorded = self.jobs.entry(outgoing.id).or_insert_with(|| Recorded {
                job: PastJob {
                    start_s: now_s,
                    path,
                    priority: job.priority,
                    bytes: 0.0,
                    rate_max: job.rate_max,
                    deadline_s: job.deadline.map(|deadline| now_s + deadline.due_in_s),
                    is_promised: false,
                },
                done_before: (job.bytes_total - job.bytes_left) / job.bytes_total.max(1.0),
            });
            recorded.job.bytes = job.bytes_total * (1.0 - recorded.done_before);
            (recorded.job.priority, recorded.job.is_promised) = (job.priority, outgoing.is_promised);
        }
    }

    /// Once the hour is over, begins the next one and returns the finished hour's history. Returns `None` if no
    /// capacity was known during that hour.
    pub(super) fn poll(&mut self, now: Duration) -> Option<History> {
        if now.saturating_sub(self.start).as_secs_f64() < STEPS as f64 * STEP_S {
            return None;
        }
        let Self { mut uplink, paths, jobs, .. } =
            std::mem::replace(self, Self { start: now, ..Self::default() });
        uplink.resize(STEPS, *uplink.last()?);
        let jobs = jobs.into_values().map(|recorded| recorded.job).filter(|job| !paths[job.path].is_empty());
        Some(History { step_s: STEP_S, uplink, jobs: jobs.collect(), paths })
    }
}

const STEP_S: f64 = 10.0;
const STEPS: usize = 360;
const JOBS_MAX: usize = 500;
