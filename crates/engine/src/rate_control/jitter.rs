//! Detects delay variation that the path causes itself, as radio links do. Our queue can drain no faster than the
//! bottleneck rate minus the sending rate. If the delay falls faster than that, our queue did not cause it. The
//! controller then undoes its rate cut, and uses the minimum delay of several intervals.
use super::INTERVAL_MIN_NS;
use super::io::{Demand, PathSample};
use crate::io::Time;

#[derive(Debug, Default)]
pub(super) struct Jitter {
    /// RTT of the last interval, or 0 before the first.
    rtt_ns: Time,
    /// Sending rates of the last intervals, in bytes per second. Delivered data was sent one RTT earlier.
    sent: [f64; 4],
    /// A delay drop is in progress. Each drop counts once.
    is_falling: bool,
    /// One bit per recent interval, newest lowest, set if a drop began in it.
    falls: u64,
    /// The unexplained part of the current drop, in nanoseconds.
    fallen_ns: f64,
    /// A decaying maximum of `fallen_ns`.
    amplitude_ns: f64,
    merged: Option<PathSample>,
    /// Number of intervals in `merged`.
    intervals: u32,
}

impl Jitter {
    /// Records a sample. Returns whether the delay has begun to fall faster than a queue can drain through a bottleneck
    /// of `capacity` bytes per second. This applies only after the sender has been backlogged for a while, because slow
    /// handshakes inflate the kernel's smoothed RTT at first.
    pub(super) fn record(&mut self, sample: &PathSample, capacity: f64, is_backlogged: bool) -> bool {
        self.sent.rotate_right(1);
        self.sent[0] = sample.sent_bytes as f64 * 1e9 / sample.interval_ns as f64;
        let fallen_ns = self.rtt_ns.saturating_sub(sample.rtt_ns);
        self.rtt_ns = sample.rtt_ns;
        // The lowest recent sending rate drains the queue fastest. The pacing rate is not used, because lanes that
        // pause send less than it allows, and their draining queue would look like jitter.
        let least = self.sent.iter().copied().fold(f64::MAX, f64::min);
        let drainable_ns =
            (1.0 - least / capacity.max(1.0)).max(0.0) * sample.interval_ns as f64 * SMOOTHING_LAG_FACTOR;
        let error_ns = (sample.rtt_min_ns / 32).max(MEASURABLE_NS) as f64;
        let is_falling = is_backlogged && fallen_ns as f64 > drainable_ns + error_ns;
        self.fallen_ns = if is_falling { self.fallen_ns + fallen_ns as f64 - drainable_ns } else { 0.0 };
        self.amplitude_ns = self.fallen_ns.max(self.amplitude_ns * DECAY);
        let begins = !core::mem::replace(&mut self.is_falling, is_falling) && is_falling;
        self.falls = self.falls << 1 | u64::from(begins);
        begins
    }

    /// Discards the observed drops, because cross traffic caused them.
    pub(super) fn reset(&mut self) {
        (self.falls, self.fallen_ns, self.amplitude_ns) = (0, 0.0, 0.0);
    }

    /// Whether jitter was observed recently.
    pub(super) const fn is_seen(&self) -> bool {
        self.falls != 0
    }

    /// Whether jitter was observed often enough to be expected.
    pub(super) const fn is_frequent(&self) -> bool {
        self.falls.count_ones() >= FREQUENT_DROPS
    }

    /// The delay to expect without any queue of ours. The kernel smooths RTTs, so an observed drop shows only a third
    /// of the real amplitude.
    pub(super) fn ambient_delay_ns(&self) -> Time {
        if self.is_frequent() { (self.amplitude_ns * 3.0) as Time } else { 0 }
    }

    /// The highest recent sending rate, in bytes per second. Deliveries above it come from a draining buffer.
    pub(super) fn most_sent(&self) -> f64 {
        self.sent.iter().copied().fold(0.0, f64::max)
    }

    /// Accumulates a sample. Once there are enough, returns them as one sample with their minimum RTT, since only delay
    /// that is always present is a queue.
    pub(super) fn merge(&mut self, sample: &PathSample) -> Option<PathSample> {
        let merged = match self.merged.take() {
            None => *sample,
            Some(before) => PathSample {
                interval_ns: before.interval_ns + sample.interval_ns,
                delivered_bytes: before.delivered_bytes + sample.delivered_bytes,
                sent_bytes: before.sent_bytes + sample.sent_bytes,
                resent_bytes: before.resent_bytes + sample.resent_bytes,
                rtt_ns: before.rtt_ns.min(sample.rtt_ns),
                // One app-limited interval lowers the delivery rate of the whole merged sample.
                demand: if before.demand == Demand::AppLimited { Demand::AppLimited } else { sample.demand },
                ..*sample
            },
        };
        self.intervals += 1;
        // The intervals of a slow path are long, so fewer of them cover the same time.
        let enough_ns = u64::from(MERGED_INTERVALS) * sample.rtt_min_ns.max(INTERVAL_MIN_NS);
        if self.intervals < MERGED_INTERVALS && merged.interval_ns < enough_ns {
            self.merged = Some(merged);
            return None;
        }
        self.intervals = 0;
        Some(merged)
    }

    /// Whether samples are being accumulated.
    pub(super) const fn is_merging(&self) -> bool {
        self.merged.is_some()
    }

    /// Discards the accumulated samples.
    pub(super) fn discard_merged(&mut self) {
        (self.merged, self.intervals) = (None, 0);
    }
}

/// Smaller changes of the smoothed RTT are measurement noise.
const MEASURABLE_NS: Time = 500_000;
/// The smoothed RTT lags behind the queue, and then catches up by up to this factor. Measured at 100 Mbit/s and 80 ms.
const SMOOTHING_LAG_FACTOR: f64 = 1.5;
/// This many drops in 64 intervals make jitter the norm.
const FREQUENT_DROPS: u32 = 2;
/// Decay of the amplitude per interval. The half-life is 44 intervals.
const DECAY: f64 = 63.0 / 64.0;
/// Number of intervals that are merged on a path with jitter.
const MERGED_INTERVALS: u32 = 4;
