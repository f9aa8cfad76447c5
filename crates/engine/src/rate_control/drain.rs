//! Checks whether the queue shrinks when we send less than the bottleneck carries. If it does not, the delay has
//! another cause: link jitter, delayed ACKs or cross traffic. Yielding to such delay would drive the rate to zero.
use crate::io::Time;

/// The state of a series of consecutive rate cuts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Drain {
    /// The rate before the first cut, in bytes per second.
    pub(super) rate: f64,
    /// The delivery rate at the first cut, in bytes per second.
    pub(super) bottleneck_rate: f64,
    /// The queueing delay at the first cut.
    pub(super) queue_delay_ns: Time,
    /// The lowest queueing delay since then.
    pub(super) least_ns: Time,
    /// How much the queueing delay should have dropped since then.
    pub(super) expected_drop_ns: f64,
    /// The rates of the last two intervals, because delivered data was sent one RTT earlier.
    pub(super) latest: [f64; 2],
    /// Intervals since the last cut.
    pub(super) intervals: u32,
}

impl Drain {
    /// Records an interval's pacing and delivery rates, in bytes per second. Delivery exceeds the pacing rate while our
    /// queue drains, and falls short of it while our queue grows. Only intervals in which neither happens add to the
    /// expected drop.
    pub(super) fn advance(&mut self, interval_ns: Time, rate: f64, delivered: f64) {
        let [before, latest] = self.latest;
        self.latest = [latest, rate];
        let (least, most) = (before.min(latest).min(rate), before.max(latest).max(rate));
        self.intervals += 1;
        let is_even = most < least * 1.1 && delivered > least * 0.9 && delivered < most * 1.05;
        if is_even {
            self.expected_drop_ns +=
                (1.0 - delivered / self.bottleneck_rate.max(1.0)).max(0.0) * interval_ns as f64;
        }
    }

    /// Whether another cut is allowed. A cut shows its effect after one RTT, but the controller does not wait if the
    /// delivery rate is far below the pacing rate.
    pub(super) fn may_cut(&self, rate: f64, delivered: f64) -> bool {
        self.intervals > EFFECT_INTERVALS || delivered < rate * 0.85
    }

    /// Whether the cuts have failed. They have failed if the queue has hardly shrunk, although it should have drained
    /// by half and by more than the measurement error.
    pub(super) fn has_failed(&self, queue_delay_ns: Time, rtt_min_ns: Time) -> bool {
        let threshold = (self.queue_delay_ns / 2).min(rtt_min_ns / 4).max(MEASURABLE_NS) as f64;
        let drained = self.queue_delay_ns as f64 - queue_delay_ns as f64;
        self.expected_drop_ns > threshold && drained < self.expected_drop_ns / 4.0
    }
}

/// Smaller changes of the smoothed RTT are measurement noise.
const MEASURABLE_NS: Time = 4_000_000;
/// Intervals until the effect of a cut can be measured.
pub(super) const EFFECT_INTERVALS: u32 = 2;
