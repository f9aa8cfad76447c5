//! Computes one allocation. It grants the reservations of deadlines, then the floor (a minimum share for the lowest
//! priority), then the fair shares of jobs without a deadline. Deadlines take the rest, the earliest first.

use super::index::Weights;
use super::ledger::Ledger;
use super::queue::{FLOOR_SHARE, Job, LinkCapacity, Path, Queue};
use super::reservation::{due_s, reserve};
use super::selection::{Selection, rank};

/// How the links are divided. Nodes use [`Rule::Index`]; the others are baselines, which have no reservations or floor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rule {
    /// Max-min fair sharing, with equal weights.
    MaxMin,
    /// Earliest deadline first.
    EarliestDeadline,
    /// The highest class weight per remaining byte first.
    WeightPerByte,
    /// The full scheduler. If not all deadlines fit, an index with these weights decides which ones are given up.
    Index(Weights),
}

/// The rule that nodes use.
pub const SCHEDULER: Rule = Rule::Index(Weights::HEURISTIC);

/// Divides a cap among jobs, whatever their paths, and returns the rate of each.
pub fn divide(cap: f64, jobs: impl Iterator<Item = Job>) -> Vec<f64> {
    let link = LinkCapacity::steady(cap);
    let jobs = jobs.map(|job| Job { path: 0, ..job }).collect();
    allocate(&Queue { uplink: link, paths: vec![Path { link, contention: 0.0 }], jobs }, &SCHEDULER)
}

/// Returns the rate of each job in `queue.jobs`.
///
/// The rates respect the uplink, the paths and the jobs' limits, and every job is limited by one of those, so no link
/// idles while a job could use it. This holds for any weights, including NaN.
pub fn allocate(queue: &Queue, rule: &Rule) -> Vec<f64> {
    let mut ledger = Ledger::new(&queue.jobs, queue.capacities(LinkCapacity::current));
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

/// Returns the time at which each job in `queue.jobs` ends if the links keep their present rates, or infinity if it
/// never does.
pub fn finish_times(queue: &Queue, rule: &Rule) -> Vec<f64> {
    let mut finish_s = vec![f64::INFINITY; queue.jobs.len()];
    let mut rest = queue.clone();
    let mut positions: Vec<usize> = (0..queue.jobs.len()).collect();
    let mut now_s = 0.0;
    for step in 1..=STEPS_MAX {
        let rates = allocate(&rest, rule);
        let needed_s: Vec<f64> = rest.jobs.iter().zip(&rates).map(|(job, rate)| job.left() / rate).collect();
        let wait_s = needed_s.iter().copied().fold(f64::INFINITY, f64::min);
        if wait_s.is_infinite() {
            break;
        }
        if step == STEPS_MAX {
            // The remaining jobs keep their rates, but none ends after the link has carried all of them.
            let all_s = rest.jobs.iter().map(Job::left).sum::<f64>() / rates.iter().sum::<f64>();
            for (position, needed_s) in positions.iter().zip(needed_s) {
                finish_s[*position] = now_s + needed_s.min(all_s);
            }
            break;
        }
        now_s += wait_s;
        for at in (0..rest.jobs.len()).rev() {
            if needed_s[at] <= wait_s {
                rest.jobs.remove(at);
                finish_s[positions.remove(at)] = now_s;
                continue;
            }
            let job = &mut rest.jobs[at];
            job.bytes_left = job.left() - rates[at] * wait_s;
            job.deadline.iter_mut().for_each(|deadline| deadline.due_in_s -= wait_s);
        }
    }
    finish_s
}

fn allocate_by_index(queue: &Queue, weights: &Weights, ledger: &mut Ledger) {
    let selection = Selection::new(queue, weights);
    let plain: Vec<usize> =
        (0..queue.jobs.len()).filter(|job| queue.jobs[*job].due_in_s().is_none()).collect();
    // Without deadlines, the weighted shares alone keep every priority from starving.
    if plain.len() < queue.jobs.len() {
        reserve(queue, protected(queue, &selection.served, &plain), ledger);
        grant_floor(queue, &selection, &plain, ledger);
        grant_plain_shares(queue, &plain, ledger);
        ledger.fill(selection.served);
        ledger.fill(selection.given_up);
    }
    // If there are deadlines, this grants only the capacity that their paths and limits keep them from using.
    ledger.share(plain, priority_share);
}

/// The served deadlines that get a reservation. These are the promises, and the deadlines that no job without a
/// deadline outranks in priority. All earlier deadlines are included too, because the EDF schedule serves them first.
fn protected<'a>(queue: &Queue, served: &'a [usize], plain: &[usize]) -> &'a [usize] {
    let highest = plain.iter().map(|job| queue.jobs[*job].priority).max();
    let is_protected = |job: &usize| {
        let job = &queue.jobs[*job];
        job.deadline.is_some_and(|deadline| deadline.is_promised) || Some(job.priority) >= highest
    };
    &served[..served.iter().rposition(is_protected).map_or(0, |last| last + 1)]
}

/// Grants the floor to the lowest priority among the jobs that could otherwise starve. A served deadline cannot,
/// because it finishes in time. Jobs without a deadline come first.
fn grant_floor(queue: &Queue, selection: &Selection, plain: &[usize], ledger: &mut Ledger) {
    let priority = |job: &usize| queue.jobs[*job].priority;
    let Some(lowest) = plain.iter().chain(&selection.given_up).map(priority).min() else { return };
    let lowest_of = |jobs: &[usize]| jobs.iter().copied().filter(|job| priority(job) == lowest).collect();
    let entitled_plain: Vec<usize> = lowest_of(plain);
    let entitled_late: Vec<usize> = lowest_of(&selection.given_up);
    let mut floor = queue.capacities(LinkCapacity::current);
    floor.uplink *= FLOOR_SHARE;
    // The floor of a fast uplink could take the whole of a slow path. If other jobs use that path too, the floor is
    // therefore limited to a share of the path.
    let higher = plain.iter().chain(&selection.given_up).filter(|job| priority(job) > lowest);
    for other in selection.served.iter().chain(higher) {
        let path = queue.jobs[*other].path;
        floor.paths[path] = FLOOR_SHARE * queue.paths[path].link.current();
    }
    ledger.within(floor, |ledger| {
        ledger.share(entitled_plain, priority_share);
        ledger.fill(entitled_late);
    });
}

/// Grants jobs without a deadline their fair share of what the reservations leave, so that a distant deadline does not
/// starve them.
fn grant_plain_shares(queue: &Queue, plain: &[usize], ledger: &mut Ledger) {
    // The shares are computed among all jobs, but granted only to those without a deadline. The deadlines' part stays
    // spare, so that it can be handed out in EDF order.
    let mut trial = ledger.clone();
    trial.share(0..queue.jobs.len(), priority_share);
    for job in plain {
        ledger.raise(*job, trial.rates[*job]);
    }
}

fn priority_share(job: &Job) -> f64 {
    job.priority.share()
}

/// The most allocations that [`finish_times`] computes.
const STEPS_MAX: usize = 16;
