//! Applies the allocator to measured rates, and converts its result into the weights of the dataplane's fair queue.

use super::path::PathState;
use crate::allocator::allocation::{Rule, allocate};
use crate::allocator::queue::{Deadline, Forecast, Job, Link, Queue};

/// The inputs of one step. `peers` is parallel to `queue.paths`.
pub(super) struct Inputs<'a> {
    pub(super) now_s: f64,
    pub(super) queue: &'a Queue,
    pub(super) peers: &'a [String],
    pub(super) rule: &'a Rule,
}

/// The rates that some paths and their jobs should get. The other entries are zero.
pub(super) struct Plan {
    pub(super) jobs: Vec<f64>,
    pub(super) paths: Vec<f64>,
}

impl Inputs<'_> {
    /// Divides `total` among the jobs on the paths `members`, as if those paths had one bottleneck.
    pub(super) fn plan_shared(&self, states: &[PathState], members: &[usize], total: f64) -> Plan {
        let mut queue = self.queue.clone();
        queue.uplink = Link { rate: total, forecast: hopeful(queue.uplink, total) };
        for path in members {
            let (link, state) = (&mut queue.paths[*path].link, &states[*path]);
            let most = link.rate.min(total).min(state.ceiling(self.now_s));
            let forecast = hopeful(*link, most);
            *link = Link { rate: most.min(within_reach(state.rate(self.now_s), total)), forecast };
        }
        let on_members = |job: &usize| members.contains(&self.queue.jobs[*job].path);
        let chosen: Vec<usize> = (0..self.queue.jobs.len()).filter(on_members).collect();
        queue.jobs = chosen.iter().map(|job| self.queue.jobs[*job]).collect();
        self.to_plan(chosen.into_iter().zip(allocate(&with_margins(queue), self.rule)))
    }

    /// Divides the present rate of each path among its own jobs.
    pub(super) fn plan_separate(&self, states: &[PathState]) -> Plan {
        let mut queue = Queue { uplink: Link::steady(f64::INFINITY), ..self.queue.clone() };
        for (path, state) in queue.paths.iter_mut().zip(states) {
            let guess = path.link.forecast.map_or(UNMEASURED_RATE, |forecast| forecast.median);
            let known = [state.rate(self.now_s), guess].into_iter().find(|rate| *rate > 0.0);
            let rate = known.unwrap_or(UNMEASURED_RATE).min(path.link.rate);
            path.link = Link { rate, forecast: hopeful(path.link, rate) };
        }
        self.to_plan(allocate(&with_margins(queue), self.rule).into_iter().enumerate())
    }

    fn to_plan(&self, rates: impl Iterator<Item = (usize, f64)>) -> Plan {
        let mut plan = Plan { jobs: vec![0.0; self.queue.jobs.len()], paths: vec![0.0; self.peers.len()] };
        for (job, rate) in rates {
            plan.jobs[job] = rate;
            plan.paths[self.queue.jobs[job].path] += rate;
        }
        plan
    }

    /// Whether the jobs on `paths` differ in a way that fair sharing between the paths ignores.
    pub(super) fn needs_ranking(&self, paths: &[usize]) -> bool {
        let jobs = || self.queue.jobs.iter().filter(|job| paths.contains(&job.path));
        let highest = jobs().map(|job| job.priority).max();
        jobs().any(|job| job.due_in_s().is_some() || Some(job.priority) != highest)
    }

    /// Weights in proportion to `rates`, for the jobs on paths where a deadline competes with another job.
    pub(super) fn weights(&self, rates: &[f64]) -> Vec<Option<u8>> {
        let mut paths = vec![PathLoad::default(); self.peers.len()];
        for (job, rate) in self.queue.jobs.iter().zip(rates) {
            let path = &mut paths[job.path];
            path.jobs += 1.0;
            path.rate_max = path.rate_max.max(*rate);
            path.has_deadline |= job.due_in_s().is_some();
        }
        let weight = |path: &PathLoad, rate: f64| {
            // Every job has a weight of at least 1, so the scale must grow with their number.
            let scale = (WEIGHT_PER_COMPETITOR * (path.jobs - 1.0)).min(f64::from(u8::MAX));
            let is_ranked = path.has_deadline && path.jobs > 1.0 && path.rate_max > 0.0;
            is_ranked.then(|| (scale * rate / path.rate_max).round().max(1.0) as u8)
        };
        self.queue.jobs.iter().zip(rates).map(|(job, rate)| weight(&paths[job.path], *rate)).collect()
    }
}

#[derive(Clone, Copy, Default)]
struct PathLoad {
    jobs: f64,
    rate_max: f64,
    has_deadline: bool,
}

/// The link's forecast, with its median raised above the measured `rate`. The allocator gives up on a deadline that is
/// out of reach at the median. This must not happen because of a pessimistic forecast or measurement noise.
fn hopeful(link: Link, rate: f64) -> Option<Forecast> {
    let forecast = link.expecting_at_least(rate).forecast.unwrap_or(Forecast { low: rate, median: rate });
    Some(Forecast { median: forecast.median.max(OPTIMISM * rate), ..forecast })
}

/// Makes each deadline earlier, as long as it stays reachable. A job that is paced for its deadline would otherwise end
/// exactly on it, with no time to flush its files or to recover from a stall.
fn with_margins(mut queue: Queue) -> Queue {
    for at in 0..queue.jobs.len() {
        let job = queue.jobs[at];
        let whole_s = queue.time_alone_s(&Job { bytes_left: job.bytes_total, ..job });
        let earliest_s = REACHABLE * queue.time_alone_s(&job);
        if let Some(Deadline { due_in_s, .. }) = &mut queue.jobs[at].deadline {
            *due_in_s = (*due_in_s - MARGIN_S - MARGIN_SHARE * whole_s).max(earliest_s).min(*due_in_s);
        }
    }
    queue
}

/// The most that is set aside for a path that now carries `rate`. It bounds the waste while rate control
/// speeds the path up, and if the path cannot grow.
pub(super) fn within_reach(rate: f64, total: f64) -> f64 {
    1.5 * rate + 0.1 * total
}

/// The rate that is assumed until a path is measured: 100 Mbit/s. It affects only weights.
const UNMEASURED_RATE: f64 = 12.5e6;
const WEIGHT_PER_COMPETITOR: f64 = 19.0;
/// A job aims to finish early by this time, plus a fraction of the time that the whole job would need alone.
const MARGIN_S: f64 = 10.0;
const MARGIN_SHARE: f64 = 0.1;
/// A deadline is not moved closer than this multiple of the time that the job needs alone.
const REACHABLE: f64 = 1.06;
const OPTIMISM: f64 = 1.25;
