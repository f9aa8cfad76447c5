//! Selects the deadlines that a link serves, and gives up the others.
//!
//! Earliest deadline first (EDF) meets every deadline that any schedule can meet, but in overload it makes one job after
//! another late (Locke, "Best-Effort Decision Making for Real-Time Scheduling", 1986). Jobs therefore join the EDF
//! schedule one at a time, the most valuable first, and only if all of its deadlines still hold.

use super::index::Weights;
use super::queue::{Capacities, Job, LinkCapacity, Queue};
use super::reservation::{HOPELESS, Schedule, due_s, promised_jobs};

/// The jobs of a queue that have an open deadline, as indices.
pub(super) struct Selection {
    /// The promises, and the other deadlines that fit beside them, in EDF order.
    pub(super) served: Vec<usize>,
    /// The deadlines that do not fit, the highest index first.
    pub(super) given_up: Vec<usize>,
}

impl Selection {
    pub(super) fn new(queue: &Queue, weights: &Weights) -> Self {
        let promises = promised_jobs(queue);
        let mut candidates = rank(queue, |job| job.due_in_s().map(|due| weights.index(queue, job, due)));
        candidates.retain(|job| !promises.contains(job));
        if candidates.is_empty() {
            return Self { served: promises, given_up: Vec::new() };
        }
        let test = FitTest::new(queue, &promises);
        // Usually everything fits, and one test shows that.
        let all = in_edf_order(queue, &promises, &candidates);
        if test.fits(&all) {
            return Self { served: all, given_up: Vec::new() };
        }
        let mut selection = Self { served: promises, given_up: Vec::new() };
        let mut work = 0;
        for job in candidates {
            let with_job = in_edf_order(queue, &selection.served, &[job]);
            work += with_job.len().pow(2);
            if work <= WORK_MAX && test.fits(&with_job) {
                selection.served = with_job;
            } else {
                selection.given_up.push(job);
            }
        }
        selection
    }
}

/// The jobs that have a key, the highest first.
pub(super) fn rank(queue: &Queue, key: impl Fn(&Job) -> Option<f64>) -> Vec<usize> {
    let mut keyed: Vec<(f64, usize)> =
        queue.jobs.iter().enumerate().filter_map(|(at, job)| Some((key(job)?, at))).collect();
    keyed.sort_by(|a, b| b.0.total_cmp(&a.0));
    keyed.into_iter().map(|(_, job)| job).collect()
}

/// Of two jobs with the same deadline, the one from `first` goes first.
fn in_edf_order(queue: &Queue, first: &[usize], second: &[usize]) -> Vec<usize> {
    let mut order = [first, second].concat();
    order.sort_by(|a, b| due_s(&queue.jobs[*a]).total_cmp(&due_s(&queue.jobs[*b])));
    order
}

/// Tests whether an EDF schedule meets its deadlines.
struct FitTest<'a> {
    queue: &'a Queue,
    /// A deadline without a promise is worth trying if it fits at these capacities.
    hopeful: Capacities,
    /// A promise waits for another job only if it still fits at these capacities.
    cautious: Capacities,
    /// For each promised job of the queue, the latest acceptable finish.
    latest_s: Vec<Option<f64>>,
}

impl<'a> FitTest<'a> {
    fn new(queue: &'a Queue, promises: &[usize]) -> Self {
        let cautious = queue.reservable(LinkCapacity::sustained);
        let mut latest_s = vec![None; queue.jobs.len()];
        for (job, finish_s) in promises.iter().zip(Schedule::of(queue, promises, &cautious).finish_s) {
            let due_s = due_s(&queue.jobs[*job]);
            // A promise that is slightly late must not get any later. One that is far too late depends on the links
            // recovering, and giving up other deadlines would not save it.
            let is_lost = finish_s > HOPELESS * due_s;
            latest_s[*job] =
                Some(if is_lost { f64::INFINITY } else { due_s.max(finish_s * (1.0 + ROUNDING)) });
        }
        Self { queue, hopeful: queue.capacities(LinkCapacity::hopeful), cautious, latest_s }
    }

    fn fits(&self, order: &[usize]) -> bool {
        let finishes = |capacities| order.iter().zip(Schedule::of(self.queue, order, capacities).finish_s);
        let is_in_time = |(job, finish_s): (&usize, f64)| {
            self.latest_s[*job].is_some() || finish_s <= due_s(&self.queue.jobs[*job])
        };
        let is_kept =
            |(job, finish_s): (&usize, f64)| self.latest_s[*job].is_none_or(|latest_s| finish_s <= latest_s);
        let has_promise = order.iter().any(|job| self.latest_s[*job].is_some());
        // A promise must not be put at risk for a deadline that is only worth trying, so the promises are checked again
        // at the cautious capacities.
        finishes(&self.hopeful).all(is_in_time) && (!has_promise || finishes(&self.cautious).all(is_kept))
    }
}

/// The relative error that is tolerated when two schedules are compared.
pub(super) const ROUNDING: f64 = 1e-9;
/// Bounds the time of one selection, in steps of a schedule. It allows about 140 tests in overload, after which the
/// remaining deadlines are given up untested.
const WORK_MAX: usize = 1_000_000;
