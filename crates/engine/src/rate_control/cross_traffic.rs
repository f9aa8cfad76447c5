//! Shares the bottleneck with other flows. Their queue does not answer to our rate, so it becomes part of the base RTT, and
//! our margin alone then decides our share. That is too much in a small buffer, and too little in a large one.
//!
//! In `fair` mode, the window is therefore corrected towards half of the link. In `background` mode, it ignores every
//! recent rise of the base RTT.
use dwcp_abi::ipc::Fairness;

use super::SEGMENT_BYTES;
use super::base_rtt::Intent;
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
    /// EWMA of the loss ratio while the queue is short.
    random_loss: f64,
    overflow: Option<Overflow>,
}

/// A period in which a long queue loses data again and again, as it does under a loss-based flow such as CUBIC.
#[derive(Debug)]
struct Overflow {
    latest: Time,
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
    /// Records a backlogged interval, and the measured base RTT.
    pub(super) fn record(&mut self, reading: &Reading, base_ns: f64, intent: &Intent, fairness: Fairness) {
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
        self.detect_overflow(reading, base_ns, intent.queue_ns);
        if let Some(overflow) = &mut self.overflow {
            overflow.trough_ns.add(reading.now, reading.upper_rtt_ns() - intent.queue_ns, LONG_MEMORY_NS);
        }
    }

    fn detect_overflow(&mut self, reading: &Reading, base_ns: f64, queue_ns: f64) {
        let lowest_ns = self.lowest_ns.value().min(self.trough_ns());
        let is_long = reading.rtt_ns - lowest_ns > queue_ns * LONG_QUEUE;
        // Our own queue overflows too if the link slows down, but it leaves the base RTT as it is.
        let is_shared = is_long && base_ns - lowest_ns >= queue_ns * OTHER_QUEUE;
        if !is_long && self.overflow.is_none() {
            let loss = reading.lost_bytes / (reading.lost_bytes + reading.delivered_bytes).max(1.0);
            self.random_loss += (loss - self.random_loss) * reading.weight(RANDOM_LOSS_MEMORY_NS);
        } else if is_shared && reading.lost_bytes >= SEGMENT_BYTES && self.random_loss < RANDOM_LOSS_MAX {
            let trough_ns =
                self.overflow.take().map_or_else(MinFilter::default, |overflow| overflow.trough_ns);
            self.overflow = Some(Overflow { latest: reading.now, trough_ns });
        }
        self.overflow.take_if(|overflow| reading.now - overflow.latest > MEMORY_NS);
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
const RANDOM_LOSS_MEMORY_NS: f64 = 4e9;
/// With more random loss, an overflow cannot be recognized, and a loss-based flow could not fill the buffer either.
const RANDOM_LOSS_MAX: f64 = 0.0005;
