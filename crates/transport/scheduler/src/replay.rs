//! Replays a node's recent jobs under fair sharing and under the scheduler, for `dwcp_itp_optimization_ratio`.

use super::allocation::Rule;
use super::queue::Priority;
use super::simulator::{Capacity, Compression, Policy, Promise, Request, Scenario, Sender, simulate};

/// What one node sent during a period, usually an hour. Times count from the start of the period.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The time between two samples of a capacity. It must be positive.
    pub step_s: f64,
    /// The uplink's capacity in each step. Its length is the length of the period.
    pub uplink: Vec<f64>,
    /// The capacity of each path in each step. The last sample of a shorter series holds.
    pub paths: Vec<Vec<f64>>,
    /// The jobs, in any order.
    pub jobs: Vec<PastJob>,
}

/// A job in a [`History`].
#[derive(Clone, Copy, Debug)]
pub struct PastJob {
    /// When the job started, or zero if it was already running.
    pub start_s: f64,
    /// An index into [`History::paths`].
    pub path: usize,
    /// The priority class.
    pub priority: Priority,
    /// The bytes that were left at `start_s`.
    pub bytes: f64,
    /// The job's own rate limit, or infinity.
    pub rate_max: f64,
    /// The deadline.
    pub deadline_s: Option<f64>,
    /// Whether the deadline was promised.
    pub is_promised: bool,
}

/// The weighted share of deadlines met under each policy.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ReplayScore {
    /// The score of max-min fair sharing, for comparison.
    pub fair: f64,
    /// The score of the scheduler.
    pub scheduler: f64,
    /// The number of deadlines that were scored.
    pub deadlines: u32,
}

/// Scores both policies on the deadlines that fall within `history`. Returns `None` if there are none, or if the step
/// is not positive. Jobs with a later deadline compete for the links, and count for neither policy. Only the first
/// 500 jobs are replayed, and jobs on unknown paths are ignored.
pub fn replay(history: &History) -> Option<ReplayScore> {
    if !history.step_s.is_normal() || history.step_s < 0.0 {
        return None;
    }
    let scenario = scenario(history);
    let due =
        scenario.requests.iter().filter(|request| request.deadline_s.is_some_and(|at| at <= scenario.end_s));
    let (deadlines, weight) = due.fold((0, 0.0), |(n, sum), job| (n + 1, sum + job.priority.class_weight()));
    let score = |policy| 1.0 - simulate(&scenario, policy).weight_missed / weight;
    (deadlines > 0).then(|| ReplayScore {
        fair: score(Policy::Fixed(Rule::MaxMin)),
        scheduler: score(Policy::ALONE),
        deadlines,
    })
}

fn scenario(history: &History) -> Scenario {
    let capacity = |rates: &Vec<f64>| Capacity::new(history.step_s, rates.clone());
    let sender = Sender {
        uplink: capacity(&history.uplink),
        is_apart: false,
        paths: history.paths.iter().map(capacity).collect(),
    };
    let is_valid = |job: &&PastJob| job.path < history.paths.len() && job.start_s.is_finite();
    let request = |job: &PastJob| Request {
        at_s: job.start_s,
        sender: 0,
        path: job.path,
        priority: job.priority,
        bytes: job.bytes,
        // A history has wire bytes.
        compression: Compression::NONE,
        rate_max: job.rate_max,
        deadline_s: job.deadline_s.filter(|deadline_s| *deadline_s > job.start_s.max(0.0)),
        promise: if job.is_promised { Promise::Yes } else { Promise::No },
    };
    let mut requests: Vec<Request> = history.jobs.iter().filter(is_valid).map(request).collect();
    requests.sort_by(|a, b| a.at_s.total_cmp(&b.at_s));
    requests.truncate(JOBS_MAX);
    let end_s = history.uplink.len() as f64 * history.step_s;
    Scenario { step_s: history.step_s, end_s, seed: 0, senders: vec![sender], shared_link: None, requests }
}

const JOBS_MAX: usize = 500;
