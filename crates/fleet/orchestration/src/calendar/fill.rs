//! Fills the calendar: a fluid schedule in which promises take the links in the order of their deadlines, and all other
//! jobs share the rest by weight. Rates are constant between two events, which are the end of a job or of a slot.
//!
//! A job advances on all its links together. A real order lets its fast receivers run ahead, so it ends no later.
use dwcp_scheduler::FLOOR_SHARE;

use super::{Calendar, Constraint, Job, Level, Rank};

/// The end of one job.
#[derive(Debug, Clone, Copy)]
pub(crate) struct End {
    /// From now; infinite if the job has no sender.
    pub(crate) seconds: f64,
    /// The term that limited the job for most of that time.
    pub(crate) constraint: Constraint,
}

/// A job that has not ended.
struct Running<'a> {
    index: usize,
    job: &'a Job,
    /// The fraction of the job that remains, times its overhead.
    left: f64,
    /// The fraction of the job that is done per second.
    speed: f64,
    constraint: Constraint,
    /// The lead of `End::constraint` in a majority vote (Boyer and Moore, 1981) that is weighted by time.
    lead_s: f64,
}

impl Calendar {
    /// The end of each job if the links have the rates of `level`. At the low level, promises never get the floor.
    pub(crate) fn fill(&self, jobs: &[&Job], level: Level) -> Vec<End> {
        let mut ends: Vec<End> =
            jobs.iter().map(|job| End { seconds: 0.0, constraint: job.pool() }).collect();
        let mut running = Vec::new();
        for (index, job) in jobs.iter().enumerate().filter(|(_, job)| job.total_bytes > 0.0) {
            ends[index].seconds = f64::INFINITY;
            running.push(Running {
                index,
                job,
                left: job.overhead,
                speed: 0.0,
                constraint: job.pool(),
                lead_s: 0.0,
            });
        }
        running.sort_by_key(|running| running.job.rank);
        let mut now_s = 0.0;
        for slot in &self.slots {
            while now_s < slot.end_s && !running.is_empty() {
                let promised = running.partition_point(|it| matches!(it.job.rank, Rank::Promised { .. }));
                let (promised, shared) = running.split_at_mut(promised);
                // Admission must leave the floor free even if no job uses it yet, because such a job may start later.
                let floor = if level == Level::Low || !shared.is_empty() { FLOOR_SHARE } else { 0.0 };
                allocate(promised, shared, &slot.rates[level as usize], floor);
                // Each event costs a pass over all jobs, so many jobs that share the links end in batches.
                let batch_s = if shared.len() > EXACT_SHARED_MAX { BATCH_SHARE * now_s } else { 0.0 };
                let step_s =
                    first_end_s(promised).min(first_end_s(shared).max(batch_s)).min(slot.end_s - now_s);
                // No job advances and no limit will change, so the remaining jobs never end.
                if step_s.is_infinite() {
                    return ends;
                }
                running.retain_mut(|it| it.advance(now_s, step_s, &mut ends[it.index]));
                now_s = if step_s < slot.end_s - now_s { now_s + step_s } else { slot.end_s };
            }
        }
        ends
    }
}

/// Sets the speed of every job.
fn allocate(promised: &mut [Running], shared: &mut [Running], rates: &[f64], floor: f64) {
    let mut free: Vec<f64> = rates.iter().map(|rate| rate * (1.0 - floor)).collect();
    for running in promised {
        (running.speed, running.constraint) = speed(running.job, |link| free[link]);
        take(running.job, running.speed, &mut free);
    }
    if shared.is_empty() {
        return;
    }
    free.iter_mut().zip(rates).for_each(|(free, rate)| *free += rate * floor);
    let mut weights = vec![0.0; rates.len()];
    for running in shared.iter() {
        running.job.links().for_each(|link| weights[link] += running.job.rank.weight());
    }
    // Each job first gets its weighted share of its links, and then what the others cannot use.
    let shares: Vec<f64> = free.iter().zip(&weights).map(|(free, weight)| free / weight).collect();
    for running in shared.iter_mut() {
        let weight = running.job.rank.weight();
        (running.speed, running.constraint) =
            speed(running.job, |link| (shares[link] * weight).min(free[link]));
        take(running.job, running.speed, &mut free);
    }
    // The jobs are sorted by ascending weight, so the heaviest is the first to get the unused capacity.
    for running in shared.iter_mut().rev() {
        let (more, _) = speed(running.job, |link| free[link]);
        take(running.job, more, &mut free);
        running.speed += more;
    }
}

/// The highest speed that the `available` rates allow, and the term that sets it.
fn speed(job: &Job, available: impl Fn(usize) -> f64) -> (f64, Constraint) {
    let origin_rate: f64 = job.origins.iter().map(|&link| available(link)).sum();
    let mut limit = (f64::INFINITY, job.origin());
    if job.origin_bytes > 0.0 {
        if origin_rate < RATE_MIN {
            return (0.0, job.origin());
        }
        limit.0 = origin_rate / job.origin_bytes;
    }
    for load in &job.downlinks {
        let rate = available(load.link);
        if rate < RATE_MIN {
            return (0.0, Constraint::Link(load.link));
        }
        if rate < limit.0 * load.bytes {
            limit = (rate / load.bytes, Constraint::Link(load.link));
        }
    }
    // An incoming transfer lists no uplinks, so the term of all uplinks would stop it.
    if job.is_incoming() {
        return limit;
    }
    let pool_rate = origin_rate + job.forwarders.iter().map(|&link| available(link)).sum::<f64>();
    if pool_rate < limit.0 * job.total_bytes { (pool_rate / job.total_bytes, job.pool()) } else { limit }
}

/// Subtracts the job's rates at `speed` from `free`. Each uplink gives in proportion to what it has left.
fn take(job: &Job, speed: f64, free: &mut [f64]) {
    fn take_from(groups: &[&[usize]], rate: f64, free: &mut [f64]) {
        let links = || groups.iter().copied().flatten();
        let kept = 1.0 - rate / links().map(|&link| free[link]).sum::<f64>().max(RATE_MIN);
        links().for_each(|&link| free[link] *= kept.max(0.0));
    }
    if speed > 0.0 {
        // Only the origins can send the first copy of a piece. Any sender can provide the further copies.
        take_from(&[&job.origins], speed * job.origin_bytes, free);
        take_from(&[&job.origins, &job.forwarders], speed * (job.total_bytes - job.origin_bytes), free);
        for load in &job.downlinks {
            free[load.link] = (free[load.link] - speed * load.bytes).max(0.0);
        }
    }
}

fn first_end_s(running: &[Running]) -> f64 {
    running.iter().map(|running| running.left / running.speed).fold(f64::INFINITY, f64::min)
}

impl Running<'_> {
    /// Runs the job for `step_s`, and returns whether it continues.
    fn advance(&mut self, now_s: f64, step_s: f64, end: &mut End) -> bool {
        let needed_s = self.left / self.speed;
        let spent_s = needed_s.min(step_s);
        self.lead_s += if self.constraint == end.constraint { spent_s } else { -spent_s };
        if self.lead_s < 0.0 {
            (end.constraint, self.lead_s) = (self.constraint, -self.lead_s);
        }
        self.left -= self.speed * spent_s;
        let has_ended = needed_s <= step_s || self.left <= 0.0;
        if has_ended {
            end.seconds = now_s + spent_s;
        }
        !has_ended
    }
}

impl Rank {
    /// The weight of shared work.
    pub(super) fn weight(self) -> f64 {
        match self {
            Self::Promised { .. } => 0.0,
            Self::Shared { weight } => f64::from(weight.max(1)),
        }
    }
}

/// A smaller rate, in bytes per second, is a rounding error.
const RATE_MIN: f64 = 1e-3;
const EXACT_SHARED_MAX: usize = 32;
/// The length of a batch, as a fraction of the time from now.
const BATCH_SHARE: f64 = 0.03;
