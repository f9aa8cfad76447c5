//! Reserves the rates that deadlines need, from an earliest-deadline-first (EDF) schedule.
//!
//! Two properties make a reservation hold for as long as the links deliver the schedule's capacities. First, scaling
//! every rate by a factor divides every finish time by that factor, so one schedule gives the smallest reservation that
//! meets all deadlines. Second, a job that gets more than its reservation never delays another, because a job's rate
//! can only grow when an earlier job leaves the schedule.

use super::ledger::Ledger;
use super::queue::{Capacities, Job, LinkCapacity, Queue};

/// Grants the jobs in `order` the rates at which all of them finish before their deadlines, with a margin. Reservations
/// leave the floor, 5 % of each link, to the lowest priority.
pub(super) fn reserve(queue: &Queue, order: &[usize], ledger: &mut Ledger) {
    let schedule = Schedule::of(queue, order, &queue.reservable(LinkCapacity::sustained));
    // A job that is paced for its deadline would end exactly on it, with no time to flush its files or to recover from
    // a stall.
    let target_s = |job: &Job| (due_s(job) - MARGIN_S).max(TARGET_SHARE_MIN * due_s(job));
    let scale = HEADROOM * schedule.load(queue, order, target_s);
    ledger.within(queue.reservable(LinkCapacity::current), |ledger| {
        keep_admitted_schedule(queue, ledger);
        schedule.grant(order, scale, ledger);
        // Even the whole schedule is too slow for the margins. The links may be faster now than the schedule assumes,
        // and the deadlines need that excess too.
        if scale > 1.0 {
            ledger.fill(order.iter().copied());
        }
    });
}

/// Gives the promises the schedule on which they were admitted, if only that schedule keeps them. The links may be in a
/// dip, or be faster: an earlier job then takes the uplink from one whose own path is slow.
fn keep_admitted_schedule(queue: &Queue, ledger: &mut Ledger) {
    let order = promised_jobs(queue);
    let faster = Schedule::of(queue, &order, &queue.reservable(LinkCapacity::sustained));
    if SLACK_FACTOR * faster.load(queue, &order, due_s) < 1.0 {
        return;
    }
    let admitted = Schedule::of(queue, &order, &queue.reservable(LinkCapacity::low));
    let load = admitted.load(queue, &order, due_s);
    // If that schedule is late too, following it would only delay other deadlines.
    if load <= 1.0 + LOAD_ROUNDING {
        admitted.grant(&order, SLACK_FACTOR * load, ledger);
    }
}

/// Whether the promises need nearly all of their time at the low forecast.
pub(super) fn promises_lack_slack(queue: &Queue) -> bool {
    let order = promised_jobs(queue);
    SLACK_FACTOR
        * Schedule::of(queue, &order, &queue.reservable(LinkCapacity::low)).load(queue, &order, due_s)
        >= 1.0
}

/// The promised jobs in EDF order. A job that would be clearly late even with the links to itself is left out, because
/// its reservation would only make the jobs behind it late as well.
pub(super) fn promised_jobs(queue: &Queue) -> Vec<usize> {
    // The last fraction of a byte counts as a whole one, which must not make a job look late.
    let is_reserved = |job: &Job| {
        job.deadline.is_some_and(|deadline| deadline.is_promised)
            && job
                .due_in_s()
                .is_some_and(|due| job.bytes_left < 1.0 || queue.time_alone_s(job) <= HOPELESS * due)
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
    /// The schedule of the jobs of `queue` that `order` lists.
    pub(super) fn of(queue: &Queue, order: &[usize], capacities: &Capacities) -> Self {
        let jobs: Vec<Job> = order.iter().map(|job| queue.jobs[*job]).collect();
        Self::new(&jobs, capacities)
    }

    /// Grants the jobs in `order` the fraction `scale` of their first rates, or those rates if it is more than 1.
    fn grant(&self, order: &[usize], scale: f64, ledger: &mut Ledger) {
        for (job, rate) in order.iter().zip(&self.first_rates) {
            ledger.raise(*job, rate * scale.min(1.0));
        }
    }

    /// The least fraction of the schedule's rates at which each job in `order` finishes within its `target_s`.
    fn load(&self, queue: &Queue, order: &[usize], target_s: impl Fn(&Job) -> f64) -> f64 {
        let loads =
            order.iter().zip(&self.finish_s).map(|(job, finish_s)| finish_s / target_s(&queue.jobs[*job]));
        loads.fold(0.0, f64::max)
    }

    /// Simulates `jobs`, each of which takes all the capacity that those before it leave. This takes time quadratic in
    /// the number of jobs.
    pub(super) fn new(jobs: &[Job], capacities: &Capacities) -> Self {
        let mut schedule = Self { finish_s: vec![f64::INFINITY; jobs.len()], first_rates: Vec::new() };
        let mut running: Vec<Running> = jobs
            .iter()
            .enumerate()
            .map(|(at, job)| Running { at, path: job.path, limit: job.limit(), left: job.left(), rate: 0.0 })
            .collect();
        let mut spare = capacities.clone();
        let mut now_s = 0.0;
        // The rates change only when a job finishes, so each iteration advances to the next finish.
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
            // Only the first rates are granted, because the scheduler runs again when a job ends.
            if schedule.first_rates.is_empty() {
                schedule.first_rates = running.iter().map(|job| job.rate).collect();
            }
            // No remaining job has any capacity, so their finish times stay infinite.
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

/// Reservations run this much faster than the deadlines require, so that a dip in the rate can be absorbed.
const HEADROOM: f64 = 1.25;
/// A reservation aims to finish this long before the deadline.
const MARGIN_S: f64 = 10.0;
/// The target is at least this share of the time until the deadline, so that it stays positive for a near deadline.
const TARGET_SHARE_MIN: f64 = 0.1;
/// A promise has slack while the time until its deadline exceeds this multiple of the time that it needs.
const SLACK_FACTOR: f64 = 1.05;
/// A promise is lost if it needs more than this multiple of the time until its deadline.
pub(super) const HOPELESS: f64 = 1.1;
/// A promise that was admitted without any slack has a load of 1, apart from rounding errors.
const LOAD_ROUNDING: f64 = 1e-6;
