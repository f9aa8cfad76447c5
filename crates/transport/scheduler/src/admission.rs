//! Decides whether a new deadline can be promised without breaking an earlier promise.
//!
//! The check builds the schedule that reservations follow, so the scheduler can keep what it admits.

use super::queue::{Capacities, Job, LinkCapacity, Queue};
use super::reservation::{Schedule, due_s, promised_jobs};
use super::selection::ROUNDING;

/// The answer to a requested deadline.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quote {
    /// Whether the deadline can be met.
    pub feasibility: Feasibility,
    /// The earliest deadline that would be promised, in seconds from now. It is `None` if a link was never measured or
    /// its low forecast is zero.
    pub earliest_s: Option<f64>,
    /// The main limit on the job.
    pub bottleneck: Bottleneck,
}

/// Whether a deadline can be met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feasibility {
    /// The job fits at the low forecast.
    Promised,
    /// The job fits only at the median forecast.
    AtRisk,
    /// The job does not fit at the median forecast.
    Infeasible,
    /// The uplink or the job's path has no forecast.
    Unknown,
}

/// The main limit on a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// This node's uplink.
    Uplink,
    /// The path to the peer.
    Path,
    /// The job's own rate limit.
    RateLimit,
    /// The deadline would be promised if there were no earlier promises.
    EarlierPromises,
}

/// Checks whether `job`, which is not yet in `queue`, can finish within `due_in_s`. `job.deadline` is ignored.
pub fn check_deadline(queue: &Queue, job: &Job, due_in_s: f64) -> Quote {
    let feasibility = feasibility(queue, job, due_in_s);
    let (uplink, path) = (&queue.uplink, &queue.paths[job.path].link);
    let low = queue.reservable(LinkCapacity::low);
    let alone_s = Schedule::new(&[*job], &low).finish_s[0];
    // If a refused job would be in time on its own, no link is too slow: the earlier promises are the cause.
    let is_refused = matches!(feasibility, Feasibility::AtRisk | Feasibility::Infeasible);
    let bottleneck = if is_refused && alone_s <= due_in_s {
        Bottleneck::EarlierPromises
    } else if job.limit() < low.uplink.min(low.paths[job.path]) {
        Bottleneck::RateLimit
    } else if path.low() < uplink.low() {
        Bottleneck::Path
    } else {
        Bottleneck::Uplink
    };
    let earliest_s = match feasibility {
        Feasibility::Unknown => None,
        Feasibility::Promised => Calendar::new(queue, low).earliest_s(job, Some(due_in_s)),
        Feasibility::AtRisk | Feasibility::Infeasible => Calendar::new(queue, low).earliest_s(job, None),
    };
    Quote { feasibility, earliest_s, bottleneck }
}

/// The part of [`check_deadline`] that needs no search.
pub(super) fn feasibility(queue: &Queue, job: &Job, due_in_s: f64) -> Feasibility {
    let fits_at = |quantile| Calendar::new(queue, queue.reservable(quantile)).fits(job, due_in_s);
    if queue.uplink.forecast.is_none() || queue.paths[job.path].link.forecast.is_none() {
        Feasibility::Unknown
    } else if fits_at(LinkCapacity::low) {
        Feasibility::Promised
    } else if fits_at(LinkCapacity::median) {
        Feasibility::AtRisk
    } else {
        Feasibility::Infeasible
    }
}

/// The earlier promises in EDF order, at one quantile of the forecast.
struct Calendar {
    capacities: Capacities,
    jobs: Vec<Job>,
    /// The latest acceptable finish of each job. A job that is already scheduled late must not get any later.
    latest_s: Vec<f64>,
}

impl Calendar {
    fn new(queue: &Queue, capacities: Capacities) -> Self {
        let jobs: Vec<Job> = promised_jobs(queue).into_iter().map(|job| queue.jobs[job]).collect();
        let finish_s = Schedule::new(&jobs, &capacities).finish_s;
        let latest_s = jobs.iter().zip(finish_s).map(|(job, finish)| due_s(job).max(finish)).collect();
        Self { capacities, jobs, latest_s }
    }

    fn fits(&self, job: &Job, due_in_s: f64) -> bool {
        let position = self.jobs.partition_point(|earlier| due_s(earlier) <= due_in_s);
        self.finish_at_position(job, position).is_some_and(|finish| finish.is_finite() && finish <= due_in_s)
    }

    /// When `job` finishes if it is inserted at `position`, or `None` if that breaks an earlier promise.
    fn finish_at_position(&self, job: &Job, position: usize) -> Option<f64> {
        let mut jobs = self.jobs.clone();
        jobs.insert(position, *job);
        let mut finish_s = Schedule::new(&jobs, &self.capacities).finish_s;
        let finish = finish_s.remove(position);
        let is_kept = |(finish, latest): (&f64, &f64)| *finish <= latest * (1.0 + ROUNDING);
        finish_s.iter().zip(&self.latest_s).all(is_kept).then_some(finish)
    }

    /// Bisects between zero and a deadline that fits. The result always fits. If paths limit some jobs, fitting is not
    /// strictly monotonic in the deadline, and an earlier one may exist.
    fn earliest_s(&self, job: &Job, known_to_fit_s: Option<f64>) -> Option<f64> {
        // The search needs a deadline that fits. Behind all promises the job delays none of them, but EDF puts it there
        // only if its deadline is no earlier than the last of theirs.
        let behind_all = self.finish_at_position(job, self.jobs.len()).filter(|finish| finish.is_finite());
        let behind_all = behind_all.map(|finish| finish.max(self.jobs.last().map_or(0.0, due_s)));
        let mut fitting = known_to_fit_s.into_iter().chain(behind_all).reduce(f64::min)?;
        let mut too_early = 0.0;
        for _ in 0..BISECTIONS_MAX {
            if fitting - too_early <= PRECISION * fitting {
                break;
            }
            let middle = f64::midpoint(too_early, fitting);
            if self.fits(job, middle) {
                fitting = middle;
            } else {
                too_early = middle;
            }
        }
        Some(fitting)
    }
}

/// The relative precision of the earliest deadline.
const PRECISION: f64 = 1e-3;
const BISECTIONS_MAX: usize = 48;
