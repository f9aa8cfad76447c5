//! Delay targets for each fairness policy, and the state of the `background` (scavenger) policy.
use dwcp_abi::ipc::Fairness;

use super::drain::EFFECT_INTERVALS;
use super::max_filter::MaxFilter;
use crate::io::Time;

/// The target range of queueing delay. The rate rises below it and is cut above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) low_ns: Time,
    pub(super) high_ns: Time,
}

impl Bounds {
    /// Computes the range for a path. `ambient_delay_ns` is delay that our queue does not cause. `ack_delay_ns` is the
    /// delayed-ACK time of our own lanes at a low rate.
    pub(super) fn new(
        fairness: Fairness,
        rtt_min_ns: Time,
        ambient_delay_ns: Time,
        ack_delay_ns: Time,
    ) -> Self {
        let least = (rtt_min_ns / 16).max(QUEUE_NOISE_NS / 4);
        let width = (rtt_min_ns / 12).max(QUEUE_NOISE_NS);
        let low_ns = match fairness {
            // A scavenger yields to every queue, so no delay counts as ambient.
            Fairness::Background => least + ack_delay_ns,
            Fairness::Fair => least.max(ambient_delay_ns),
            Fairness::Aggressive => least.max(ambient_delay_ns) + rtt_min_ns / 2,
        };
        Self { low_ns, high_ns: low_ns + width }
    }
}

/// What a path in `background` mode knows about competing flows.
#[derive(Debug, Default)]
pub(super) struct ScavengerState {
    /// The highest delivery rate of the last minute, in bytes per second.
    capacity: MaxFilter,
    /// Intervals since the last cut.
    quiet: u32,
}

impl ScavengerState {
    /// Records an interval's delivery rate, in bytes per second.
    pub(super) fn record(&mut self, now: Time, delivered: f64) {
        self.capacity.add(now, delivered, MEMORY_NS);
        self.quiet = self.quiet.saturating_add(1);
    }

    /// Whether the delivery rate is well below capacity. With a standing queue, this means that other flows use the
    /// rest.
    pub(super) fn is_present(&self, delivered: f64) -> bool {
        delivered < self.capacity.value() * CONTENDED_FRACTION
    }

    /// Returns a reduced rate, or `None` if the previous cut has not taken effect yet.
    pub(super) fn back_off(&mut self, rate: f64) -> Option<f64> {
        if self.quiet <= EFFECT_INTERVALS {
            return None;
        }
        self.quiet = 0;
        Some(rate / 2.0)
    }

    /// Whether the other flows may only be pausing. If so, the rate must grow more slowly than their windows.
    pub(super) fn may_return(&self) -> bool {
        self.quiet < QUIET_INTERVALS
    }
}

const MEMORY_NS: Time = 60_000_000_000;
const CONTENDED_FRACTION: f64 = 0.9;
const QUIET_INTERVALS: u32 = 64;
/// Rate increase per interval while other flows may return.
pub(super) const GAIN_MODEST: f64 = 0.005;

/// Delay that schedulers and wireless links add even if we cause no queue.
pub(super) const QUEUE_NOISE_NS: Time = 3_000_000;
