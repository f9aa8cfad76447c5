//! Chooses the number of lanes for a path. It starts from the bandwidth-delay product, and adds lanes (50 % per trial
//! by default) for as long as they raise the delivery rate.
use super::{BACKLOGGED_INTERVALS, LOSSY, PathConfig};
use crate::io::Time;

/// The lane count, and the current trial of a higher one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scaling {
    lanes: u64,
    /// Consecutive intervals in which the lanes were the limit.
    lane_limited_intervals: u32,
    trial: Option<Trial>,
    /// Intervals until the next trial is allowed.
    pause: u32,
}

#[derive(Debug, Clone, Copy)]
struct Trial {
    from: u64,
    /// The delivery rate before the trial, in bytes per second.
    before: f64,
    /// Intervals since lanes were last added.
    intervals: u32,
}

/// When a trial starts, and how it is judged.
#[derive(Debug, Clone, Copy)]
pub(super) struct TrialRules {
    /// Intervals for which the lanes must be the limit before a trial starts.
    pub(super) limited_intervals: u32,
    /// Intervals that new lanes get to grow from their initial ten segments.
    pub(super) feedback_intervals: u32,
    /// Intervals to wait after a failed trial.
    pub(super) pause_intervals: u32,
    /// The fraction of a proportional gain that a trial must achieve.
    pub(super) gain_fraction: f64,
}

/// The measurements of one interval that lane scaling uses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Interval {
    /// The lane count that the bandwidth-delay product requires.
    pub(super) wanted: u64,
    /// The minimum lane count. `most` is the maximum.
    pub(super) least: u64,
    pub(super) most: u64,
    /// The factor by which a trial raises the lane count, in thousandths.
    pub(super) scaling_thousandths: u64,
    pub(super) rules: TrialRules,
    /// The delivery rate, in bytes per second.
    pub(super) delivered: f64,
    /// The delivery rate is below the pacing rate, and no queue explains it.
    pub(super) is_lane_limited: bool,
    /// The path is full, and its rate is far too low for this many lanes.
    pub(super) is_crowded: bool,
    /// The sender has paused, so the congestion windows are lost anyway.
    pub(super) is_idle: bool,
}

impl Scaling {
    pub(super) const fn new(lanes: u64) -> Self {
        Self { lanes, lane_limited_intervals: 0, trial: None, pause: 0 }
    }

    pub(super) fn lanes(&self) -> u64 {
        self.lanes
    }

    /// Whether the next interval is the last one of the pause after a failed trial.
    pub(super) fn is_pause_ending(&self) -> bool {
        self.pause == 1
    }

    /// Updates the lane count. Small changes are ignored, because a new lane has no congestion window yet and a removed
    /// lane loses its window. For the same reason, the count drops only if the sender is idle, or if the lanes are so
    /// slow that their windows hardly matter.
    pub(super) fn step(&mut self, interval: &Interval) {
        self.follow(interval);
        // The operator's bounds apply immediately.
        self.lanes = self.lanes.max(interval.least).min(interval.most);
    }

    fn follow(&mut self, interval: &Interval) {
        self.pause = self.pause.saturating_sub(1);
        self.lane_limited_intervals =
            if interval.is_lane_limited { self.lane_limited_intervals + 1 } else { 0 };
        let more = (self.lanes * interval.scaling_thousandths).div_ceil(1000).min(interval.most);
        // The path needs at least a third more lanes than it has.
        let is_short = 3 * interval.wanted >= 4 * self.lanes;
        if let Some(trial) = &mut self.trial {
            trial.intervals += 1;
            // New lanes need time to grow their windows. If the sender is idle, waiting would show nothing more.
            if trial.intervals < interval.rules.feedback_intervals && !interval.is_idle {
                return;
            }
            let is_small = (self.lanes as f64) < trial.from as f64 * TRIAL_FACTOR_MIN;
            // The gain of a small step cannot be distinguished from noise, so the trial is extended first.
            if is_small && more > self.lanes && !is_short && !interval.is_idle {
                (self.lanes, trial.intervals) = (more, 0);
                return;
            }
            // The new lanes have gained too little, so they are removed, and the next trial waits.
            if interval.delivered < trial.before * interval.required_gain(trial.from, self.lanes) {
                (self.lanes, self.pause) = (trial.from, interval.rules.pause_intervals);
            }
            (self.trial, self.lane_limited_intervals) = (None, 0);
            return;
        }
        let has_idle_surplus = interval.is_idle && 3 * interval.wanted <= 2 * self.lanes;
        if is_short || interval.is_crowded || has_idle_surplus {
            self.lanes = interval.wanted;
        } else if self.lane_limited_intervals >= interval.rules.limited_intervals
            && self.pause == 0
            && more > self.lanes
        {
            // The lanes should suffice, but they are still the limit. Only a trial shows whether more of them help.
            self.trial = Some(Trial { from: self.lanes, before: interval.delivered, intervals: 0 });
            self.lanes = more;
        }
    }
}

impl Interval {
    /// The factor by which a trial must raise the delivery rate. If the maximum lane count truncated the trial, the
    /// requirement shrinks accordingly.
    fn required_gain(&self, from: u64, lanes: u64) -> f64 {
        let wanted = (self.scaling_thousandths as f64 / 1000.0).max(TRIAL_FACTOR_MIN);
        let more = if lanes < self.most { wanted } else { wanted.min(lanes as f64 / from as f64) };
        1.0 + (more - 1.0) * self.rules.gain_fraction
    }
}

/// What the controller knows about a path. Rates are in bytes per second.
#[derive(Debug, Clone, Copy)]
pub(super) struct PathFacts {
    pub(super) config: PathConfig,
    pub(super) stage: Stage,
    /// The delivery rate, and its recent maximum.
    pub(super) delivered: f64,
    pub(super) peak: f64,
    /// The RTT without our queue.
    pub(super) rtt_ns: Time,
    pub(super) queue_delay_ns: Time,
    pub(super) loss: f64,
    pub(super) backlogged_intervals: u32,
}

/// What limits the delivery rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Startup, while the delivery rate grows.
    Doubling,
    /// Startup, while the delivery rate does not grow.
    Stagnant,
    /// After startup, the lanes send less than they may.
    BelowRate,
    /// After startup, the lanes use the pacing rate.
    AtRate,
    /// After startup, the link is full.
    Full,
}

impl PathFacts {
    pub(super) fn interval(&self, lanes: u64) -> Interval {
        // More lanes help only if neither the sender nor the bottleneck explains the low delivery rate.
        let is_lane_limited = self.backlogged_intervals >= BACKLOGGED_INTERVALS
            && matches!(self.stage, Stage::Stagnant | Stage::BelowRate)
            && self.queue_delay_ns < self.rtt_ns / 16;
        let useful = self.useful_lanes();
        let least = u64::from(self.config.lanes_min).min(useful);
        Interval {
            wanted: self.target_lanes().clamp(least, useful),
            least,
            most: self.config.lanes_max.into(),
            scaling_thousandths: self.config.scaling_thousandths.into(),
            rules: PACED_RULES,
            delivered: self.delivered,
            is_lane_limited,
            is_crowded: self.stage == Stage::Full && 3 * useful <= 2 * lanes,
            // Lanes that still deliver most of the recent rate have their windows, even if the sender lags.
            is_idle: self.backlogged_intervals == 0 && self.delivered <= self.peak / 2.0,
        }
    }

    /// The lane count that fills the path with windows that any kernel allows.
    fn target_lanes(&self) -> u64 {
        // A new lane needs ten RTTs to become useful, so it is opened before the rate doubles again.
        let is_doubling = self.stage == Stage::Doubling && self.queue_delay_ns < self.rtt_ns / 16;
        let rtt_s = self.rtt_ns as f64 / 1e9;
        let bdp_bytes = self.peak * rtt_s * if is_doubling { STARTUP_LEAD } else { 1.0 };
        let window_bytes = if self.loss > LOSSY { LOSSY_LANE_WINDOW_BYTES } else { LANE_WINDOW_BYTES };
        let expected_rate =
            if is_doubling { (self.peak * EARLY_LEAD).min(EARLY_BYTES_PER_S_MAX) } else { 0.0 };
        let early_lanes = expected_rate * rtt_s / LANE_WINDOW_BYTES;
        (bdp_bytes / window_bytes).max(early_lanes) as u64 + 1
    }

    /// The number of lanes that the rate can keep busy. Each lane must finish a slice quickly, because the end of an
    /// object waits for the slowest lane, and slow lanes suffer from delayed ACKs.
    fn useful_lanes(&self) -> u64 {
        // Loss keeps the windows small, so more lanes help for as long as each is fast enough to avoid delayed ACKs.
        let most = if self.loss > LOSSY {
            (self.peak / LANE_RATE_BYTES_PER_S) as u64
        } else {
            (self.peak * (2 * self.rtt_ns).max(SLICE_NS) as f64 / 1e9 / SLICE) as u64
        };
        let (configured, lanes_max) = (u64::from(self.config.lanes_min), u64::from(self.config.lanes_max));
        // During startup, a low rate does not yet mean that the path is slow. More lanes also speed up slow start, since
        // each begins with ten segments (RFC 6928).
        let is_starting = matches!(self.stage, Stage::Doubling | Stage::Stagnant);
        most.clamp(if is_starting { configured } else { SLOW_PATH_LANES_MIN.min(configured) }, lanes_max)
    }
}

/// The bytes per RTT that are planned for a lane. Linux's default send buffer limit (`tcp_wmem`, 4 MiB) allows about
/// twice as much, so lanes that have reached their limit raise the target enough for more lanes to be opened.
const LANE_WINDOW_BYTES: f64 = 1_835_008.0;
/// The same on a lossy path. Data behind a lost segment stays in the send buffer for two or three RTTs.
const LOSSY_LANE_WINDOW_BYTES: f64 = 655_360.0;
/// During startup, lanes are planned for this multiple of the delivery rate.
const STARTUP_LEAD: f64 = 1.5;
/// Up to [`EARLY_BYTES_PER_S_MAX`], lanes are planned four doublings ahead, because their handshakes take that long.
const EARLY_LEAD: f64 = 16.0;
/// About 2 Gbit/s. Few paths are faster, and surplus lanes cost CPU time because each sends smaller bursts.
const EARLY_BYTES_PER_S_MAX: f64 = 240e6;
/// The minimum rate of a lane: eight segments per 40 ms. Linux may delay an ACK for that long (`TCP_DELACK_MIN`).
const LANE_RATE_BYTES_PER_S: f64 = 290_000.0;
/// The minimum lane count if the rate is known to be low, so that a slice does not take a minute.
const SLOW_PATH_LANES_MIN: u64 = 2;
const SLICE: f64 = dwcp_abi::wire::SLICE_BYTES as f64;
const SLICE_NS: Time = 200_000_000;
/// On a paced path, 50 % more lanes must deliver 10 % more.
const PACED_RULES: TrialRules =
    TrialRules { limited_intervals: 8, feedback_intervals: 12, pause_intervals: 500, gain_fraction: 0.2 };
/// The smallest increase of the lane count that is evaluated. For a smaller increase, the required gain lies within the
/// path's normal variation, so trials would succeed by chance. Smaller steps accumulate up to this factor, and are kept
/// or reverted together.
const TRIAL_FACTOR_MIN: f64 = 1.25;

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Interval = Interval {
        wanted: 16,
        least: 1,
        most: 64,
        scaling_thousandths: 1500,
        rules: PACED_RULES,
        delivered: 1e6,
        is_lane_limited: false,
        is_crowded: false,
        is_idle: false,
    };

    #[test]
    fn small_changes_are_ignored_and_lanes_drop_only_when_idle() {
        let mut scaling = Scaling::new(16);
        let mut after = |wanted, is_idle| {
            scaling.step(&Interval { wanted, is_idle, ..INTERVAL });
            scaling.lanes()
        };
        assert_eq!([after(20, false), after(12, true), after(4, false)], [16; 3]);
        assert_eq!([after(24, false), after(4, false), after(4, true)], [24, 24, 4]);
    }

    #[test]
    fn added_lanes_stay_if_throughput_rises() {
        let mut scaling = Scaling::new(16);
        let lane_limited_intervals = |lanes: u64, most: f64| Interval {
            delivered: (lanes as f64 * 1e5).min(most),
            is_lane_limited: true,
            ..INTERVAL
        };
        (0..100).for_each(|_| scaling.step(&lane_limited_intervals(scaling.lanes(), 3.5e6)));
        assert_eq!(scaling.lanes(), 36, "the third step, from 36 to 54, gained nothing");
        (0..PACED_RULES.pause_intervals / 2)
            .for_each(|_| scaling.step(&lane_limited_intervals(scaling.lanes(), 3.5e6)));
        assert_eq!(scaling.lanes(), 36, "a failed trial is not repeated soon");
    }

    #[test]
    fn small_steps_are_kept_or_reverted_together() {
        let after = |delivered: fn(u64, u64) -> f64| {
            let mut scaling = Scaling::new(16);
            let mut most = scaling.lanes();
            for interval in 1..=2000 {
                let delivered = delivered(scaling.lanes(), interval);
                scaling.step(&Interval {
                    delivered,
                    is_lane_limited: true,
                    scaling_thousandths: 1050,
                    ..INTERVAL
                });
                most = most.max(scaling.lanes());
            }
            (most, scaling.lanes())
        };
        let swings = after(|_, interval| if interval % 20 == 0 { 1.03e6 } else { 1e6 });
        assert_eq!(swings, (20, 16), "small fluctuations must not keep added lanes");
        let (_, lanes) = after(|lanes, _| (lanes as f64 * 1e5).min(2.6e6));
        assert!((25..=33).contains(&lanes), "throughput is proportional up to 26 lanes: {lanes}");
    }

    #[test]
    fn trial_size_follows_the_scaling_factor() {
        for (scaling_thousandths, expected) in [(1000, 16), (2000, 32), (4000, 64)] {
            let mut scaling = Scaling::new(16);
            for _ in 0..100 {
                let delivered = (scaling.lanes() as f64 * 1e5).min(3.5e6);
                scaling.step(&Interval { delivered, is_lane_limited: true, scaling_thousandths, ..INTERVAL });
            }
            assert_eq!(scaling.lanes(), expected, "{scaling_thousandths}");
        }
    }
}
