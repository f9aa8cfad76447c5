//! Turns a factor from the actor into a rate cap on one path, so that the path yields bandwidth to other senders behind
//! the same bottleneck. docs/design/scheduling.md has the design.
//!
//! The guards here hold for every model. Control and the simulator use the same code.

use dwcp_inference::allocator::Observation;

use super::observation::{Measurement, PathView, required_rate};
use super::queue::{Job, bounded};

/// How long the factor of one decision applies.
pub const DECISION_INTERVAL_S: f64 = 5.0;
/// The lowest factor, so that no path starves.
pub const FACTOR_MIN: f64 = 0.05;

/// The state of one path.
#[derive(Clone, Copy, Debug, Default)]
pub struct PathYield {
    last: Measurement,
    /// The highest recent delivery rate, to which a factor applies.
    peak_rate: f64,
    /// The last delivery rate that no cap limited.
    uncapped_rate: f64,
    cap: Option<f64>,
}

impl PathYield {
    /// Records what the path carried during the last `elapsed_s`, in which it had data to send.
    pub fn handle_measurement(&mut self, measurement: Measurement, elapsed_s: f64) {
        self.last = Measurement { rate: bounded(measurement.rate), ..measurement };
        // A capped rate says nothing about the path. If the peak followed it, each cap would lower the next one.
        if !self.is_at_cap() {
            self.uncapped_rate = self.last.rate;
            self.peak_rate *= 0.5_f64.powf(bounded(elapsed_s) / PEAK_HALF_LIFE_S);
        }
        self.peak_rate = self.peak_rate.max(self.last.rate);
    }

    /// The actor's input, or `None` if the path must not yield now. `jobs` are the jobs on this path.
    pub fn observe(&self, jobs: &[Job]) -> Option<Observation> {
        let may_yield = !jobs.is_empty() && self.is_contended() && self.promises_have_slack(jobs);
        let factor = self.cap.map_or(1.0, |cap| cap / self.peak_rate);
        let view = PathView { jobs, measurement: self.last, peak_rate: self.peak_rate, factor };
        may_yield.then(|| view.observation())
    }

    /// Caps the path at `factor` times its peak rate. A factor of 1 or more, or NaN, lifts the cap.
    pub fn set_factor(&mut self, factor: f64) {
        self.cap = (factor < 1.0).then(|| factor.max(FACTOR_MIN) * self.peak_rate);
    }

    /// The most that the path may send.
    pub fn cap(&self) -> Option<f64> {
        self.cap
    }

    fn is_at_cap(&self) -> bool {
        self.cap.is_some_and(|cap| self.last.rate >= AT_CAP * cap)
    }

    /// Whether another sender would use the bandwidth that this path gives up.
    fn is_contended(&self) -> bool {
        let has_queue = self.last.queue_delay_s >= QUEUE_DELAY_MIN_S;
        // A capped path builds no queue, so the queue is another sender's. An uncapped path builds its own queue, and
        // notices other senders only because its rate has fallen.
        has_queue && (self.is_at_cap() || self.last.rate < CONTENDED_SHARE * self.peak_rate)
    }

    /// Whether the promises would still be kept if the path resumed at a part of its last uncapped rate.
    fn promises_have_slack(&self, jobs: &[Job]) -> bool {
        let promised = jobs.iter().filter(|job| job.deadline.is_some_and(|deadline| deadline.is_promised));
        required_rate(promised, 2.0 * DECISION_INTERVAL_S) <= PROMISE_SHARE_MAX * self.uncapped_rate
    }
}

const PEAK_HALF_LIFE_S: f64 = 600.0;
/// A cap limits the path if the rate reaches this share of it.
const AT_CAP: f64 = 0.8;
/// A shorter queueing delay cannot be distinguished from jitter.
const QUEUE_DELAY_MIN_S: f64 = 0.002;
/// An uncapped path may be competing with another sender if its rate is below this share of its peak.
const CONTENDED_SHARE: f64 = 0.8;
const PROMISE_SHARE_MAX: f64 = 0.5;
