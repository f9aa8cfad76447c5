//! The startup phase: the rate limit doubles every RTT until a queue builds up and the delivery rate stops growing.
//! Delay alone is not enough to end it, because the kernel's smoothed RTT still reflects the handshakes. If no queue
//! ever builds up, startup does not end, and its limit stays ahead of the delivery rate.
use crate::io::Time;

use super::{BACKLOGGED_INTERVALS, QUEUE_NOISE_NS};

/// The state of the startup phase.
#[derive(Debug)]
pub(super) struct Startup {
    /// The highest delivery rate of any interval, in bytes per second.
    peak: f64,
    /// The delivery rate of the last interval, in bytes per second.
    latest: f64,
    /// The delivery rate is still growing.
    is_growing: bool,
    /// The peak rate before an idle period, until it is exceeded.
    previous: Option<f64>,
    /// The longest run of backlogged intervals.
    backlogged_intervals: u32,
    /// The last interval was part of such a run, and measured the path.
    was_backlogged: bool,
    /// Consecutive intervals in which the path looked full.
    full: u32,
    /// The number of further intervals whose delivery rate reflects the in-flight limit.
    inflight_limited_intervals: u32,
    /// The rate limits of the last two intervals; 0 means unlimited.
    allowed: [f64; 2],
}

/// The measurements of one interval that startup uses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Interval {
    /// The delivery rate, in bytes per second.
    pub(super) arrived: f64,
    /// Fraction of bytes that were retransmitted.
    pub(super) loss: f64,
    pub(super) queue_delay_ns: Time,
    pub(super) rtt_min_ns: Time,
    /// Consecutive backlogged intervals; 0 if this one was app-limited.
    pub(super) backlogged_intervals: u32,
    /// The minimum number of lanes that start together.
    pub(super) lanes: u16,
}

impl Default for Startup {
    fn default() -> Self {
        Self {
            peak: 0.0,
            latest: 0.0,
            is_growing: true,
            previous: None,
            backlogged_intervals: 0,
            was_backlogged: false,
            full: 0,
            inflight_limited_intervals: 0,
            allowed: [0.0; 2],
        }
    }
}

impl Startup {
    /// Whether the delivery rate is still growing.
    pub(super) fn is_growing(&self) -> bool {
        self.is_growing
    }

    pub(super) fn on_inflight_limited(&mut self) {
        self.inflight_limited_intervals = INFLIGHT_LIMIT_LAG_INTERVALS;
    }

    /// Whether the in-flight limit may have held back the data that arrives now, at `arrived` bytes per second.
    fn is_inflight_limited(&self, arrived: f64) -> bool {
        // On a slow path the limit always keeps lanes idle, although the other lanes fill the path.
        self.inflight_limited_intervals > 0 && arrived.max(self.peak) > SLOW_PATH_BYTES_PER_S
    }

    /// The highest delivery rate of any interval, in bytes per second.
    pub(super) fn peak(&self) -> f64 {
        self.peak
    }

    /// The current rate limit in bytes per second, or `None` if unlimited.
    pub(super) fn rate_limit(&self) -> Option<f64> {
        (self.allowed[1] > 0.0).then_some(self.allowed[1])
    }

    /// Records an interval. Returns the path's capacity in bytes per second once it is found.
    pub(super) fn step(&mut self, interval: &Interval) -> Option<f64> {
        let &Interval { arrived, loss, queue_delay_ns, rtt_min_ns, backlogged_intervals, .. } = interval;
        // Under the in-flight limit, the rate grows in steps. A pause between two steps does not show a full path,
        // unless the delay is too high for jitter.
        let is_held_back = self.is_inflight_limited(arrived) && queue_delay_ns < rtt_min_ns * 3 / 4;
        let full_intervals_min = if is_held_back { DOUBTFUL_INTERVALS } else { 1 };
        self.inflight_limited_intervals = self.inflight_limited_intervals.saturating_sub(1);
        self.is_growing = arrived > self.peak * GROWING;
        // The sender has paused before the path was full. The lanes keep their windows, so without a remembered rate
        // the next job would start with a burst that builds a queue.
        // A sender that only falls behind for a moment, as it does while it starts new lanes, has not paused.
        let is_brief_lag =
            backlogged_intervals == 0 && self.was_backlogged && self.is_growing && self.previous.is_none();
        self.was_backlogged = backlogged_intervals >= BACKLOGGED_INTERVALS;
        let has_paused = backlogged_intervals == 0 && !is_brief_lag;
        if has_paused && self.backlogged_intervals >= BACKLOGGED_INTERVALS {
            self.previous = Some(self.peak);
        } else if self.previous.is_some_and(|previous| arrived > previous * SURPASSED) {
            self.previous = None;
        }
        self.backlogged_intervals = self.backlogged_intervals.max(backlogged_intervals);
        self.peak = self.peak.max(arrived);
        let is_queued = queue_delay_ns > (rtt_min_ns / 4).max(QUEUE_NOISE_NS);
        // A queue counts only once the delivery rate has stopped growing, because slow handshakes inflate the smoothed
        // RTT. A delay of more than two RTTs counts regardless.
        let is_full =
            (is_queued || loss > LOSS_LIKELY) && !self.is_growing || queue_delay_ns > rtt_min_ns * 2;
        self.full = if is_full { self.full + 1 } else { 0 };
        // Shortly after an app-limited period, the peak may show the sender's speed instead of the path's.
        if backlogged_intervals >= BACKLOGGED_INTERVALS
            && (self.full >= full_intervals_min || loss > LOSS_CERTAIN)
        {
            return Some(self.peak);
        }
        let next = if has_paused { self.previous.unwrap_or(0.0) } else { self.next(interval) };
        self.allowed = [self.allowed[1], next];
        self.latest = arrived;
        None
    }

    /// Computes the next rate limit.
    ///
    /// BBR's own startup overflows a buffer of one bandwidth-delay product and retransmits a tenth or more, so growth
    /// is limited to doubling. Delivered data was sent one RTT ago. The current limit therefore doubles, even before it
    /// is reached, in two cases: the delivered data used all of the limit that applied when it was sent, or the lanes
    /// are doubling their rate by themselves. A job that follows another starts at the previous rate, because the lanes
    /// still have their windows.
    fn next(&self, interval: &Interval) -> f64 {
        let is_near = interval.queue_delay_ns > (interval.rtt_min_ns / 8).max(QUEUE_NOISE_NS);
        let growth = match self.previous {
            // There is no feedback yet for data sent after the idle period.
            Some(_) if interval.backlogged_intervals < BACKLOGGED_INTERVALS => 1.0,
            // The path may have been full at the previous peak.
            Some(_) => GROWING_AGAIN,
            None if is_near => GROWING_SLOWLY,
            None => DOUBLING,
        };
        let [before, latest] = self.allowed;
        let is_doubling = self.latest > 0.0 && interval.arrived > self.latest * DOUBLES;
        let is_used = is_doubling || before > 0.0 && interval.arrived > before * USED;
        let ahead = if self.is_clear_long_fat_path(interval) {
            // Each RTT of startup is expensive here, so the limit never slows the doubling while there is no queue.
            self.peak * DOUBLING_LEAD
        } else if is_used && !is_near && self.previous.is_none() {
            // The delivery rate lags, so a limit that follows only the peak would hold the lanes back.
            (latest * 2.0).min(interval.arrived * LEAD_MAX)
        } else {
            0.0
        };
        let windows = FREE_WINDOWS * f64::from(interval.lanes) * INITIAL_WINDOW_BYTES;
        (self.peak * growth).max(ahead).max(windows * 1e9 / interval.rtt_min_ns.max(1) as f64)
    }

    /// Whether this is the first startup of a long fat network (RFC 7323) that shows neither a queue nor much loss.
    fn is_clear_long_fat_path(&self, interval: &Interval) -> bool {
        let is_long_and_fat = interval.rtt_min_ns >= VERY_LONG_RTT_NS && self.peak >= FAT_BYTES_PER_S;
        let is_clear = interval.queue_delay_ns < interval.rtt_min_ns / 32 && interval.loss < CLEAR_LOSS_MAX;
        is_long_and_fat && is_clear && self.previous.is_none()
    }
}

/// Growth per interval below which the lanes are no longer doubling.
const GROWING: f64 = 1.25;
/// The growth allowed if a queue seems to be forming.
const GROWING_SLOWLY: f64 = 1.5;
/// The growth allowed after an idle period, until the previous peak is exceeded.
const GROWING_AGAIN: f64 = 1.25;
const SURPASSED: f64 = 1.12;
/// The normal growth per interval. It is slightly above the lanes' own growth, so that a late measurement does not hold
/// them back.
const DOUBLING: f64 = 2.2;
/// How far the limit may lead the delivery rate, whose feedback lags by two RTTs. A larger lead reaches capacity
/// sooner, but loses more once the path is full. Measured at 1 Gbit/s and 100 ms.
const LEAD_MAX: f64 = 3.0;
/// The lead that allows two doublings during the two RTTs of feedback.
const DOUBLING_LEAD: f64 = 4.0;
/// From this RTT on, the startup of a fast path takes two seconds or more.
const VERY_LONG_RTT_NS: Time = 180_000_000;
/// A slower path is full after a few RTTs, so a larger lead would only add loss.
const FAT_BYTES_PER_S: f64 = 3.5e6;
const CLEAR_LOSS_MAX: f64 = 0.003;
/// Fraction of the limit that counts as fully used, since an interval is not exactly one RTT.
const USED: f64 = 0.8;
/// Growth per interval that shows lanes in unrestricted slow start.
const DOUBLES: f64 = 1.6;
/// A lane's initial window (RFC 6928).
const INITIAL_WINDOW_BYTES: f64 = 14_600.0;
/// The lowest limit, in initial windows per lane and RTT. It lets the lanes double their windows twice before any
/// measurement, because feedback lags by two RTTs.
const FREE_WINDOWS: f64 = 4.0;
/// Lanes that the in-flight limit has kept idle start with their initial window, and need this many intervals to deliver
/// as much as the others.
const INFLIGHT_LIMIT_LAG_INTERVALS: u32 = 6;
/// Up to 10 Mbit/s, the initial windows of a few lanes fill a path with an RTT of tens of milliseconds.
const SLOW_PATH_BYTES_PER_S: f64 = 1.25e6;
/// Intervals for which a path must look full if the in-flight limit may be the cause. HyStart++ examines a doubtful slow
/// start for this many rounds (RFC 9406, 4.3).
const DOUBTFUL_INTERVALS: u32 = 8;
/// A retransmission ratio that ends startup if the delivery rate does not grow. A policer shows no queue.
const LOSS_LIKELY: f64 = 0.05;
/// A retransmission ratio that only a buffer overflow explains.
const LOSS_CERTAIN: f64 = 0.2;
