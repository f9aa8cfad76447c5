//! The steady state, run once per interval. It steers the bytes in flight towards a window: what the path delivers in one
//! [base RTT](super::base_rtt), plus a [margin](super::margin) that waits in the bottleneck's queue.
//!
//! If the link is full, the margin is all that the queue holds. If it is not, the margin is delivered too, which raises the
//! delivery rate and with it the window. The rate can thus only collapse if the base RTT stays too low, which each drain
//! corrects.
use dwcp_abi::ipc::Fairness;

use super::Reason;
use super::base_rtt::{BaseRtt, Intent};
use super::cross_traffic::CrossTraffic;
use super::delivery::Delivery;
use super::drain::DrainStep;
use super::loss_limit::LossLimit;
use super::margin::{self, Boost, HIGH_QUEUE, Room, SHORT_QUEUE};
use super::reading::Reading;
use super::window_share::WindowShare;
use crate::io::Time;

#[derive(Debug)]
pub(super) struct SteadyState {
    delivery: Delivery,
    base: BaseRtt,
    loss_limit: LossLimit,
    window_share: WindowShare,
    boost: Boost,
    room: Room,
    /// The pacing rate, in bytes per second.
    rate: f64,
    reason: Reason,
    /// The queueing delay that the last window allowed.
    queue_ns: f64,
    /// When the sender last had too little data, and when the queue was last long.
    app_limited_at: Option<Time>,
    long_queue_at: Option<Time>,
}

impl SteadyState {
    pub(super) fn new(capacity: f64, rtt_min_ns: f64) -> Self {
        Self {
            delivery: Delivery::new(capacity),
            base: BaseRtt::new(rtt_min_ns),
            loss_limit: LossLimit::default(),
            window_share: WindowShare::default(),
            boost: Boost::default(),
            room: Room::default(),
            rate: capacity,
            reason: Reason::Queue,
            queue_ns: 0.0,
            app_limited_at: None,
            long_queue_at: None,
        }
    }

    pub(super) const fn rate(&self) -> f64 {
        self.rate
    }

    /// The path's rate for those who plan with it. It ignores a drain, and includes a little of any headroom.
    pub(super) fn capacity(&self) -> f64 {
        self.rate.clamp(self.delivery.rate(), self.delivery.rate() * CAPACITY_LEAD_MAX)
    }

    pub(super) const fn reason(&self) -> Reason {
        self.reason
    }

    pub(super) const fn delivery(&self) -> &Delivery {
        &self.delivery
    }

    pub(super) const fn base_rtt_ns(&self) -> f64 {
        self.base.rtt_ns()
    }

    pub(super) fn step(&mut self, reading: &Reading, cross_traffic: &mut CrossTraffic, fairness: Fairness) {
        if !reading.is_backlogged {
            self.app_limited_at = Some(reading.now);
        }
        let feedback_ns = self.feedback_ns(reading);
        self.measure_delivery(reading, feedback_ns);
        // Lost data leaves the network too, and must be replaced.
        let rate = self.delivery.rate().max(1.0) / (1.0 - reading.loss.min(self.loss_limit.tolerated()));
        let share = self.window_share.share(reading, self.base.rtt_ns(), rate, cross_traffic, fairness);
        let variation = self.delivery.variation();
        let margin_ns = margin::delay_ns(reading, share.rtt_ns, variation, &self.room, share.fairness);
        let lane_ns = margin::lane_bytes(reading) / rate * 1e9;
        let intent = Intent { rate, queue_ns: margin_ns + lane_ns, lane_ns };
        let drain = self.learn(reading, &intent, cross_traffic, fairness);
        self.queue_ns = intent.queue_ns;

        // A link that was faster a moment ago may soon be again, and only data in its queue can use that at once.
        let peak = if share.fairness == Fairness::Background { rate } else { self.delivery.peak().max(rate) };
        let horizon_ns = feedback_ns.max(reading.interval_ns as f64 * HORIZON_INTERVALS);
        let has_headroom = reading.rtt_ns - share.rtt_ns < self.boost.of(margin_ns) * SHORT_QUEUE;
        let may_grow = has_headroom && !reading.may_show(self.app_limited_at);
        let uses_rate = reading.per_second(reading.sent_bytes) >= self.delivery.rate().min(self.rate) * USED;
        if !may_grow || self.reason == Reason::Loss {
            self.boost = Boost::default();
        } else if uses_rate && drain.is_none() && rate >= peak * NEAR_PEAK {
            // Below the peak, the window already jumps. A boost on top of that would overflow the buffer after each pause.
            self.boost.grow(reading, horizon_ns / margin_ns);
        }

        let waiting_bytes = (peak * margin_ns).max(rate * self.boost.of(margin_ns)) / 1e9;
        // If the queue has vanished, the link has probably recovered, so the window jumps towards its earlier size.
        let regained_bytes = if may_grow { (peak - rate) * share.rtt_ns / 1e9 * REGAINED } else { 0.0 };
        let margin_bytes = waiting_bytes + regained_bytes + margin::lane_bytes(reading) + share.claimed_bytes;
        let window_bytes = rate * share.rtt_ns / 1e9 + margin_bytes;

        // Far more is missing after a pause or a burst of ACKs. Sending that at once would overfill the queue.
        let missing_bytes = (window_bytes - reading.in_flight_bytes).min(margin_bytes * HIGH_QUEUE);
        let steered = rate + missing_bytes * 1e9 / horizon_ns;
        let wanted = drain.map_or(steered, |step| step.rate_max(reading, rate).min(steered));
        let limit = self.loss_limit.bytes_per_s();
        self.rate = wanted.min(limit).max(least_rate(reading, rate, -missing_bytes));
        self.reason = if !reading.is_backlogged {
            Reason::AppLimited
        } else if wanted > limit {
            Reason::Loss
        } else if has_headroom && drain.is_none() {
            Reason::Headroom
        } else {
            Reason::Queue
        };
    }

    /// How long a change of the rate takes to show in the deliveries. It shows at once in our own queue, but any other
    /// delay postpones it, and a faster reaction would then oscillate.
    fn feedback_ns(&self, reading: &Reading) -> f64 {
        let base_ns = self.base.rtt_ns();
        let delay_ns = reading.smoothed_rtt_ns.min(2.0 * reading.rtt_ns) - base_ns;
        base_ns + delay_ns.clamp(0.0, base_ns * FEEDBACK_RTTS_MAX) / 2.0
    }

    /// Lets the delivery rate fall only if the link was full. Otherwise it would follow each pause of our own.
    fn measure_delivery(&mut self, reading: &Reading, feedback_ns: f64) {
        let is_lossy = |tolerated: f64| reading.lost_bytes > tolerated * reading.delivered_bytes;
        let is_drained = self.base.is_draining() && !is_lossy(DRAIN_LOSS_MAX);
        let is_delayed = reading.upper_rtt_ns() - self.base.rtt_ns() >= self.queue_ns / 2.0;
        // If the receiver has closed its window, nothing is in flight, and the smoothed RTT keeps its last value.
        let has_queue = is_delayed && reading.in_flight_bytes > 0.0;
        let is_full = has_queue || is_lossy(self.loss_limit.tolerated()) || self.reason == Reason::Loss;
        // During a drain or after a pause, we limit the rate ourselves, so a sample is only a lower bound.
        if is_drained || reading.may_show(self.app_limited_at) {
            self.delivery.raise(reading, feedback_ns);
        } else if is_full || reading.per_second(reading.delivered_bytes) >= self.delivery.rate() {
            self.delivery.measure(reading, self.rate, feedback_ns);
        }
    }

    /// Updates the base RTT, the limits that loss sets, and the knowledge of other flows. Returns what a drain asks for.
    fn learn(
        &mut self,
        reading: &Reading,
        intent: &Intent,
        cross_traffic: &mut CrossTraffic,
        fairness: Fairness,
    ) -> Option<DrainStep> {
        if reading.rtt_ns - self.base.rtt_ns() > self.queue_ns * HIGH_QUEUE {
            self.long_queue_at = Some(reading.now);
        }
        // The few lanes that send for a slow application see delayed ACKs, which look like a queue.
        if reading.may_show(self.app_limited_at) {
            self.base.on_app_limited();
            return None;
        }
        // A long queue explains the loss, so it shows no policer.
        if reading.may_show(self.long_queue_at) {
            self.loss_limit.on_long_queue();
        } else {
            self.loss_limit.step(reading, self.delivery.variation());
        }
        let drain = self.base.step(reading, intent);
        // Before the first drain, our own queue cannot be told from that of another flow.
        if self.base.is_measured() {
            let cause =
                self.window_share.record(reading, self.base.rtt_ns(), intent, cross_traffic, fairness);
            self.room.step(reading, cause, intent.queue_ns - intent.lane_ns);
        }
        drain
    }
}

/// The lowest pacing rate. Linux pauses a lane until its last two segments are paid for, even if the rate rises meanwhile.
/// That pause must not outlast the `excess_bytes` that the window wants to drain.
fn least_rate(reading: &Reading, rate: f64, excess_bytes: f64) -> f64 {
    let burst_bytes = 2.0 * reading.segment_bytes * f64::from(reading.busy_lanes.max(2));
    let pause_s = (excess_bytes / rate / 2.0).max(PAUSE_S_MIN);
    let (lowest, highest) = LEAST_RATE_FRACTIONS;
    (burst_bytes / pause_s).clamp(rate * lowest, rate * highest).max(burst_bytes / PAUSE_S_MAX)
}

/// The window is reached within one feedback delay, but no sooner than this many intervals, or the rate would oscillate.
const HORIZON_INTERVALS: f64 = 1.5;
const FEEDBACK_RTTS_MAX: f64 = 3.0;
const CAPACITY_LEAD_MAX: f64 = 1.25;
/// A larger margin cannot help lanes that send less than this fraction of the rate.
const USED: f64 = 0.7;
/// The boost looks for new capacity, so it grows only from this fraction of the recent maximum.
const NEAR_PEAK: f64 = 0.9;
/// The part of the way to the recent maximum that the window jumps.
const REGAINED: f64 = 0.75;
/// More loss during a drain shows that the link itself has slowed down.
const DRAIN_LOSS_MAX: f64 = 0.2;
/// The range of the lowest pacing rate, as fractions of the delivery rate.
const LEAST_RATE_FRACTIONS: (f64, f64) = (0.4, 0.6);
/// The pause of a lane that is always harmless, and the longest one. Below that rate, each lane's own congestion control
/// leads.
const PAUSE_S_MIN: f64 = 0.06;
const PAUSE_S_MAX: f64 = 0.2;
