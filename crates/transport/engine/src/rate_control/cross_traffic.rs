//! Shares the bottleneck with other flows. Their queue does not answer to our rate, so it becomes part of the base RTT, and
//! our margin alone then decides our share. That is too much in a small buffer, and too little in a large one.
//!
//! In `fair` mode, the window is therefore corrected towards half of the link. In `background` mode, it ignores every
//! recent rise of the base RTT.
use dwcp_abi::ipc::Fairness;

use super::base_rtt::Intent;
use super::loss_cause::{LossCause, LossClassifier};
use super::margin;
use super::max_filter::{MaxFilter, MinFilter};
use super::reading::Reading;
use crate::io::Time;

#[derive(Debug, Default)]
pub(super) struct CrossTraffic {
    /// The lowest recent base RTT.
    lowest_ns: MinFilter,
    lowest_clock_ns: Time,
    /// The highest delivery rate, in bytes per second. It ages only while no other queue persists.
    capacity: MaxFilter,
    alone_ns: Time,
    /// EWMA of the RTT.
    mean_rtt_ns: Option<f64>,
    losses: LossClassifier,
    overflow: Option<Overflow>,
}

/// A period in which a long queue loses data again and again, as it does under a loss-based flow such as CUBIC.
#[derive(Debug, Default)]
struct Overflow {
    latest: Time,
    /// The highest RTT at a loss.
    full_ns: f64,
    /// The lowest recent RTT in this period. Such a flow lets its queue shrink after each loss, but a longer route stays.
    trough_ns: MinFilter,
}

/// How the window accounts for other flows.
#[derive(Debug, Clone, Copy)]
pub(super) struct Share {
    /// The policy that applies now.
    pub(super) fairness: Fairness,
    /// The RTT above which delay counts as our queue.
    pub(super) rtt_ns: f64,
    /// The bytes that the window holds in addition to its margin.
    pub(super) claimed_bytes: f64,
}

impl CrossTraffic {
    /// Records a backlogged interval, and the measured base RTT. Returns the cause of any loss.
    pub(super) fn record(
        &mut self,
        reading: &Reading,
        base_ns: f64,
        intent: &Intent,
        fairness: Fairness,
    ) -> Option<LossCause> {
        let memory_ns = if fairness == Fairness::Background { LONG_MEMORY_NS } else { MEMORY_NS };
        // `background` would otherwise take the full buffer for the path's own delay in the end.
        if fairness != Fairness::Background || self.overflow.is_none() {
            self.lowest_clock_ns += reading.interval_ns;
        }
        self.lowest_ns.add(self.lowest_clock_ns, base_ns, memory_ns);
        if self.lowest_ns.value() < reading.rtt_min_ns * ALONE_RTTS + intent.queue_ns {
            self.alone_ns += reading.interval_ns;
        }
        self.capacity.add(self.alone_ns, intent.rate, LONG_MEMORY_NS);
        let cause = self.detect_overflow(reading, base_ns, intent);
        if let Some(overflow) = &mut self.overflow {
            overflow.trough_ns.add(reading.now, reading.upper_rtt_ns() - intent.queue_ns, LONG_MEMORY_NS);
        }
        cause
    }

    fn detect_overflow(&mut self, reading: &Reading, base_ns: f64, intent: &Intent) -> Option<LossCause> {
        let lowest_ns = self.lowest_ns.value().min(self.trough_ns());
        let mean_ns = self.mean_rtt_ns.get_or_insert(base_ns);
        *mean_ns += (reading.rtt_ns - *mean_ns) * reading.weight(MEAN_MEMORY_NS);
        let long_ns = match &self.overflow {
            // While we yield, nearly every RTT looks long beside the trough. But a buffer is always full at the same RTT.
            Some(overflow) => ((overflow.full_ns - lowest_ns) * NEARLY_FULL).max(*mean_ns - lowest_ns),
            // A large margin may itself fill the buffer.
            None => intent.queue_ns.min(margin::fitting_ns(lowest_ns) + intent.lane_ns) * LONG_QUEUE,
        };
        let cause = self.losses.classify(reading, reading.rtt_ns - lowest_ns, long_ns);
        // Our own queue overflows too if the link slows down, but it leaves the base RTT as it is.
        let is_shared = base_ns - lowest_ns >= intent.queue_ns * OTHER_QUEUE;
        match cause {
            Some(LossCause::FullBuffer { queue_ns })
                if is_shared && queue_ns > intent.queue_ns * LONG_QUEUE =>
            {
                let overflow = self.overflow.get_or_insert_default();
                overflow.latest = reading.now;
                overflow.full_ns = overflow.full_ns.max(reading.rtt_ns.min(reading.smoothed_rtt_ns));
            }
            // The earlier loss was probably the link's own too.
            Some(LossCause::Link) => self.overflow = None,
            _ => drop(self.overflow.take_if(|overflow| reading.now - overflow.latest > MEMORY_NS)),
        }
        cause
    }

    /// Applies the configured policy. `rate` is the delivery rate.
    pub(super) fn share(&self, reading: &Reading, base_ns: f64, rate: f64, fairness: Fairness) -> Share {
        let lowest_ns = base_ns.min(self.lowest_ns.value());
        let missing = self.capacity.value() / 2.0 - rate;
        let yielding = |rtt_ns: f64| Share { fairness: Fairness::Background, rtt_ns, claimed_bytes: 0.0 };
        match fairness {
            Fairness::Background => yielding(lowest_ns),
            // The other flow backs off after each loss, and we must not keep what it releases.
            Fairness::Fair if self.overflow.is_some() && missing < 0.0 => {
                yielding(base_ns.min(self.trough_ns()).max(reading.rtt_min_ns))
            }
            Fairness::Fair | Fairness::Aggressive => {
                // A flow's share of the link is its share of the queue.
                let others_ns = (lowest_ns - reading.rtt_min_ns).max(0.0);
                Share { fairness, rtt_ns: base_ns, claimed_bytes: missing.max(0.0) * others_ns / 1e9 }
            }
        }
    }

    fn trough_ns(&self) -> f64 {
        self.overflow.as_ref().map_or(f64::INFINITY, |overflow| overflow.trough_ns.value())
    }
}

/// A longer route counts as the path's own after this time, and an overflow is forgotten.
const MEMORY_NS: Time = 8_000_000_000;
/// On a long and fast path, CUBIC's queue may grow for this long between two losses.
const LONG_MEMORY_NS: Time = 30_000_000_000;
/// A base RTT up to this multiple of the minimum RTT shows no other flow.
const ALONE_RTTS: f64 = 1.25;
/// The delay of a long queue, and the part of it that must belong to other flows, as multiples of our margin.
const LONG_QUEUE: f64 = 1.2;
const OTHER_QUEUE: f64 = 0.25;
/// A queue below this fraction of the one that has overflowed leaves room in the buffer.
const NEARLY_FULL: f64 = 0.75;
const MEAN_MEMORY_NS: f64 = 4e9;
