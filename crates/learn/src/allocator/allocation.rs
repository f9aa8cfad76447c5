//! Computes one allocation. It grants reservations, then the floor (a minimum share for the lowest priority), then jobs
//! with deadlines in rank order. The rest is shared fairly.

use super::index::Weights;
use super::ledger::Ledger;
use super::queue::{FLOOR_SHARE, Job, Link, Queue};
use super::reservation::{due_s, reserve};

/// How the links are divided. Nodes use [`Rule::Index`]; the others are baselines, which have no reservations or floor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rule {
    /// Max-min fair sharing, with equal weights.
    MaxMin,
    /// Earliest deadline first.
    EarliestDeadline,
    /// The highest class weight per remaining byte first.
    WeightPerByte,
    /// The full allocator, which ranks jobs with these weights.
    Index(Weights),
}

/// Returns the rate of each job in `queue.jobs`.
///
/// The rates respect the uplink, the paths and the jobs' limits, and every job is limited by one of those, so no link
/// idles while a job could use it. This holds for any weights, including NaN.
pub fn allocate(queue: &Queue, rule: &Rule) -> Vec<f64> {
    let mut ledger = Ledger::new(&queue.jobs, queue.capacities(Link::current));
    let all = 0..queue.jobs.len();
    match rule {
        _ if queue.jobs.len() <= 1 => ledger.fill(all),
        Rule::MaxMin => ledger.share(all, |_| 1.0),
        Rule::EarliestDeadline => ledger.fill(rank(queue, |job| Some(-due_s(job)))),
        Rule::WeightPerByte => ledger.fill(rank(queue, |job| Some(job.priority.class_weight() / job.left()))),
        Rule::Index(weights) => allocate_by_index(queue, weights, &mut ledger),
    }
    ledger.rates
}

fn allocate_by_index(queue: &Queue, weights: &Weights, ledger: &mut Ledger) {
    let ranked = rank(queue, |job| job.due_in_s().map(|due| weights.index(queue, job, due)));
    let plain: Vec<usize> =
        (0..queue.jobs.len()).filter(|job| queue.jobs[*job].due_in_s().is_none()).collect();
    if !ranked.is_empty() {
        reserve(queue, ledger);
        grant_floor(queue, &ranked, &plain, ledger);
        grant_plain_shares(queue, &ranked, &plain, ledger);
        ledger.fill(ranked);
    }
    ledger.share(plain, priority_share);
}

/// The jobs that have a key, the highest first.
fn rank(queue: &Queue, key: impl Fn(&Job) -> Option<f64>) -> Vec<usize> {
    let mut keyed: Vec<(f64, usize)> =
        queue.jobs.iter().enumerate().filter_map(|(at, job)| Some((key(job)?, at))).collect();
    keyed.sort_by(|a, b| b.0.total_cmp(&a.0));
    keyed.into_iter().map(|(_, job)| job).collect()
}

/// Grants the floor to the jobs of the lowest priority among those without a promise. Jobs without a deadline come
/// first.
fn grant_floor(queue: &Queue, ranked: &[usize], plain: &[usize], ledger: &mut Ledger) {
    let is_promised = |job: &Job| job.due_in_s().is_some() && job.deadline.is_some_and(|d| d.is_promised);
    let Some(lowest) = queue.jobs.iter().filter(|job| !is_promised(job)).map(|job| job.priority).min() else {
        return;
    };
    let is_entitled = |job: &Job| job.priority == lowest && !is_promised(job);
    // On a path that other jobs use too, the floor is a share of that path.
    let mut floor = queue.capacities(Link::current);
    floor.uplink *= FLOOR_SHARE;
    let mut has_plain = vec![false; queue.paths.len()];
    plain.iter().for_each(|job| has_plain[queue.jobs[*job].path] = true);
    let is_other = |job: &&Job| !is_entitled(job) || job.due_in_s().is_some() && has_plain[job.path];
    for other in queue.jobs.iter().filter(is_other) {
        floor.paths[other.path] = FLOOR_SHARE * queue.paths[other.path].link.current();
    }
    ledger.within(floor, |ledger| {
        ledger.share(plain.iter().copied().filter(|job| is_entitled(&queue.jobs[*job])), priority_share);
        ledger.fill(ranked.iter().copied().filter(|job| is_entitled(&queue.jobs[*job])));
    });
}

/// Grants jobs without a deadline their fair share, so that a distant deadline does not starve them. A reachable
/// deadline of the same or a higher priority first gets the rate that it requires.
fn grant_plain_shares(queue: &Queue, ranked: &[usize], plain: &[usize], ledger: &mut Ledger) {
    let Some(highest) = plain.iter().map(|job| queue.jobs[*job].priority).max() else {
        return;
    };
    let mut trial = ledger.clone();
    for at in ranked {
        let job = &queue.jobs[*at];
        if job.priority >= highest && queue.time_alone_s(job) <= due_s(job) {
            trial.raise(*at, REQUIRED_RATE_MARGIN * job.left() / due_s(job));
        }
    }
    trial.share(0..queue.jobs.len(), priority_share);
    for job in plain {
        ledger.raise(*job, trial.rates[*job]);
    }
}

fn priority_share(job: &Job) -> f64 {
    job.priority.share()
}

/// The margin on the rate that a deadline requires, when it competes with jobs without a deadline.
const REQUIRED_RATE_MARGIN: f64 = 1.25;
