//! Adapts the window of a paced path to other flows. Their queue does not answer to our rate, so it becomes part of the base
//! RTT, and our margin alone then decides our share. That is too much in a small buffer, and too little in a large one.
//!
//! In `fair` mode, the window is therefore corrected towards the share that the [detector](super::cross_traffic) gives. In
//! `background` mode, it ignores every recent rise of the base RTT.
use dwcp_abi::ipc::Fairness;

use super::base_rtt::Intent;
use super::cross_traffic::{CrossTraffic, OwnQueue};
use super::loss_cause::{LossCause, LossClassifier};
use super::margin;
use super::max_filter::MinFilter;
use super::reading::Reading;
use crate::io::Time;

#[derive(Debug, Default)]
pub(super) struct WindowShare {
    /// The lowest recent base RTT.
    lowest_ns: MinFilter,
    lowest_clock_ns: Time,
    losses: LossClassifier,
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

impl WindowShare {
    /// Records a backlogged interval and the measured base RTT, also in the detector. Returns the cause of any loss.
    pub(super) fn record(
        &mut self,
        reading: &Reading,
        base_ns: f64,
        intent: &Intent,
        cross_traffic: &mut CrossTraffic,
        fairness: Fairness,
    ) -> Option<LossCause> {
        let memory_ns = if fairness == Fairness::Background { BACKGROUND_MEMORY_NS } else { MEMORY_NS };
        let is_detected = cross_traffic.is_detected();
        // Beside another flow, the full buffer would otherwise count as the path's own delay in the end.
        if !is_detected {
            self.lowest_clock_ns += reading.interval_ns;
        }
        self.lowest_ns.add(self.lowest_clock_ns, base_ns, memory_ns);
        let lowest_ns = self.lowest_ns.value();
        // A large margin may itself fill the buffer, so only the part that fits into nearly every buffer counts.
        let long_ns = intent.queue_ns.min(margin::fitting_ns(lowest_ns) + intent.lane_ns) * LONG_QUEUE;
        let cause = self.losses.classify(reading, reading.rtt_ns - lowest_ns, long_ns);
        let has_overflow = match cause {
            // While we yield, the window is too small to overflow the buffer alone.
            Some(LossCause::FullBuffer { .. }) if is_detected => true,
            // Our own queue overflows too if the link slows down, but it leaves the base RTT as it is.
            Some(LossCause::FullBuffer { queue_ns }) => {
                queue_ns > intent.queue_ns * LONG_QUEUE
                    && base_ns - lowest_ns >= intent.queue_ns * OTHER_QUEUE
            }
            Some(LossCause::Link) | None => false,
        };
        let own_queue = OwnQueue::Window {
            delay_ns: long_ns,
            has_other_queue: lowest_ns >= reading.rtt_min_ns * ALONE_RTTS + intent.queue_ns,
            has_overflow,
        };
        cross_traffic.step(reading, own_queue, fairness);
        cause
    }

    /// Applies the configured policy. `rate` is the delivery rate.
    pub(super) fn share(
        &self,
        reading: &Reading,
        base_ns: f64,
        rate: f64,
        cross_traffic: &CrossTraffic,
        fairness: Fairness,
    ) -> Share {
        let lowest_ns = base_ns.min(self.lowest_ns.value());
        let missing = cross_traffic.fair_share() - rate;
        let yielding = Share { fairness: Fairness::Background, rtt_ns: lowest_ns, claimed_bytes: 0.0 };
        match fairness {
            Fairness::Background => yielding,
            // The other flow backs off after each loss, and we must not keep what it releases.
            Fairness::Fair if cross_traffic.is_detected() && missing < 0.0 => yielding,
            Fairness::Fair | Fairness::Aggressive => {
                // A flow's share of the link is its share of the queue.
                let others_ns = (lowest_ns - reading.rtt_min_ns).max(0.0);
                Share { fairness, rtt_ns: base_ns, claimed_bytes: missing.max(0.0) * others_ns / 1e9 }
            }
        }
    }
}

/// A longer route counts as the path's own after this time.
const MEMORY_NS: Time = 8_000_000_000;
/// On a long and fast path, CUBIC's queue may grow for this long between two losses.
const BACKGROUND_MEMORY_NS: Time = 30_000_000_000;
/// A base RTT up to this multiple of the minimum RTT shows no other flow.
const ALONE_RTTS: f64 = 1.25;
/// The delay of a long queue, and the part of it that must belong to other flows, as multiples of our margin.
const LONG_QUEUE: f64 = 1.2;
const OTHER_QUEUE: f64 = 0.25;
