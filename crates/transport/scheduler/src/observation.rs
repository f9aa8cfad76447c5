//! The actor's inputs for one path. A node measures all of them itself, and none depends on the scale of the rate.

use dwcp_inference::allocator::Observation;

use super::queue::{Job, bounded};

/// What a sender measured on a path during one interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measurement {
    /// The delivery rate.
    pub rate: f64,
    /// The RTT above the minimum RTT.
    pub queue_delay_s: f64,
    /// The share of the bytes that were retransmitted.
    pub loss: f64,
}

/// The state of a path from which an [`Observation`] is computed.
pub(super) struct PathView<'a> {
    /// The jobs on the path.
    pub(super) jobs: &'a [Job],
    pub(super) measurement: Measurement,
    /// The highest recent delivery rate. It is positive.
    pub(super) peak_rate: f64,
    pub(super) factor: f64,
}

impl PathView<'_> {
    pub(super) fn observation(&self) -> Observation {
        // A deadline that the path cannot meet even at its peak rate is no reason to take bandwidth from others.
        let is_reachable = |job: &&Job| job.due_in_s().is_some_and(|due| job.left() <= self.peak_rate * due);
        let reachable = || self.jobs.iter().filter(is_reachable);
        let class_weight = reachable().map(|job| job.priority.class_weight()).fold(1.0, f64::max);
        let bytes_left: f64 = reachable().map(Job::left).sum();
        let Measurement { rate, queue_delay_s, loss } = self.measurement;
        let inputs = [
            f64::from(reachable().next().is_some()),
            required_rate(reachable(), 0.0) / self.peak_rate,
            class_weight.ln() / CLASS_WEIGHT_MAX.ln(),
            log_scale(bytes_left / self.peak_rate, TIME_LEFT_UNIT_S),
            log_scale(queue_delay_s, QUEUE_DELAY_UNIT_S),
            log_scale(loss, LOSS_UNIT),
            rate / self.peak_rate,
            self.factor,
        ];
        inputs.map(|input| bounded(input).min(1.0) as f32)
    }
}

/// The lowest constant rate at which earliest deadline first finishes each of `jobs` at least `margin_s` early.
pub(super) fn required_rate<'a>(jobs: impl Iterator<Item = &'a Job>, margin_s: f64) -> f64 {
    let mut due: Vec<(f64, f64)> = jobs.filter_map(|job| Some((job.due_in_s()?, job.left()))).collect();
    due.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut bytes = 0.0;
    let mut rate: f64 = 0.0;
    for (due_in_s, left) in due {
        bytes += left;
        rate = rate.max(bytes / bounded(due_in_s - margin_s));
    }
    rate
}

/// Maps 0 to 0, and 50 units to about 1.
fn log_scale(value: f64, unit: f64) -> f64 {
    (bounded(value) / unit).ln_1p() / 4.0
}

const CLASS_WEIGHT_MAX: f64 = 8.0;
const TIME_LEFT_UNIT_S: f64 = 20.0;
const QUEUE_DELAY_UNIT_S: f64 = 0.002;
const LOSS_UNIT: f64 = 0.001;
