//! The index rule: a weighted sum of eight features that ranks deadlines in overload, the most valuable first.

use super::queue::{Job, Queue, bounded};

/// The number of features, and so of weights.
pub const FEATURES: usize = 8;

/// The weights of the features, in this order: the logarithms of class weight, bytes left, slack, required share and
/// progress; the required share capped at 3; whether the deadline is lost; contention times class weight.
///
/// A change of the unit of bytes or time adds the same constant to every index, so the weights suit links of any rate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Weights(pub [f32; FEATURES]);

impl Weights {
    /// The result of the cross-entropy search in `dwcp-train`; see docs/models/allocator.md.
    pub const HEURISTIC: Self = Self([1.471, -1.537, -0.246, 1.031, -0.457, -1.459, -1.0, -0.116]);

    /// The index of a job that is due in `due_in_s`.
    pub(super) fn index(&self, queue: &Queue, job: &Job, due_in_s: f64) -> f64 {
        let alone_s = queue.time_alone_s(job);
        let required_share = alone_s / due_in_s;
        let class_weight = job.priority.class_weight();
        let features = [
            class_weight.ln(),
            job.left().ln(),
            (due_in_s - alone_s).max(SLACK_MIN * due_in_s).ln(),
            required_share.clamp(1e-6, 1e3).ln(),
            (job.progress() + PROGRESS_OFFSET).ln(),
            required_share.min(REQUIRED_SHARE_MAX),
            f64::from(required_share > 1.0),
            bounded(queue.paths[job.path].contention).min(1.0) * class_weight / 8.0,
        ];
        self.0.iter().zip(features).map(|(weight, feature)| f64::from(*weight) * feature).sum()
    }
}

/// The cap on the required share, which is the time that a job needs alone divided by the time until its deadline.
pub(super) const REQUIRED_SHARE_MAX: f64 = 3.0;
/// The least slack, as a share of the time until the deadline. It keeps the logarithm finite.
const SLACK_MIN: f64 = 0.05;
/// Keeps the logarithm of a new job's progress finite.
const PROGRESS_OFFSET: f64 = 0.1;
