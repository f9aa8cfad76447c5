//! Detects loss-based cross traffic, such as CUBIC (RFC 9438), at the bottleneck. While it is present, `fair` mode
//! drops to half the estimated capacity and raises its rate only while queueing delay is low.
//!
//! Without this, the controller would treat the other flow's queue as ambient delay (delay that does not depend on our
//! rate), and take the bandwidth that the flow releases after each loss. On a short path, where losses are frequent, it
//! would soon take most of the link.
use dwcp_abi::ipc::Fairness;

use super::fairness::Bounds;
use super::max_filter::MaxFilter;
use super::probe::BandwidthProbe;
use super::steady_state::SEGMENT_BYTES;
use super::{RateController, Reason};
use crate::io::Time;

/// The cross traffic detector.
#[derive(Debug, Default)]
pub(super) struct CrossTraffic {
    /// The highest delivery rate without a large queue, in bytes per second. It covers the last minute, or the minute
    /// before cross traffic was detected.
    capacity: MaxFilter,
    /// EWMA of the delivery rate. Smoothing is needed because jitter makes deliveries bursty.
    carried: f64,
    /// A decaying count of segments lost while the delivery rate was below capacity.
    evidence: f64,
    /// Standing queueing delay measured while we had nearly all of the link, and thus not caused by cross traffic.
    ambient_delay_ns: Time,
    competing: Option<Competing>,
}

/// State while cross traffic is present: counts of consecutive intervals with only random loss, and with heavy loss.
#[derive(Debug, Default, Clone, Copy)]
struct Competing {
    clean: u32,
    lossy: u32,
}

/// The measurements of one interval that the detector uses. Rates are in bytes per second.
#[derive(Debug)]
struct Interval {
    /// The pacing rate.
    rate: f64,
    /// The delivery rate of this interval. `delivered` is its mean with that of the previous interval.
    arrived: f64,
    delivered: f64,
    /// Fraction of bytes that were retransmitted.
    loss: f64,
    /// Segments lost in excess of random loss.
    lost: f64,
    queue_delay_ns: Time,
    queue: Queue,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Queue {
    None,
    Small,
    Large,
}

impl RateController {
    /// Sets the rate if cross traffic is present, and returns whether it is.
    pub(super) fn share_with_cross_traffic(
        &mut self,
        interval_ns: Time,
        delivered: f64,
        queue_delay_ns: Time,
        loss: f64,
    ) -> bool {
        // `background` yields to every queue anyway, and `aggressive` does not leave other flows a share.
        if self.fairness != Fairness::Fair {
            return false;
        }
        let interval = self.measure_interval(interval_ns, delivered, queue_delay_ns, loss);
        self.cross_traffic.record(self.now, &interval, self.jitter.most_sent());
        let was_present = self.cross_traffic.is_present();
        let rate = if was_present {
            self.cross_traffic.competing_rate(&interval, GAIN.max(self.gain_min()))
        } else if self.jitter.is_seen() {
            // Jitter can look like cross traffic.
            None
        } else {
            self.cross_traffic.detect(&interval)
        };
        let Some(rate) = rate else {
            if was_present {
                // The delay drops were caused by the cross traffic, not by jitter.
                self.jitter.reset();
            }
            return false;
        };
        // The other flow's queue invalidates what the steady state has concluded from the delay.
        (self.rate, self.bottleneck_rate, self.ambient_delay_ns) = (rate, rate, 0);
        (self.drain, self.draining) = (None, false);
        (self.probe, self.streak) = (BandwidthProbe::default(), 0);
        self.reason = Reason::Queue;
        true
    }

    fn measure_interval(
        &self,
        interval_ns: Time,
        delivered: f64,
        queue_delay_ns: Time,
        loss: f64,
    ) -> Interval {
        // Ambient delay learned since the detection may be the other flow's queue, so use the earlier value.
        let ambient_delay_ns = if self.cross_traffic.is_present() {
            self.cross_traffic.ambient_delay_ns.max(self.lane_delay_ns())
        } else {
            self.lane_delay_ns()
        };
        let Bounds { low_ns, high_ns } = Bounds::new(self.fairness, self.rtt_min_ns, ambient_delay_ns, 0);
        let queue = if queue_delay_ns > high_ns {
            Queue::Large
        } else if queue_delay_ns < low_ns {
            Queue::None
        } else {
            Queue::Small
        };
        let segments = delivered * interval_ns as f64 / 1e9 / SEGMENT_BYTES;
        let lost = (loss - self.loss * RANDOM_LOSS_FACTOR) * segments;
        // `delivered` is the mean of this interval and the previous one.
        let arrived = 2.0 * delivered - self.latest;
        Interval { rate: self.rate, arrived, delivered, loss, lost, queue_delay_ns, queue }
    }
}

impl CrossTraffic {
    pub(super) const fn is_present(&self) -> bool {
        self.competing.is_some()
    }

    /// Returns to the state without cross traffic.
    pub(super) fn reset(&mut self) {
        (self.competing, self.evidence) = (None, 0.0);
    }

    /// Records an app-limited interval, during which the cross traffic may have stopped. After enough such intervals,
    /// resets the detector and returns the capacity. Without this reset, jobs that are too short to probe for more
    /// bandwidth would stay at half the capacity forever.
    pub(super) fn on_idle(&mut self) -> Option<f64> {
        let competing = self.competing.as_mut()?;
        competing.clean += 1;
        if competing.clean < CLEAN_INTERVALS {
            return None;
        }
        self.reset();
        Some(self.capacity.value())
    }

    fn record(&mut self, now: Time, interval: &Interval, most_sent: f64) {
        if self.carried == 0.0 {
            self.carried = interval.delivered;
        }
        self.carried += (interval.delivered - self.carried) * SMOOTHING;
        let carried = match interval.queue {
            // The capacity cannot be measured while the link is shared, so the last value must not expire.
            _ if self.is_present() => self.capacity.value(),
            Queue::Large => 0.0,
            Queue::None | Queue::Small => self.carried.min(most_sent),
        };
        self.capacity.add(now, carried, MEMORY_NS);
        if !self.is_present() && !self.is_below_capacity(interval) {
            let more_ns = interval.queue_delay_ns.saturating_sub(self.ambient_delay_ns) / AMBIENT_INTERVALS;
            self.ambient_delay_ns = interval.queue_delay_ns.min(self.ambient_delay_ns + more_ns);
        }
        self.evidence *= DECAY;
        if self.is_evidence(interval) {
            self.evidence += interval.lost.max(1.0);
        }
    }

    /// Whether the delivery rate is below capacity.
    fn is_below_capacity(&self, interval: &Interval) -> bool {
        interval.delivered.max(interval.arrived) < self.capacity.value() * CONTENDED_FRACTION
    }

    /// Whether there is a large queue and loss, although the delivery rate is below capacity.
    fn is_evidence(&self, interval: &Interval) -> bool {
        interval.queue == Queue::Large && interval.lost > 0.0 && self.is_below_capacity(interval)
    }

    /// Returns half the capacity if cross traffic is detected. A delivery rate far below the capacity does not count,
    /// because it means that the link itself has slowed down. The current interval must show evidence too, so that
    /// losses from an earlier link outage do not trigger a detection.
    fn detect(&mut self, interval: &Interval) -> Option<f64> {
        let capacity = self.capacity.value();
        let is_slower = interval.delivered.min(interval.arrived) < capacity * SLOWDOWN_FRACTION;
        if self.evidence < EVIDENCE_THRESHOLD || is_slower || !self.is_evidence(interval) {
            return None;
        }
        self.competing = Some(Competing::default());
        Some(capacity / 2.0)
    }

    /// Returns the rate while cross traffic is present. Returns `None` if it has stopped or was misdetected: we have
    /// nearly all of the link, there has been no loss for a long time, or loss is persistently heavy. Without a
    /// queue, the rate rises by `gain`.
    fn competing_rate(&mut self, interval: &Interval, gain: f64) -> Option<f64> {
        let capacity = self.capacity.value();
        let competing = self.competing.as_mut()?;
        competing.clean = if interval.lost > 0.0 { 0 } else { competing.clean + 1 };
        competing.lossy = if interval.loss > HEAVY_LOSS { competing.lossy + 1 } else { 0 };
        if competing.clean >= CLEAN_INTERVALS
            || competing.lossy >= LOSSY_INTERVALS
            || interval.rate > capacity * UNCONTENDED_FRACTION
        {
            self.reset();
            return None;
        }
        Some(match interval.queue {
            Queue::None => interval.rate * (1.0 + gain),
            Queue::Small => interval.rate * (1.0 + GAIN_SMALL_QUEUE),
            // A loss-based flow keeps the queue large whatever we do, so yielding stops at half the capacity.
            Queue::Large => interval.rate.min((interval.arrived * YIELD_FACTOR).max(capacity / 2.0)),
        })
    }
}

const MEMORY_NS: Time = 60_000_000_000;
const SMOOTHING: f64 = 0.1;
/// Loss above this multiple of the usual rate is not random. At 0.1 % loss and 100 Mbit/s, an interval has zero or one
/// lost segment, and occasionally two.
const RANDOM_LOSS_FACTOR: f64 = 4.0;
/// Time constant, in intervals, for accepting a standing delay as ambient. Decreases apply immediately.
const AMBIENT_INTERVALS: Time = 32;
/// Below this fraction of the capacity, another flow may be using the rest. Below `SLOWDOWN_FRACTION`, the link is
/// assumed to have slowed down.
const CONTENDED_FRACTION: f64 = 0.93;
const SLOWDOWN_FRACTION: f64 = 0.4;
/// This many lost segments confirm cross traffic. The count decays by `DECAY` per interval.
const EVIDENCE_THRESHOLD: f64 = 2.0;
const DECAY: f64 = 0.98;
/// Rate increase per interval without a queue. On a long path CUBIC's window grows even more slowly, so we take the
/// bandwidth that CUBIC leaves unused.
const GAIN: f64 = 0.02;
/// Rate increase per interval while the queue is small. Such a queue may be spurious, and without an increase it would
/// hold us at half the capacity. A higher gain would starve the other flow if the buffer holds only 5 ms.
const GAIN_SMALL_QUEUE: f64 = 0.004;
/// Fraction of the delivery rate to send while the queue is large. This gives up any share of the link above one half.
const YIELD_FACTOR: f64 = 0.95;
/// Cross traffic is assumed to have stopped after this many intervals with only random loss. At 1 Gbit/s and 30 ms,
/// CUBIC's window grows for more than ten seconds between losses.
const CLEAN_INTERVALS: u32 = 512;
/// Intervals of heavy loss after which the detection is dropped. CUBIC reacts to loss within one RTT, so longer heavy
/// loss means that the link carries less than half of the estimated capacity.
const LOSSY_INTERVALS: u32 = 6;
const HEAVY_LOSS: f64 = 0.01;
const UNCONTENDED_FRACTION: f64 = 0.95;

#[cfg(test)]
mod tests {
    use super::*;

    /// An interval in which we have all of a 1 MB/s path.
    const UNCONTENDED: Interval = Interval {
        rate: 1e6,
        arrived: 1e6,
        delivered: 1e6,
        loss: 0.0,
        lost: 0.0,
        queue_delay_ns: 0,
        queue: Queue::None,
    };
    const CONTENDED: Interval =
        Interval { arrived: 7e5, delivered: 7e5, loss: 0.1, lost: 9.0, queue: Queue::Large, ..UNCONTENDED };

    fn after(cross_traffic: &mut CrossTraffic, interval: &Interval) -> Option<f64> {
        cross_traffic.record(1, interval, 1e6);
        cross_traffic.detect(interval)
    }

    #[test]
    fn loss_during_an_outage_is_not_cross_traffic() {
        let mut cross_traffic = CrossTraffic::default();
        let still = Interval { arrived: 1e5, delivered: 1e5, ..CONTENDED };
        for interval in [&UNCONTENDED, &still, &UNCONTENDED, &Interval { lost: 0.0, ..CONTENDED }] {
            assert_eq!(after(&mut cross_traffic, interval), None, "{interval:?}");
        }
        assert_eq!(after(&mut cross_traffic, &CONTENDED), Some(5e5));
    }

    #[test]
    fn full_rate_returns_after_enough_idle_intervals() {
        let mut cross_traffic = CrossTraffic::default();
        after(&mut cross_traffic, &UNCONTENDED);
        after(&mut cross_traffic, &CONTENDED);
        assert!(
            (1..CLEAN_INTERVALS).all(|_| cross_traffic.on_idle().is_none()) && cross_traffic.is_present()
        );
        assert_eq!(cross_traffic.on_idle(), Some(1e6));
        assert!(!cross_traffic.is_present());
    }
}
