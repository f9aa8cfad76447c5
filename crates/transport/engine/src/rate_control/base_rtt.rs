//! Estimates the base RTT: the RTT that the path would have without our queue. The minimum RTT is too low for that on a
//! link with jitter, after a change of the route, and beside other flows.
//!
//! A delay is ours only if it answers to our own rate. The controller therefore [drains](super::drain) its queue every
//! few seconds, and sooner if the delay stays above its target or the rate falls. The RTT that remains becomes the base RTT.
use core::ops::ControlFlow;

use super::drain::{Drain, DrainResult, DrainStep};
use super::margin::{HIGH_QUEUE, SHORT_QUEUE};
use super::reading::Reading;
use crate::io::Time;

#[derive(Debug)]
pub(super) struct BaseRtt {
    rtt_ns: f64,
    confidence: Confidence,
    drain: Option<Drain>,
    /// When the last drain ended; `None` before the first.
    drained_at: Option<Time>,
    /// Since when the delay has been above its target.
    high_since: Option<Time>,
    /// Consecutive drains that began at a high delay, and found that it was ours.
    high_drains: u32,
    /// The highest rate since the last drain or high delay, in bytes per second.
    highest_rate: f64,
}

/// What the last drain has shown about the estimate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Confidence {
    /// No drain has emptied our queue yet.
    Unmeasured,
    /// The estimate has risen a lot, or may still include our queue.
    Doubtful,
    Changed,
    Confirmed,
}

/// What the window asks of the path.
#[derive(Debug, Clone, Copy)]
pub(super) struct Intent {
    /// The sending rate that keeps the bytes in flight constant, in bytes per second.
    pub(super) rate: f64,
    /// The queueing delay that the window allows, and the part of it that the lanes cause on any link.
    pub(super) queue_ns: f64,
    pub(super) lane_ns: f64,
}

impl BaseRtt {
    pub(super) const fn new(rtt_min_ns: f64) -> Self {
        Self {
            rtt_ns: rtt_min_ns,
            confidence: Confidence::Unmeasured,
            drain: None,
            drained_at: None,
            high_since: None,
            high_drains: 0,
            highest_rate: 0.0,
        }
    }

    pub(super) const fn rtt_ns(&self) -> f64 {
        self.rtt_ns
    }

    pub(super) fn is_measured(&self) -> bool {
        self.confidence != Confidence::Unmeasured
    }

    pub(super) const fn is_draining(&self) -> bool {
        self.drain.is_some()
    }

    /// Handles an interval that says nothing about the path.
    pub(super) const fn on_app_limited(&mut self) {
        (self.drain, self.high_since) = (None, None);
    }

    /// Handles a backlogged interval.
    pub(super) fn step(&mut self, reading: &Reading, intent: &Intent) -> Option<DrainStep> {
        // One low RTT may be jitter, so the estimate only approaches it.
        self.rtt_ns -= (self.rtt_ns - reading.upper_rtt_ns()).max(0.0) * FALL_WEIGHT;
        self.rtt_ns = self.rtt_ns.max(reading.rtt_min_ns);
        let queue_ns = reading.upper_rtt_ns() - self.rtt_ns;
        let is_high = queue_ns > intent.queue_ns * HIGH_QUEUE;
        self.high_since = is_high.then(|| self.high_since.unwrap_or(reading.now));
        // If the link slows down, the delay rises. That explains a lower rate.
        self.highest_rate = if is_high { intent.rate } else { self.highest_rate.max(intent.rate) };
        // Without a queue, a drain would only interrupt the growth of the rate.
        if self.drain.is_none()
            && queue_ns > intent.queue_ns * SHORT_QUEUE
            && self.is_due(reading, intent.rate)
        {
            self.high_drains = if is_high { self.high_drains.saturating_add(1) } else { 0 };
            // A confirmed estimate needs only a check that it has not become too high.
            let is_check = self.confidence == Confidence::Confirmed && !is_high;
            let lowest_ns = if is_check { self.rtt_ns * CHECK_FRACTION } else { 0.0 };
            self.drain = Some(Drain::new(reading, intent.rate, lowest_ns));
        }
        match self.drain.as_mut()?.step(reading, intent.rate) {
            ControlFlow::Continue(step) => return Some(step),
            ControlFlow::Break(result) => self.conclude(result, reading, intent),
        }
        (self.drain, self.drained_at, self.high_since) = (None, Some(reading.now), None);
        self.highest_rate = intent.rate;
        None
    }

    fn is_due(&self, reading: &Reading, rate: f64) -> bool {
        let Some(drained_at) = self.drained_at else { return true };
        let period_ns = PERIOD_NS.max(PERIOD_RTTS * reading.rtt_min_ns);
        let stays_high =
            self.high_since.is_some_and(|since| (reading.now - since) as f64 >= HIGH_RTTS * reading.rtt_ns);
        let wait_ns = if stays_high {
            // If the queue has been ours before, the link has slowed down, and further drains would find the same.
            period_ns / f64::from(1 << HIGH_HALVINGS.saturating_sub(self.high_drains))
        } else if self.confidence == Confidence::Doubtful || rate < self.highest_rate * FALLEN {
            // An estimate that is only a little too low shows no high delay, but it lowers the rate with every RTT.
            period_ns / DOUBTFUL_DIVISOR
        } else {
            period_ns
        };
        (reading.now - drained_at) as f64 >= wait_ns
    }

    fn conclude(&mut self, result: DrainResult, reading: &Reading, intent: &Intent) {
        // The window allows for the delay of the lanes separately. About half of it shows in the RTT.
        let without_lanes = |rtt_ns: f64| (rtt_ns - intent.lane_ns / 2.0).max(reading.rtt_min_ns);
        match result {
            DrainResult::Spoilt => {}
            DrainResult::AtMost(rtt_ns) => {
                self.rtt_ns = self.rtt_ns.min(without_lanes(rtt_ns));
                if self.rtt_ns > reading.rtt_min_ns * DOUBTFUL_RTTS {
                    self.confidence = Confidence::Doubtful;
                }
            }
            DrainResult::Empty(rtt_ns) => {
                let rise_ns = without_lanes(rtt_ns) - self.rtt_ns;
                // A rise within the margin may be noise, and leaves the link full for now.
                let is_small = rise_ns < intent.queue_ns;
                if !is_small {
                    self.high_drains = 0;
                }
                self.confidence = if !is_small {
                    Confidence::Doubtful
                } else if rise_ns.abs() > self.rtt_ns * CONFIRMED_ERROR {
                    Confidence::Changed
                } else {
                    Confidence::Confirmed
                };
                self.rtt_ns += if is_small && rise_ns > 0.0 { rise_ns * RISE_WEIGHT } else { rise_ns };
            }
        }
    }
}

/// The time between two drains, unless that many RTTs are longer.
const PERIOD_NS: f64 = 4e9;
const PERIOD_RTTS: f64 = 30.0;
/// A doubtful estimate is measured again after this part of the period.
const DOUBTFUL_DIVISOR: f64 = 8.0;
/// A rate that falls to this fraction without a high delay makes the estimate doubtful too.
const FALLEN: f64 = 0.8;
/// The window brings our own queue back to its target within this many RTTs.
const HIGH_RTTS: f64 = 2.0;
/// How often the period is halved if the delay stays high. Each drain that finds our own queue undoes one halving.
const HIGH_HALVINGS: u32 = 4;
/// An estimate above this multiple of the minimum RTT may include our queue.
const DOUBTFUL_RTTS: f64 = 1.5;
/// A drain confirms the estimate if it differs by less than this fraction.
const CONFIRMED_ERROR: f64 = 0.125;
/// The drain that checks a confirmed estimate aims at this fraction of it.
const CHECK_FRACTION: f64 = 0.8;
/// The weights of a lower RTT, and of a slightly higher result of a drain.
const FALL_WEIGHT: f64 = 0.25;
const RISE_WEIGHT: f64 = 0.75;
