//! The steady state, run once per interval. The rate rises while the path has headroom, and drops to the delivery rate
//! if we cause a standing queue or heavy loss.
use dwcp_abi::ipc::Fairness;

use super::drain::{Drain, EFFECT_INTERVALS};
use super::fairness::{Bounds, GAIN_MODEST};
use super::probe::{self, BandwidthProbe, ProbeDecision};
use super::{BACKLOGGED_INTERVALS, DRAIN, LOSS_JUMP, RateController, Reason, USED};
use crate::io::Time;

impl RateController {
    pub(super) fn steer(&mut self, interval_ns: Time, delivered: f64, queue_delay_ns: Time, loss: f64) {
        if self.backlogged_intervals == 0 {
            // The rate may have been raised beyond any that the path has delivered, so the next burst starts lower.
            // With cross traffic, this would take from short jobs every increase that they have gained.
            if !self.cross_traffic.is_present() {
                self.rate = self.rate.min(self.delivered_long.value().max(self.bottleneck_rate * DRAIN));
            }
            self.reason = Reason::AppLimited;
        }
        // The samples still reflect the app-limited period: the few lanes that sent saw delayed ACKs, which look like a
        // queue. Steering by them would lower the rate to the sender's own speed.
        if self.backlogged_intervals < BACKLOGGED_INTERVALS {
            if let Some(carried) = self.cross_traffic.on_idle() {
                (self.rate, self.bottleneck_rate) = (carried, carried);
            }
            (self.drain, self.probe) = (None, BandwidthProbe::default());
            return;
        }
        self.scavenger.record(self.now, delivered);
        let is_contended =
            self.fairness == Fairness::Background && self.scavenger.is_present(delivered.max(self.latest));
        // `background` accepts no ambient delay. Once it has yielded, its own lanes are slow enough to see delayed
        // ACKs, which would keep it from rising again.
        let ack_delay_ns = if is_contended { self.ack_delay_ns(delivered) } else { 0 };
        let before_ns = self.queue_delay_ns;
        self.update_ambient_delay(delivered, queue_delay_ns);
        // The half RTT that `aggressive` tolerates already covers part of the lanes' own delay.
        let covered_ns = if self.fairness == Fairness::Aggressive { self.rtt_min_ns / 2 } else { 0 };
        let lane_delay_ns = self.lane_delay_ns().saturating_sub(covered_ns);
        // Cap the allowance for jitter, so that a real queue cannot persist forever.
        let ambient_delay_ns = self
            .ambient_delay_ns
            .max(self.jitter.ambient_delay_ns().min(self.rtt_min_ns / 2))
            .max(lane_delay_ns);
        let mut bounds = Bounds::new(self.fairness, self.rtt_min_ns, ambient_delay_ns, ack_delay_ns);
        // A slow path needs a wider range, but a range that is wide for its buffer would hide the queue.
        let width_ns = self.segments_ns(RANGE_SEGMENTS).min(self.deepest_queue_ns / 4);
        bounds.high_ns = bounds.high_ns.max(bounds.low_ns + width_ns);
        let Bounds { low_ns: low, high_ns: high } = bounds;
        // This bypasses `cut_rate`, which would find that the other flows' queue does not drain, and undo its cuts.
        if is_contended && queue_delay_ns > high {
            return self.yield_to_others();
        }
        if self.share_with_cross_traffic(interval_ns, delivered, queue_delay_ns, loss) {
            return;
        }
        // The samples lag, so cutting until they show a short queue would leave the link idle. Predict the delay of
        // data sent now by assuming that the queue shrinks as much as in the last interval. Until half of the queue has
        // drained, a decrease may be only jitter.
        let next_ns = queue_delay_ns.saturating_sub(before_ns.saturating_sub(queue_delay_ns));
        let has_shrunk = self.drain.is_some_and(|drain| queue_delay_ns <= drain.queue_delay_ns / 2);
        let is_draining = self.draining && has_shrunk && next_ns <= high;
        if queue_delay_ns > high && !is_draining || self.is_lossy(loss) {
            self.cut_rate(interval_ns, delivered, queue_delay_ns, loss, bounds);
            return;
        }
        self.drain = None;
        if core::mem::take(&mut self.draining) {
            // The rate was below the bottleneck rate only to drain the queue.
            self.rate = self.rate.max(self.bottleneck_rate);
            self.probe = BandwidthProbe::default();
        } else if queue_delay_ns > low && self.rate > self.bottleneck_rate || self.probe.is_running() {
            self.streak = 0;
            self.hold(delivered, queue_delay_ns);
        } else if delivered > self.rate * USED {
            self.probe = BandwidthProbe::default();
            let gain = if is_contended && self.scavenger.may_return() { GAIN_MODEST } else { self.gain() };
            let lead = LEAD_MAX.max(1.0 + gain);
            // A rate far above the delivery rate would be untested, and would flood the buffer once the lanes use it.
            self.rate = (self.rate * (1.0 + gain)).min(self.delivered.value() * lead);
            self.reason = Reason::Headroom;
        }
    }

    /// Yields the path to other flows, down to the minimum rate.
    fn yield_to_others(&mut self) {
        (self.drain, self.draining, self.probe, self.streak) = (None, false, BandwidthProbe::default(), 0);
        if let Some(rate) = self.scavenger.back_off(self.rate) {
            (self.rate, self.bottleneck_rate) = (rate, rate);
            self.reason = Reason::Queue;
        }
    }

    /// Cuts the rate below the delivery rate. If earlier cuts did not reduce the delay, treats it as ambient instead.
    fn cut_rate(
        &mut self,
        interval_ns: Time,
        delivered: f64,
        queue_delay_ns: Time,
        loss: f64,
        bounds: Bounds,
    ) {
        let Bounds { low_ns: low, high_ns: high } = bounds;
        self.probe = BandwidthProbe::default();
        self.streak = 0;
        let initial = Drain {
            rate: self.rate,
            bottleneck_rate: delivered,
            queue_delay_ns,
            least_ns: queue_delay_ns,
            expected_drop_ns: 0.0,
            latest: [self.rate; 2],
            // The first cut has no earlier cut to wait for.
            intervals: EFFECT_INTERVALS,
        };
        let drain = self.drain.get_or_insert(initial);
        drain.advance(interval_ns, self.rate, delivered);
        drain.least_ns = drain.least_ns.min(queue_delay_ns);
        if queue_delay_ns > high && drain.has_failed(queue_delay_ns, self.rtt_min_ns) {
            // The queue is not ours, so the cuts are undone. The bottleneck rate was estimated from the same delay, so
            // it is moved up to let the rate rise again.
            self.ambient_delay_ns = drain.least_ns;
            self.rate = self.rate.max(drain.rate);
            self.bottleneck_rate = self.rate * LEAD_MAX;
            self.reason = Reason::Headroom;
            (self.drain, self.draining) = (None, false);
            self.resume_startup();
            return;
        }
        if !drain.may_cut(self.rate, delivered) {
            return;
        }
        drain.intervals = 0;
        // With a standing queue, the delivery rate equals the bottleneck rate.
        self.bottleneck_rate = delivered.max(self.latest);
        // A slow path drains its queue over four of its long samples, so that noise does not cause a deep cut. If the
        // buffer is nearly full, the delay understates the excess, and the queue is drained within four RTTs.
        let has_room = queue_delay_ns < self.deepest_queue_ns / 2;
        let drain_ns = 4 * if has_room { self.feedback_ns() } else { self.rtt_min_ns };
        let excess = queue_delay_ns.saturating_sub(low) as f64 / drain_ns as f64;
        // A low delivery rate with little delay means that the lanes are pausing by themselves, as in BBR's ProbeRTT.
        // The path is not slower then, so the rate falls by at most 15 %.
        let is_ours = queue_delay_ns > self.rtt_min_ns / 4 || self.is_lossy(loss);
        let least = self.rate * if is_ours { 0.5 } else { 0.85 };
        let cut = (self.bottleneck_rate * (1.0 - excess.clamp(CUT_MIN, CUT_MAX))).max(least);
        self.rate = self.rate.min(cut);
        self.draining = true;
        self.reason = if queue_delay_ns > high { Reason::Queue } else { Reason::Loss };
    }

    /// Handles a small standing queue at a rate above the last known bottleneck rate.
    fn hold(&mut self, delivered: f64, queue_delay_ns: Time) {
        match self.probe.step(self.rate, delivered, queue_delay_ns, self.rtt_min_ns) {
            ProbeDecision::Wait => {}
            ProbeDecision::Try => self.rate *= 1.0 + probe::STEP,
            ProbeDecision::Delivered => {
                // The bottleneck rate is higher than estimated.
                self.bottleneck_rate = self.rate * LEAD_MAX;
                self.reason = Reason::Headroom;
            }
            ProbeDecision::Full => {
                // The path is full, so the delay that was accepted as ambient may be our own queue.
                self.ambient_delay_ns = 0;
                self.bottleneck_rate = delivered;
                self.rate = self.rate.min(delivered * DRAIN);
                self.draining = true;
                self.reason = Reason::Queue;
            }
        }
    }

    /// Whether loss is far above the usual rate, which indicates a policer or a buffer too small to show a queue.
    fn is_lossy(&self, loss: f64) -> bool {
        loss > LOSS_JUMP && loss > self.loss * 4.0
    }

    /// The next rate increase. It is small near the last known bottleneck rate, because a queue is likely to form
    /// there. At any other rate it doubles with each step, so that freed capacity is found quickly.
    fn gain(&mut self) -> f64 {
        let initial = GAIN_INITIAL.max(self.gain_min());
        if self.rate > self.bottleneck_rate * 0.94 && self.rate < self.bottleneck_rate * 1.06 {
            self.streak = 0;
            return initial;
        }
        let gain = initial * f64::from(1u32 << self.streak.min(5));
        self.streak += 1;
        // The intervals of a slow path are several RTTs long, so its steps must be larger to rise as fast.
        gain.min(if initial > GAIN_INITIAL { SLOW_GAIN_MAX } else { GAIN_MAX })
    }

    /// The least rate increase that a sample can show. On a slow path, a smaller one adds less than a segment to an
    /// interval, and the path would need many seconds to take up capacity that another sender has freed.
    pub(super) fn gain_min(&self) -> f64 {
        // A small buffer would drop the additional segments of a larger step.
        if !self.has_deep_buffer() {
            return 0.0;
        }
        let interval_bytes = self.rate * self.feedback_ns() as f64 / 1e9;
        // After the link has slowed down, the intervals are still as short as the old rate allowed.
        (STEP_SEGMENTS * SEGMENT_BYTES / interval_bytes.max(1.0)).min(STEP_GAIN_MAX)
    }

    /// Whether the bottleneck has shown that it can queue a few more segments of a slow path without loss.
    fn has_deep_buffer(&self) -> bool {
        self.deepest_queue_ns >= DEEP_BUFFER_NS
    }

    /// Updates the ambient delay. The delay comes from jitter or cross traffic if it persists while we send well below
    /// the recent delivery rate and all our data arrives. Yielding further would drive the rate to zero.
    fn update_ambient_delay(&mut self, delivered: f64, queue_delay_ns: Time) {
        let is_quiet = self.rate < self.delivered_long.value() * 0.85
            && (self.rate * 0.9..self.rate * 1.03).contains(&delivered);
        let is_draining = queue_delay_ns < self.queue_delay_ns - self.queue_delay_ns / 16;
        self.queue_delay_ns = queue_delay_ns;
        if queue_delay_ns < self.ambient_delay_ns {
            self.ambient_delay_ns -= (self.ambient_delay_ns - queue_delay_ns) / 2;
        } else if is_quiet && !is_draining {
            self.ambient_delay_ns += (queue_delay_ns - self.ambient_delay_ns) / 8;
        }
        // Decay the estimate, so that a wrong one is corrected.
        self.ambient_delay_ns -= self.ambient_delay_ns / 256;
    }

    /// The delay that the lanes cause even on a link that is not full. Linux sends at least two segments at a time
    /// (`tcp_min_tso_segs`), and lanes with equal rates send them at the same moment. A lane that sends single segments
    /// waits as long for a delayed ACK. A lower rate does not reduce this delay, so it must not lead to a cut.
    pub(super) fn lane_delay_ns(&self) -> Time {
        // Each slow hop also stores a burst before it forwards it, which the short packets of a handshake do not show.
        let bursts = f64::from(self.busy_lanes) + if self.has_deep_buffer() { SLOW_HOPS } else { 0.0 };
        (2.0 * SEGMENT_BYTES * bursts / self.rate.max(1.0) * 1e9).min(DELAYED_ACK_NS) as Time
    }

    /// How long slow lanes may delay an ACK while they wait for a second segment.
    fn ack_delay_ns(&self, delivered: f64) -> Time {
        let gap_ns = SEGMENT_BYTES * self.scaling.lanes().max(self.busy_lanes.into()) as f64
            / delivered.max(1.0)
            * 1e9;
        gap_ns.min(DELAYED_ACK_NS) as Time
    }
}

const GAIN_INITIAL: f64 = 0.01;
const GAIN_MAX: f64 = 0.25;
const SLOW_GAIN_MAX: f64 = 0.5;
/// The segments that a rate increase adds to an interval at least.
const STEP_SEGMENTS: f64 = 1.5;
const STEP_GAIN_MAX: f64 = 0.15;
/// The sender's uplink and the receiver's downlink.
const SLOW_HOPS: f64 = 2.0;
const DEEP_BUFFER_NS: Time = 25_000_000;
const LEAD_MAX: f64 = 1.25;
const CUT_MIN: f64 = 0.02;
const CUT_MAX: f64 = 0.3;
pub(super) const SEGMENT_BYTES: f64 = 1448.0;
/// The queue changes by two segments at a time, so a slow path would often miss a narrower target range.
const RANGE_SEGMENTS: f64 = 4.0;
const DELAYED_ACK_NS: f64 = 40_000_000.0;
