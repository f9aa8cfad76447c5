//! Chooses the number of lanes for a short path, which is not paced. A sample spans dozens of its RTTs, so only the
//! kernel's congestion control reacts in time. One BBR connection fills such a link, and each further one adds its own
//! bursts to the buffer. The path therefore gets one lane, and more only if it is fast or if a trial shows a clear gain:
//! beside other flows, under heavy loss, or if one worker or one connection is the limit.
use dwcp_abi::ipc::Fairness;

use super::PathConfig;
use super::lane_scaling::{Interval, Scaling, TrialRules};

#[derive(Debug)]
pub(super) struct ShortPath {
    scaling: Scaling,
    /// The delivery rates of the last intervals in bytes per second, the newest first.
    rates: [f64; MEASURED_INTERVALS as usize],
    /// The rate for which the path gets a further lane without a trial.
    lane_bytes_per_s: f64,
    /// Consecutive intervals in which such lanes have overflowed the buffer.
    overflows: u32,
}

/// The measurements of one interval.
#[derive(Debug, Clone, Copy)]
pub(super) struct ShortInterval {
    /// The delivery rate, and the path's highest, in bytes per second.
    pub(super) arrived: f64,
    pub(super) peak: f64,
    /// The fraction that was retransmitted.
    pub(super) loss: f64,
    pub(super) fills_link: bool,
}

impl Default for ShortPath {
    fn default() -> Self {
        Self {
            scaling: Scaling::new(1),
            rates: [0.0; _],
            lane_bytes_per_s: LANE_BYTES_PER_S_MIN,
            overflows: 0,
        }
    }
}

impl ShortPath {
    pub(super) fn lanes(&self) -> u16 {
        self.scaling.lanes() as u16
    }

    pub(super) fn step(&mut self, interval: &ShortInterval, config: &PathConfig, fairness: Fairness) {
        let ShortInterval { arrived, peak, loss, fills_link } = *interval;
        self.rates.rotate_right(1);
        self.rates[0] = arrived;
        let delivered = self.recent_rate();
        let is_idle = delivered < IDLE_BYTES_PER_S;
        let is_review_due = self.scaling.is_pause_ending();
        let is_overflowing = self.follow_overflows(delivered, loss);
        let wanted = if is_idle {
            self.lane_bytes_per_s = LANE_BYTES_PER_S_MIN;
            // The next job on a fast path should not start with one worker.
            self.lanes_for(peak).min(self.scaling.lanes())
        } else if is_review_due {
            // The reason for the last gain may be gone. If it is not, the next trial restores the lanes.
            self.lanes_for(delivered).max(self.scaling.lanes() / 2)
        } else {
            self.lanes_for(delivered)
        };
        // On a slow link, a new lane overflows the buffer until its first tasks are sent, long after the trial.
        let is_trial_costly = fills_link && delivered < SLOW_BYTES_PER_S;
        let may_try =
            config.scaling_thousandths > 1000 && fairness != Fairness::Background && !is_trial_costly;
        self.scaling.step(&Interval {
            wanted,
            least: 1,
            most: config.lanes_max.into(),
            scaling_thousandths: SCALING_THOUSANDTHS,
            rules: RULES,
            delivered,
            is_lane_limited: may_try && !is_idle && !is_review_due && self.overflows == 0 && !is_overflowing,
            is_crowded: is_review_due || is_overflowing,
            is_idle,
        });
    }

    /// The highest mean of two consecutive intervals. A timeout just before a trial must not make it look successful.
    fn recent_rate(&self) -> f64 {
        self.rates.windows(2).map(|pair| (pair[0] + pair[1]) / 2.0).fold(0.0, f64::max)
    }

    /// Halves the lanes that the rate alone justifies, if they keep overflowing the buffer. Returns whether it did.
    fn follow_overflows(&mut self, delivered: f64, loss: f64) -> bool {
        // Any lanes beyond that number are on trial or have shown a gain, and goodput comes first.
        let is_unproven = (2..=self.lanes_for(delivered)).contains(&self.scaling.lanes());
        let is_overflow = is_unproven && loss > OVERFLOW_LOSS && self.lane_bytes_per_s < LANE_BYTES_PER_S_MAX;
        self.overflows = if is_overflow { self.overflows + 1 } else { 0 };
        if self.overflows < OVERFLOW_INTERVALS {
            return false;
        }
        self.overflows = 0;
        self.lane_bytes_per_s *= 2.0;
        true
    }

    fn lanes_for(&self, bytes_per_s: f64) -> u64 {
        ((bytes_per_s / self.lane_bytes_per_s) as u64).saturating_add(1)
    }
}

/// A faster lane empties its socket whenever its worker is held up for a few milliseconds.
const LANE_BYTES_PER_S_MIN: f64 = 32e6;
/// About what one worker can send.
const LANE_BYTES_PER_S_MAX: f64 = 512e6;
const SLOW_BYTES_PER_S: f64 = 2e6;
const OVERFLOW_LOSS: f64 = 0.03;
/// The startup of a new lane causes loss for a shorter time.
const OVERFLOW_INTERVALS: u32 = 2;
/// The pings of idle lanes stay below this rate.
const IDLE_BYTES_PER_S: f64 = 16_000.0;
const MEASURED_INTERVALS: u32 = 6;
const SCALING_THOUSANDTHS: u64 = 2000;
/// Twice the lanes must deliver a third more. Beside other flows, that succeeds only while the path has less than half
/// of the link. A failed trial causes retransmissions, so the next one waits for eight seconds.
const RULES: TrialRules = TrialRules {
    limited_intervals: MEASURED_INTERVALS,
    feedback_intervals: 4,
    pause_intervals: 160,
    gain_fraction: 1.0 / 3.0,
};
