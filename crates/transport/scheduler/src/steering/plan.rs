//! Applies the allocation to measured rates, and converts its result into weights and caps.

use super::capacity::Capacity;
use super::path::PathState;
use crate::allocation::{Rule, allocate};
use crate::index::Weights;
use crate::queue::{FLOOR_SHARE, Forecast, Job, LinkCapacity, Queue, bounded, required_rate};
use crate::reservation::{due_s, promised_jobs, promises_lack_slack};
use crate::selection::{ROUNDING, Selection};

/// A queue at measured rates, and its allocation.
pub(super) struct QueuePlan {
    pub(super) queue: Queue,
    /// The rate of each job.
    pub(super) jobs: Vec<f64>,
    /// The sum for each path.
    pub(super) paths: Vec<f64>,
    /// For each path, whether it gets all that its ceiling and the limits allow.
    is_bounded: Vec<bool>,
    /// For each path, how much more it gets than it would without caps.
    gains: Vec<f64>,
    /// Whether any path has shown a bottleneck of its own.
    has_ceiling: bool,
}

/// What is known about the link that all paths share.
#[derive(Clone, Copy)]
pub(super) struct LinkRates {
    /// The rate to allocate. It errs on the high side, so that caps do not idle the link.
    pub(super) capacity: f64,
    /// The rate by which deadlines are judged. On a varying link, the capacity would make them look safe for too long.
    pub(super) typical: f64,
}

impl QueuePlan {
    /// Allocates `rates`. The `rate` of each link in `configured` is its limit, and `states` describes its paths.
    pub(super) fn new(configured: &Queue, states: &[&PathState], rates: LinkRates, rule: &Rule) -> Self {
        let mut queue = at_rates(configured, rates);
        let mut demands = vec![0.0; states.len()];
        queue.jobs.iter().for_each(|job| demands[job.path] += job.limit());
        for (at, state) in states.iter().enumerate() {
            let open_rate = state.open_rate.unwrap_or(0.0);
            let link = &mut queue.paths[at].link;
            link.rate = link.rate.min(state.ceiling());
            demands[at] = demands[at].min(link.rate);
            // A path that meets its deadlines without caps can grow step by step. Allocating it only a little more than
            // it carries bounds the waste if it cannot grow.
            if state.is_content() {
                link.rate = link.rate.min(within_reach(state.rate().max(open_rate), rates.capacity));
            }
        }
        let contenders = contenders(&queue);
        let mut jobs = allocate(&contenders, rule);
        lend_floor(&contenders, &mut jobs);
        let mut paths = vec![0.0; states.len()];
        queue.jobs.iter().zip(&jobs).for_each(|(job, rate)| paths[job.path] += rate);
        let is_bounded = paths.iter().zip(demands).map(|(rate, demand)| *rate >= AT_BOUND * demand).collect();
        let gains =
            paths.iter().zip(states).map(|(rate, state)| rate - state.open_rate.unwrap_or(0.0)).collect();
        let has_ceiling = states.iter().any(|state| state.ceiling().is_finite());
        Self { queue, jobs, paths, is_bounded, gains, has_ceiling }
    }

    /// The cap of each job. One path is left uncapped if possible, so that it takes whatever the others leave.
    pub(super) fn caps(&self) -> Vec<Option<f64>> {
        let mut deadline_rates = vec![0.0; self.paths.len()];
        for (job, rate) in self.queue.jobs.iter().zip(&self.jobs).filter(|(job, _)| job.due_in_s().is_some())
        {
            deadline_rates[job.path] += rate;
        }
        let by_claim = |a: &usize, b: &usize| {
            deadline_rates[*a].total_cmp(&deadline_rates[*b]).then(self.gains[*a].total_cmp(&self.gains[*b]))
        };
        let all = || 0..self.paths.len();
        let fastest_bounded =
            all().filter(|at| self.is_bounded[*at]).map(|at| self.paths[at]).fold(0.0, f64::max);
        // A bounded path needs no cap, because its own bottleneck or limit holds it back. Of the others, the most
        // urgent stays uncapped, unless it would take bandwidth from a faster bounded path, as TCP shares about
        // equally.
        let uncapped = all().filter(|at| !self.is_bounded[*at]).max_by(by_claim);
        let uncapped = uncapped.filter(|at| self.paths[*at] >= fastest_bounded);
        // A capped job sends slightly less than its cap. If all are capped, the measured capacity would keep falling.
        let gain = if uncapped.is_some() { 1.0 } else { ALL_CAPPED_GAIN };
        let cap = |(job, rate): (&Job, &f64)| {
            (!self.is_bounded[job.path] && uncapped != Some(job.path)).then_some(gain * rate)
        };
        self.queue.jobs.iter().zip(&self.jobs).map(cap).collect()
    }

    /// Weights in proportion to the rates, for the jobs that share a fair queue with a deadline. Each path has its own
    /// queue, unless `is_one_queue`.
    pub(super) fn weights(&self, is_one_queue: bool) -> Vec<Option<u8>> {
        let group_of = |job: &Job| if is_one_queue { 0 } else { job.path };
        let mut groups = vec![Group::default(); self.paths.len()];
        for (job, rate) in self.queue.jobs.iter().zip(&self.jobs) {
            let group = &mut groups[group_of(job)];
            group.jobs += 1.0;
            group.rate_max = group.rate_max.max(*rate);
            group.has_deadline |= job.due_in_s().is_some();
        }
        let weight = |(job, rate): (&Job, &f64)| {
            let group = groups[group_of(job)];
            // Every job has a weight of at least 1, so the scale must grow with their number.
            let scale = (WEIGHT_PER_COMPETITOR * (group.jobs - 1.0)).min(f64::from(u8::MAX));
            let is_ranked = group.has_deadline && group.jobs > 1.0 && group.rate_max > 0.0;
            is_ranked.then(|| (scale * rate / group.rate_max).round().max(1.0) as u8)
        };
        self.queue.jobs.iter().zip(&self.jobs).map(weight).collect()
    }

    /// Whether the deadlines can afford a probe, during which they get only their share under TCP. Each near one needs
    /// `slack_min_s`.
    pub(super) fn affords_probe(&self, slack_min_s: f64, is_first: bool) -> bool {
        let selection = Selection::new(&self.queue, &Weights::HEURISTIC);
        let endangered = short_of_slack(&self.queue, &selection.served, slack_min_s);
        let is_promised = |job: &usize| self.queue.jobs[*job].deadline.is_some_and(|it| it.is_promised);
        // Unlike the other deadlines, a promise is never risked for a measurement.
        if endangered.iter().any(is_promised) {
            return false;
        }
        // The deadlines that were given up may have their own bottlenecks, which only a probe can show. That is likely
        // if another path has one.
        let given_up = selection.given_up.len();
        let is_worth_the_risk = given_up > endangered.len() || given_up > 0 && self.has_ceiling;
        endangered.is_empty() || is_first && is_worth_the_risk
    }
}

/// The queue to allocate. Steering errs on the high side, which must not cost a promise.
fn contenders(measured: &Queue) -> Queue {
    let mut queue = measured.clone();
    let Some(last_due_s) = promised_jobs(measured).last().map(|last| due_s(&measured.jobs[*last])) else {
        return queue;
    };
    // After the link has slowed down, its peak rate would make a lost deadline look worth trying.
    queue.uplink.rate = queue.uplink.sustained();
    // A promise without slack at the measured rate waits for no other deadline.
    if promises_lack_slack(measured) {
        for job in &mut queue.jobs {
            job.deadline.take_if(|deadline| !deadline.is_promised && deadline.due_in_s < last_due_s);
        }
    }
    queue
}

/// The near deadlines among `served` that have less than `slack_min_s` to spare.
fn short_of_slack(queue: &Queue, served: &[usize], slack_min_s: f64) -> Vec<usize> {
    let mut bytes = 0.0;
    let is_short = |at: &usize| {
        let job = &queue.jobs[*at];
        bytes += job.left();
        let due_in_s = job.due_in_s().unwrap_or(f64::INFINITY);
        let slack_s = due_in_s - bytes / queue.uplink.sustained();
        slack_s < slack_min_s && due_in_s < DISTANT_S
    };
    served.iter().copied().filter(is_short).collect()
}

/// Moves the floor to a near deadline that is short of slack. The start of a job costs a second or two that no
/// schedule contains, and the floor's jobs lose little by waiting for so short a time.
fn lend_floor(queue: &Queue, rates: &mut [f64]) {
    let served = Selection::new(queue, &Weights::HEURISTIC).served;
    let endangered = short_of_slack(queue, &served, PROBE_SLACK_S);
    if endangered.is_empty() {
        return;
    }
    let Some(&first) = served.first() else { return };
    let others = || (0..queue.jobs.len()).filter(|job| *job != first);
    let lent: f64 = others().map(|job| rates[job]).sum();
    let job = &queue.jobs[first];
    let usable = job.limit().min(queue.paths[job.path].link.current());
    // If the others have more than the floor, or the job cannot use it, the link is not what holds the job back.
    if lent > FLOOR_SHARE * queue.uplink.current() * (1.0 + ROUNDING)
        || rates[first] + lent > usable * (1.0 + ROUNDING)
    {
        return;
    }
    others().for_each(|job| rates[job] = 0.0);
    rates[first] += lent;
}

#[derive(Clone, Copy, Default)]
struct Group {
    jobs: f64,
    rate_max: f64,
    has_deadline: bool,
}

/// The queue on a link with the measured `rates`. The configured forecast contributes only the ratio of its low end to
/// its median.
fn at_rates(configured: &Queue, rates: LinkRates) -> Queue {
    let LinkRates { capacity, typical } = rates;
    // A downlink has no forecast, but may vary just as much.
    let ratio = configured.uplink.forecast.map_or(LOW_SHARE_MIN, |forecast| forecast.low / forecast.median);
    let low = typical * bounded(ratio).clamp(LOW_SHARE_MIN, 1.0);
    // A deadline must not be given up because of noise in the measurement.
    let forecast = Some(Forecast { low, median: OPTIMISM * typical });
    let mut queue = configured.clone();
    queue.uplink = LinkCapacity { rate: capacity, forecast };
    for path in &mut queue.paths {
        let limit = path.link.rate;
        path.link.forecast = Some(Forecast { low: low.min(limit), median: (OPTIMISM * typical).min(limit) });
    }
    for job in &mut queue.jobs {
        if let Some(due_in_s) = job.due_in_s()
            && is_arriving(job)
        {
            job.bytes_left = ARRIVING_SHARE * due_in_s * typical.min(job.limit());
            continue;
        }
        // Bytes count as sent only once they are acknowledged and reported. A job would look late in its last seconds.
        let unreported = (UNREPORTED_S * typical).min(UNREPORTED_SHARE_MAX * job.left());
        job.bytes_left -= unreported.min(bounded(job.bytes_total - job.bytes_left));
    }
    queue
}

/// Whether the job has a near deadline, and has been neither sampled nor scanned yet. It is presumed to be urgent, so that
/// the other paths drain their queues while it connects.
pub(super) fn is_arriving(job: &Job) -> bool {
    job.bytes_total == 0.0 && job.due_in_s().is_some_and(|due_in_s| due_in_s < DISTANT_S)
}

/// The work of a whole site on the link that `capacity` measures. The deadlines are judged as on one node.
pub(crate) fn site_queue(configured: &Queue, capacity: &Capacity) -> Queue {
    let peak = capacity.expected(configured).max(1.0);
    let typical = capacity.typical().unwrap_or(peak).clamp(1.0, peak);
    at_rates(configured, LinkRates { capacity: peak, typical })
}

/// The rate at which a link meets all deadlines of `queue` with room to spare, or 0 if there are none.
pub(super) fn sufficient_rate(queue: &Queue) -> f64 {
    SUFFICIENT * required_rate(queue.jobs.iter())
}

/// The most that is set aside for a path that now carries `rate`. It bounds the waste while rate control speeds the
/// path up, and if the path cannot grow.
pub(super) fn within_reach(rate: f64, capacity: f64) -> f64 {
    1.5 * rate + 0.1 * capacity
}

/// A deadline this far away loses too little by a probe to object to it.
pub(super) const DISTANT_S: f64 = 120.0;
/// The slack that a nearer deadline needs for a probe, which costs it about 2 s.
pub(super) const PROBE_SLACK_S: f64 = 8.0;
/// The share of the link that a job is presumed to need until its size is known.
const ARRIVING_SHARE: f64 = 0.8;
const WEIGHT_PER_COMPETITOR: f64 = 57.0;
const AT_BOUND: f64 = 0.97;
const ALL_CAPPED_GAIN: f64 = 1.03;
const OPTIMISM: f64 = 1.2;
/// A wide forecast reflects a lack of history more than the present measurement does.
const LOW_SHARE_MIN: f64 = 0.9;
/// With more, a deadline that is already lost would keep the link, and make the next one late too.
const UNREPORTED_S: f64 = 0.75;
/// A job without any bytes left would get no reservation.
const UNREPORTED_SHARE_MAX: f64 = 0.75;
/// Covers the floor, the low forecast and the slack of promises, so that every deadline is served.
const SUFFICIENT: f64 = 1.3;
