//! The actor's inputs for one path. None depends on the scale of the rate.

use dwcp_inference::allocator::Observation;

use super::PathReport;
use super::neighbours::SUMMARY_LIFETIME_S;
use super::ranking::Contest;
use crate::queue::{Job, bounded, required_rate};

/// The state of a path from which an [`Observation`] is computed.
pub(super) struct PathView<'a, K> {
    pub(super) report: &'a PathReport<K>,
    pub(super) contest: &'a Contest<'a, K>,
    /// The jobs of the flows that yield.
    pub(super) jobs: &'a [Job],
    pub(super) capacity: f64,
    /// The number of paths and neighbours that yield, including this path.
    pub(super) yielders: f64,
    pub(super) last_factor: f64,
    pub(super) planned_factor: f64,
    pub(super) response: f64,
    pub(super) unused_share: f64,
}

impl<K> PathView<'_, K> {
    pub(super) fn observation(&self) -> Observation {
        // A deadline that the path cannot meet even with the whole link is no reason to take bandwidth from others.
        let is_reachable = |job: &&Job| job.due_in_s().is_some_and(|due| job.left() <= self.capacity * due);
        let reachable = || self.jobs.iter().filter(is_reachable);
        let class_weight = reachable().map(|job| job.priority.class_weight()).fold(1.0, f64::max);
        let bytes_left: f64 = reachable().map(Job::left).sum();
        let inputs = [
            f64::from(reachable().next().is_some()),
            required_rate(reachable()) / self.capacity,
            class_weight.ln() / CLASS_WEIGHT_MAX.ln(),
            log_scale(bytes_left / self.capacity, TIME_LEFT_UNIT_S),
            log_scale(self.report.queue_delay_s, QUEUE_DELAY_UNIT_S),
            log_scale(self.report.loss, LOSS_UNIT),
            self.contest.rates.own * self.yielders / self.capacity,
            self.last_factor,
            self.contest.progress / PROGRESS_MAX,
            log_scale(self.contest.winner_left_s, TIME_LEFT_UNIT_S),
            self.response,
            1.0 / self.yielders,
            self.contest.winner.age_s / SUMMARY_LIFETIME_S,
            self.planned_factor,
            self.unused_share,
        ];
        inputs.map(|input| bounded(input).min(1.0) as f32)
    }
}

/// Maps 0 to 0, and 50 units to about 1.
fn log_scale(value: f64, unit: f64) -> f64 {
    (bounded(value) / unit).ln_1p() / 4.0
}

const CLASS_WEIGHT_MAX: f64 = 8.0;
const PROGRESS_MAX: f64 = 2.0;
const TIME_LEFT_UNIT_S: f64 = 20.0;
const QUEUE_DELAY_UNIT_S: f64 = 0.002;
const LOSS_UNIT: f64 = 0.001;
