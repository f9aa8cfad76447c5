//! The offline optimum: the heaviest set of deadlines that one link can meet if its capacity and all jobs are known in
//! advance. Branch and bound finds it exactly. It ignores slow paths and foreign traffic, so no policy can exceed it.

use dwcp_scheduler::simulator::{Capacity, Request, Scenario};

use super::corpus::STEP_S;

/// A job on a clock that counts the bytes that the link has been able to carry. On that clock, the link is constant.
#[derive(Clone, Copy)]
struct Job {
    release: f64,
    due: f64,
    bytes: f64,
    weight: f64,
}

/// The weighted share of the deadlines in that set. All senders must be behind the shared link, or there must be only one.
pub(super) fn deadlines_met(scenario: &Scenario) -> f64 {
    let link = scenario.shared_link.as_ref().map_or(&scenario.senders[0].uplink, |link| &link.capacity);
    let job = |request: &Request| {
        Some(Job {
            release: carried(link, request.at_s),
            due: carried(link, request.deadline_s?),
            bytes: request.bytes * request.compression.ratio,
            weight: request.priority.class_weight(),
        })
    };
    let mut jobs: Vec<Job> = scenario.requests.iter().filter_map(job).collect();
    // Good sets are found early, and then cut off most branches.
    jobs.sort_by(|a, b| (b.weight / b.bytes).total_cmp(&(a.weight / a.bytes)));
    let total: f64 = jobs.iter().map(|job| job.weight).sum();
    if total > 0.0 { 1.0 - least_loss(&jobs, &mut Vec::new(), total) / total } else { 1.0 }
}

/// The least weight of `open` that must be left out beside `chosen`, or `bound` if that is less.
fn least_loss(open: &[Job], chosen: &mut Vec<Job>, mut bound: f64) -> f64 {
    let Some((job, rest)) = open.split_first() else { return bound.min(0.0) };
    chosen.push(*job);
    if fits(chosen, job) {
        bound = least_loss(rest, chosen, bound);
    }
    chosen.pop();
    if job.weight < bound {
        bound = job.weight + least_loss(rest, chosen, bound - job.weight);
    }
    bound
}

/// Whether no period around `added` has more work than capacity. With pre-emption, that is sufficient (Horn, "Some Simple
/// Scheduling Algorithms", 1974).
fn fits(jobs: &[Job], added: &Job) -> bool {
    let holds = |from: f64, until: f64| {
        let within = jobs.iter().filter(|job| job.release >= from && job.due <= until);
        within.map(|job| job.bytes).sum::<f64>() <= until - from
    };
    let mut starts = jobs.iter().filter(|job| job.release <= added.release);
    starts.all(|first| {
        jobs.iter().filter(|job| job.due >= added.due).all(|last| holds(first.release, last.due))
    })
}

fn carried(link: &Capacity, until_s: f64) -> f64 {
    let starts_s = (0..=(until_s / STEP_S) as usize).map(|step| step as f64 * STEP_S);
    starts_s.map(|from_s| link.at(from_s) * (until_s - from_s).min(STEP_S)).sum()
}
