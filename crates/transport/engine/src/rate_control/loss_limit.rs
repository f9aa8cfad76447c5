//! Limits the rate at a bottleneck that drops data before it shows a queue: a policer or a small buffer.
//!
//! Like delay, loss is ours only if it answers to our own rate. After heavy loss, the limit falls below the delivery rate.
//! The loss that then remains is the link's own, and causes no further cut. Between cuts, the limit only rises.
use super::reading::Reading;
use crate::io::Time;

#[derive(Debug, Default)]
pub(super) struct LossLimit {
    /// The fraction of the data that the link loses at any rate.
    ambient: f64,
    limit: Limit,
    round: Round,
    /// The last round had more loss than the link's own.
    was_lossy: bool,
}

#[derive(Debug, Default, Clone, Copy)]
enum Limit {
    #[default]
    None,
    /// The limit stays until the loss at this rate is measured.
    Cut { bytes_per_s: f64, at: Time },
    /// The limit rises by the fraction `step` per RTT, and that fraction grows too.
    Rising { bytes_per_s: f64, step: f64 },
}

/// Intervals that together last an RTT, and have enough segments to measure a loss rate.
#[derive(Debug, Default, Clone, Copy)]
struct Round {
    duration_ns: Time,
    delivered_bytes: f64,
    lost_bytes: f64,
}

impl LossLimit {
    pub(super) const fn bytes_per_s(&self) -> f64 {
        match self.limit {
            Limit::None => f64::MAX,
            Limit::Cut { bytes_per_s, .. } | Limit::Rising { bytes_per_s, .. } => bytes_per_s,
        }
    }

    /// The highest loss ratio that counts as the link's own.
    pub(super) fn tolerated(&self) -> f64 {
        self.ambient * AMBIENT_FACTOR + TOLERATED
    }

    /// Handles an interval in which a long queue explains any loss. The window already answers to that queue.
    pub(super) fn on_long_queue(&mut self) {
        *self = Self { ambient: self.ambient, ..Self::default() };
    }

    /// Handles any other backlogged interval. `variation` is that of the delivery rate.
    pub(super) fn step(&mut self, reading: &Reading, variation: f64) {
        match &mut self.limit {
            // Loss is detected after more than one RTT, so this interval shows the rate before the cut.
            Limit::Cut { at, .. }
                if reading.now - reading.interval_ns < *at + (DETECTION_RTTS * reading.rtt_ns) as Time =>
            {
                return;
            }
            Limit::Rising { step, .. } if *step > 1.0 => self.limit = Limit::None,
            Limit::Rising { bytes_per_s, step } if !self.was_lossy => {
                *bytes_per_s *= 1.0 + *step * reading.rtts();
                *step *= 1.0 + STEP_GROWTH * reading.rtts();
            }
            Limit::None | Limit::Cut { .. } | Limit::Rising { .. } => {}
        }
        if let Some(round) = self.round.add(reading) {
            self.end_round(&round, reading, variation);
        }
    }

    fn end_round(&mut self, round: &Round, reading: &Reading, variation: f64) {
        let loss = round.lost_bytes / (round.lost_bytes + round.delivered_bytes);
        if let Limit::Cut { bytes_per_s, .. } = self.limit {
            self.ambient += (loss.min(AMBIENT_MAX) - self.ambient) * AMBIENT_WEIGHT;
            // On a link whose rate varies, the limit is soon outdated.
            let step = (variation * STEP_PER_VARIATION).max(STEP_MIN);
            self.limit = Limit::Rising { bytes_per_s: bytes_per_s / (1.0 - self.ambient), step };
            return;
        }
        let is_lossy = loss > self.tolerated();
        let is_heavy =
            loss > self.tolerated() + HEAVY && round.lost_bytes > BURST_SEGMENTS * reading.segment_bytes;
        // One lossy round may be a burst of the link's own loss.
        if core::mem::replace(&mut self.was_lossy, is_lossy) && is_lossy || is_heavy {
            let delivered = round.delivered_bytes * 1e9 / round.duration_ns as f64;
            self.limit = Limit::Cut { bytes_per_s: delivered * CUT, at: reading.now };
            self.was_lossy = false;
        }
        self.ambient -= (self.ambient - loss).max(0.0) * AMBIENT_FALL_WEIGHT;
    }
}

impl Round {
    /// Adds an interval, and returns the round if that completes it.
    fn add(&mut self, reading: &Reading) -> Option<Self> {
        self.duration_ns += reading.interval_ns;
        self.delivered_bytes += reading.delivered_bytes;
        self.lost_bytes += reading.lost_bytes;
        let is_long = self.duration_ns + reading.interval_ns / 2 >= reading.rtt_ns as Time;
        let is_large = self.delivered_bytes + self.lost_bytes >= ROUND_SEGMENTS * reading.segment_bytes;
        (is_long && is_large).then(|| core::mem::take(self))
    }
}

/// BBRv3 tolerates the same loss ratio per round (draft-ietf-ccwg-bbr, `BBR.LossThresh`).
const TOLERATED: f64 = 0.02;
/// The link's own loss varies from round to round by up to this factor.
const AMBIENT_FACTOR: f64 = 1.5;
const AMBIENT_MAX: f64 = 0.15;
/// The weights of the loss after a cut, and of any round with less than the estimate.
const AMBIENT_WEIGHT: f64 = 0.4;
const AMBIENT_FALL_WEIGHT: f64 = 0.0625;
/// One round is enough for a cut if it loses this much more than is tolerated, and more segments than a burst.
const HEAVY: f64 = 0.1;
const BURST_SEGMENTS: f64 = 16.0;
const ROUND_SEGMENTS: f64 = 40.0;
const DETECTION_RTTS: f64 = 1.5;
/// The limit after a cut, as a fraction of the delivery rate.
const CUT: f64 = 0.98;
/// The first step after a cut, and its growth per RTT.
const STEP_MIN: f64 = 0.005;
const STEP_PER_VARIATION: f64 = 0.3;
const STEP_GROWTH: f64 = 0.5;
