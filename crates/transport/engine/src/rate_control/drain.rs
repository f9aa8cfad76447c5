//! One drain: the controller briefly lowers the bytes in flight, and measures the RTT of the data that it sends then.
//! BBR's ProbeRTT does the same (draft-ietf-ccwg-bbr). If the queue is ours, the RTT falls and the queue keeps the link busy.
//! Otherwise the link idles for a part of one RTT.
use core::ops::ControlFlow;

use super::reading::Reading;
use crate::io::Time;

#[derive(Debug, Clone, Copy)]
pub(super) struct Drain {
    began: Time,
    /// The bytes in flight that it aims at.
    target_bytes: f64,
    /// Even those bytes may need a queue.
    is_partial: bool,
    /// The RTT of the data sent at its start, as predicted then, and the highest RTT that was measured since.
    predicted_ns: f64,
    highest_ns: f64,
    /// When the target was reached, and the RTT that the bytes in flight then predicted.
    reached: Option<(Time, f64)>,
}

/// What a drain asks of the pacing rate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum DrainStep {
    /// Lower the bytes in flight to this number.
    Reduce(f64),
    /// Send at the delivery rate, so that the data of this interval finds no queue.
    Hold,
    /// Send as usual, while that data is on its way.
    Wait,
}

impl DrainStep {
    /// The highest pacing rate that the step allows. Both rates are in bytes per second, and `rate` is the delivery rate.
    pub(super) fn rate_max(self, reading: &Reading, rate: f64) -> f64 {
        match self {
            Self::Reduce(bytes) => rate - reading.per_second(reading.in_flight_bytes - bytes),
            Self::Hold => rate,
            Self::Wait => f64::MAX,
        }
    }
}

/// What a drain has found. RTTs are in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum DrainResult {
    /// This RTT includes no queue of ours.
    Empty(f64),
    /// The RTT fell at least half as far as the bytes in flight did, so the rest of the delay may be our queue too.
    AtMost(f64),
    /// The link slowed down meanwhile.
    Spoilt,
}

impl Drain {
    /// Begins a drain that aims at an RTT of `lowest_ns`, or at the minimum RTT if that is higher.
    pub(super) fn new(reading: &Reading, rate: f64, lowest_ns: f64) -> Self {
        let bdp_bytes = rate * reading.rtt_min_ns / 1e9;
        // If the delay is not ours, each byte that is held back is lost time. A very long delay is more likely a queue.
        let least_bytes =
            (2.0 * bdp_bytes).clamp(reading.in_flight_bytes / 4.0, reading.in_flight_bytes / 2.0);
        let target_bytes = least_bytes.max(bdp_bytes).max(rate * lowest_ns / 1e9);
        Self {
            began: reading.now,
            target_bytes,
            is_partial: target_bytes > bdp_bytes,
            predicted_ns: (reading.in_flight_bytes / rate * 1e9).max(reading.upper_rtt_ns()),
            highest_ns: 0.0,
            reached: None,
        }
    }

    /// Handles an interval. `rate` is the delivery rate, in bytes per second.
    pub(super) fn step(&mut self, reading: &Reading, rate: f64) -> ControlFlow<DrainResult, DrainStep> {
        self.highest_ns = self.highest_ns.max(reading.rtt_ns);
        if reading.rtt_ns > self.predicted_ns * SPOILT_FACTOR {
            return ControlFlow::Break(DrainResult::Spoilt);
        }
        let Some((reached_at, expected_ns)) = self.reached else {
            // The lanes have a minimum rate, so the target may be out of reach.
            let is_overdue = (reading.now - self.began) as f64 > REDUCE_RTTS_MAX * self.predicted_ns;
            if reading.in_flight_bytes > self.target_bytes * TARGET_TOLERANCE && !is_overdue {
                return ControlFlow::Continue(DrainStep::Reduce(self.target_bytes));
            }
            self.reached = Some((reading.now, reading.in_flight_bytes / rate * 1e9));
            return ControlFlow::Continue(DrainStep::Hold);
        };
        // The result is the RTT of the data that was sent in the middle of the interval after the target was reached.
        if reading.now < reached_at + reading.interval_ns / 2 + reading.rtt_ns as Time {
            return ControlFlow::Continue(DrainStep::Wait);
        }
        let before_ns = self.highest_ns.min(self.predicted_ns);
        let has_answered = reading.rtt_ns - expected_ns < (before_ns - expected_ns) / 2.0;
        ControlFlow::Break(if has_answered && self.is_partial {
            DrainResult::AtMost(reading.rtt_ns)
        } else {
            DrainResult::Empty(reading.rtt_ns)
        })
    }
}

/// An RTT this far above the predicted one shows that the link has slowed down.
const SPOILT_FACTOR: f64 = 1.5;
const REDUCE_RTTS_MAX: f64 = 2.0;
/// The lanes send in bursts, so the bytes in flight meet the target only roughly.
const TARGET_TOLERANCE: f64 = 1.08;
