//! Tests whether a small standing queue is at the bottleneck, by sending slightly more and checking whether it is
//! delivered.
use crate::io::Time;

/// The state of the bandwidth probe.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct BandwidthProbe {
    intervals: u32,
    queue_delay_ns: Time,
    /// The delivery rate before the probe, while one is running.
    before: Option<f64>,
}

/// The probe's decision after an interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeDecision {
    /// Keep the rate.
    Wait,
    /// Raise the rate by [`STEP`].
    Try,
    /// The additional data was delivered.
    Delivered,
    /// The additional data was not delivered.
    Full,
}

impl BandwidthProbe {
    /// Whether a probe is running.
    pub(super) fn is_running(&self) -> bool {
        self.before.is_some()
    }

    /// Records an interval's pacing and delivery rates, in bytes per second.
    pub(super) fn step(
        &mut self,
        rate: f64,
        delivered: f64,
        queue_delay_ns: Time,
        rtt_min_ns: Time,
    ) -> ProbeDecision {
        self.intervals += 1;
        if let Some(before) = self.before {
            if self.intervals < FEEDBACK_INTERVALS {
                return ProbeDecision::Wait;
            }
            *self = Self::default();
            // The delivery rate is noisy, so half of the step is enough.
            return if delivered > before * (1.0 + STEP / 2.0) {
                ProbeDecision::Delivered
            } else {
                ProbeDecision::Full
            };
        }
        let is_steady =
            delivered > rate * DELIVERED_FRACTION && queue_delay_ns < self.queue_delay_ns + rtt_min_ns / 32;
        // If the queue grows or data falls behind, the path is already full, and a probe would only add delay.
        if self.intervals == 1 || !is_steady {
            *self = Self { intervals: 1, queue_delay_ns, before: None };
        } else if self.intervals >= STANDING_INTERVALS {
            *self = Self { intervals: 0, queue_delay_ns, before: Some(delivered) };
            return ProbeDecision::Try;
        }
        ProbeDecision::Wait
    }
}

/// Fraction by which a probe raises the rate.
pub(super) const STEP: f64 = 0.05;
/// Intervals until the result is measurable: one RTT for the feedback, plus the mean over two intervals.
const FEEDBACK_INTERVALS: u32 = 3;
/// Intervals for which a queue must persist before a probe starts.
const STANDING_INTERVALS: u32 = 6;
const DELIVERED_FRACTION: f64 = 0.95;
