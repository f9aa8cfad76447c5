//! Reserves rates for promised jobs, from an earliest-deadline-first (EDF) schedule at the low forecast.
//!
//! Two properties make a promise hold for as long as the links deliver the low forecast. First, scaling every rate by a
//! factor divides every finish time by that factor, so one schedule gives the smallest reservation that meets all
//! deadlines. Second, a job that gets more than its reservation never delays another, because a job's rate can only
//! grow when an earlier job leaves the schedule.

use super::ledger::Ledger;
use super::queue::{Capacities, Job, Link, Queue};

/// Grants the reservations of `queue`. They never take the floor.
pub(super) fn reserve(queue: &Queue, ledger: &mut Ledger) {
    let order = promised_jobs(queue);
    if order.is_empty() {
        return;
    }
    let jobs: Vec<Job> = order.iter().map(|job| queue.jobs[*job]).collect();
    let schedule = Schedule::new(&jobs, &queue.reservable(Link::low));
    let needed = jobs.iter().zip(&schedule.finish_s).map(|(job, finish)| finish / due_s(job));
    let scale = HEADROOM * needed.fold(0.0, f64::max);
    ledger.within(queue.reservable(Link::current), |ledger| {
        for (job, rate) in order.iter().zip(&schedule.first_rates) {
            ledger.raise(*job, rate * scale.min(1.0));
        }
        if scale > 1.0 {
            ledger.fill(order.iter().copied());
        }
    });
}

/// The promised jobs in EDF order. A job that would be clearly late even with the links to itself is left out, because
/// its reservation would only make the jobs behind it late as well.
pub(super) fn promised_jobs(queue: &Queue) -> Vec<usize> {
    let is_reserved = |job: &Job| {
        job.deadline.is_some_and(|deadline| deadline.is_promised)
            && job.due_in_s().is_some_and(|due| queue.time_alone_s(job) <= HOPELESS * due)
    };
    let mut order: Vec<usize> = (0..queue.jobs.len()).filter(|job| is_reserved(&queue.jobs[*job])).collect();
    order.sort_by(|a, b| due_s(&queue.jobs[*a]).total_cmp(&due_s(&queue.jobs[*b])));
    order
}

/// The time until the job's deadline, or infinity.
pub(super) fn due_s(job: &Job) -> f64 {
    job.due_in_s().unwrap_or(f64::INFINITY)
}

/// The result of serving jobs in a fixed order at constant capacities.
pub(super) struct Schedule {
    /// When each job finishes; infinity if it never does.
    pub(super) finish_s: Vec<f64>,
    /// Each job's rate until the first one finishes.
    first_rates: Vec<f64>,
}

impl Schedule {
    /// Takes time quadratic in the number of jobs.
    pub(super) fn new(jobs: &[Job], capacities: &Capacities) -> Self {
        let mut schedule = Self { finish_s: vec![f64::INFINITY; jobs.len()], first_rates: Vec::new() };
        let mut running: Vec<Running> = jobs
            .iter()
            .enumerate()
            .map(|(at, job)| Running { at, path: job.path, limit: job.limit(), left: job.left(), rate: 0.0 })
            .collect();
        let (mut spare, mut now_s) = (capacities.clone(), 0.0);
        while !running.is_empty() {
            spare.uplink = capacities.uplink;
            spare.paths.copy_from_slice(&capacities.paths);
            let (mut first, mut wait_s) = (0, f64::INFINITY);
            for (position, job) in running.iter_mut().enumerate() {
                job.rate = job.limit.min(spare.uplink).min(spare.paths[job.path]);
                spare.uplink -= job.rate;
                spare.paths[job.path] -= job.rate;
                if job.rate > 0.0 && job.left < wait_s * job.rate {
                    (first, wait_s) = (position, job.left / job.rate);
                }
            }
            if schedule.first_rates.is_empty() {
                schedule.first_rates = running.iter().map(|job| job.rate).collect();
            }
            if wait_s.is_infinite() {
                break;
            }
            now_s += wait_s;
            schedule.finish_s[running.remove(first).at] = now_s;
            running.iter_mut().for_each(|job| job.left = (job.left - job.rate * wait_s).max(0.0));
        }
        schedule
    }
}

struct Running {
    at: usize,
    path: usize,
    limit: f64,
    left: f64,
    rate: f64,
}

/// Reservations run this much faster than the deadlines require, so that a dip below the low forecast can be absorbed.
const HEADROOM: f64 = 1.25;
/// A job loses its reservation if it needs more than this multiple of the time until its deadline.
const HOPELESS: f64 = 1.1;
