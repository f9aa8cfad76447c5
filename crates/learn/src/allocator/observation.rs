//! Summarises a queue for the actor. Every input is a count or a ratio, so the actor suits links of any rate.

use super::index::REQUIRED_SHARE_MAX;
use super::queue::{Queue, bounded};

/// The number of inputs of the actor.
pub const OBSERVATIONS: usize = 14;

/// The names of the inputs, for the model card.
pub const OBSERVATION_NAMES: [&str; OBSERVATIONS] = [
    "log_jobs",
    "log_total_required_share",
    "max_required_share",
    "weighted_required_share",
    "backlog",
    "log_deadline_spread",
    "mean_class_weight",
    "share_lost",
    "share_promised",
    "mean_progress",
    "mean_contention",
    "mean_path_share",
    "log_rate_over_median",
    "low_over_median",
];

/// The actor's input, in the order of [`OBSERVATION_NAMES`].
pub type Observation = [f32; OBSERVATIONS];

/// Summarises the jobs with deadlines, the uplink's forecast and the contention at the peers.
pub fn observe(queue: &Queue) -> Observation {
    let mut sums = Sums::default();
    for (job, due_s) in queue.jobs.iter().filter_map(|job| Some((job, job.due_in_s()?))) {
        let required = (queue.time_alone_s(job) / due_s).min(REQUIRED_SHARE_MAX);
        let (path, class_weight) = (&queue.paths[job.path], job.priority.class_weight());
        sums.jobs += 1.0;
        sums.required += required;
        sums.required_max = sums.required_max.max(required);
        sums.weighted_required += class_weight * required;
        sums.class_weight += class_weight;
        sums.lost += f64::from(required > 1.0);
        sums.promised += f64::from(job.deadline.is_some_and(|deadline| deadline.is_promised));
        sums.progress += job.progress();
        sums.contention += bounded(path.contention).min(1.0);
        sums.path_share += ratio(path.link.median(), queue.uplink.median()).min(1.0);
        sums.due_max_s = sums.due_max_s.max(due_s);
        sums.inverse_due_max = sums.inverse_due_max.max(1.0 / due_s);
        sums.bytes_left += job.left();
    }
    let mean = |sum: f64| sum / sums.jobs.max(1.0);
    let uplink = &queue.uplink;
    let backlog = ratio(sums.bytes_left, uplink.median() * sums.due_max_s);
    [
        sums.jobs.ln_1p(),
        sums.required.ln_1p(),
        sums.required_max,
        sums.weighted_required / sums.class_weight.max(1.0),
        if sums.jobs > 0.0 { backlog.min(REQUIRED_SHARE_MAX) } else { 0.0 },
        (sums.due_max_s * sums.inverse_due_max).clamp(1.0, 1e3).log10(),
        mean(sums.class_weight) / 8.0,
        mean(sums.lost),
        mean(sums.promised),
        mean(sums.progress),
        mean(sums.contention),
        mean(sums.path_share),
        ratio(uplink.current(), uplink.median()).ln_1p(),
        ratio(uplink.low(), uplink.median()).min(STEADY),
    ]
    .map(|value| value as f32)
}

#[derive(Default)]
struct Sums {
    jobs: f64,
    required: f64,
    required_max: f64,
    weighted_required: f64,
    class_weight: f64,
    lost: f64,
    promised: f64,
    progress: f64,
    contention: f64,
    path_share: f64,
    due_max_s: f64,
    inverse_due_max: f64,
    bytes_left: f64,
}

/// A quotient that is 1 if the denominator is zero.
fn ratio(numerator: f64, denominator: f64) -> f64 {
    if denominator > 0.0 { numerator / denominator } else { 1.0 }
}

/// A link counts as steady once its ratio of low to median forecast reaches this value. Higher ratios are clamped, so
/// that the forecaster's margin does not matter.
const STEADY: f64 = 0.8;
