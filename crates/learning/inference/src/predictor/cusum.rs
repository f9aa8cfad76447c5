//! Detects a lasting shift of a rate or an RTT with a two-sided CUSUM test (Page, 1954).
//!
//! The test works on logarithms. Its reference is the median since the last shift, and its unit is the median absolute
//! deviation. One sample's contribution is clipped, so that a spike cannot raise an alarm.
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::statistics::{is_amount, median, push_bounded};

/// The quantity that a detector watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Signal {
    /// The rate of a full path.
    Rate,
    /// The round-trip time.
    Rtt,
}

/// A lasting shift.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Shift {
    /// The quantity that shifted.
    pub signal: Signal,
    /// The new level divided by the old one.
    pub ratio: f64,
    /// The number of samples at the new level, including the one that raised the alarm.
    pub samples: usize,
}

/// The detector for one signal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cusum {
    signal: Signal,
    /// The logarithms of the last samples since the previous shift.
    recent: VecDeque<f64>,
    /// The tests for a rise and for a fall.
    sides: [Side; 2],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct Side {
    sum: f64,
    /// The number of samples since `sum` was 0.
    run: usize,
}

const WINDOW: usize = 64;
const REFERENCE_MIN: usize = 4;
/// A deviation counts only beyond this many units.
const SLACK: f64 = 4.0;
/// One sample adds at most this much, so an alarm needs at least five samples.
const STEP_MAX: f64 = 3.0;
const THRESHOLD: f64 = 4.5 * STEP_MAX;

impl Shift {
    /// Whether the level changed at least fivefold, so that the gate's evidence for the model no longer holds.
    pub fn is_severe(&self) -> bool {
        !(0.2..5.0).contains(&self.ratio)
    }
}

impl Cusum {
    /// A detector without samples.
    pub fn new(signal: Signal) -> Self {
        Self { signal, recent: VecDeque::new(), sides: Default::default() }
    }

    /// Adds the next sample. A sample that is not positive and finite is ignored.
    pub fn push(&mut self, value: f64) -> Option<Shift> {
        if value == 0.0 || !is_amount(value) {
            return None;
        }
        let run = self.sides[0].run.max(self.sides[1].run);
        let settled = self.recent.len().saturating_sub(run).max(REFERENCE_MIN);
        let reference = median(self.recent.iter().copied().take(settled));
        let deviation = median(self.recent.iter().take(settled).map(|log| (log - reference).abs()));
        push_bounded(&mut self.recent, value.ln(), WINDOW);
        if self.recent.len() <= REFERENCE_MIN {
            return None;
        }
        let score = ((value.ln() - reference) / deviation.max(self.unit_min()))
            .clamp(-SLACK - STEP_MAX, SLACK + STEP_MAX);
        for (side, sign) in self.sides.iter_mut().zip([1.0, -1.0]) {
            side.sum = (side.sum + sign * score - SLACK).max(0.0);
            side.run = if side.sum > 0.0 { (side.run + 1).min(WINDOW) } else { 0 };
        }
        let samples = self.sides.iter().find(|side| side.sum > THRESHOLD)?.run;
        self.recent.drain(..self.recent.len().saturating_sub(samples));
        self.sides = Default::default();
        Some(Shift {
            signal: self.signal,
            ratio: (median(self.recent.iter().copied()) - reference).exp(),
            samples,
        })
    }

    pub(super) fn is_valid(&self, signal: Signal) -> bool {
        self.signal == signal
            && self.recent.len() <= WINDOW
            && self.recent.iter().all(|log| log.abs() < 1000.0)
            && self.sides.iter().all(|side| is_amount(side.sum) && side.run <= WINDOW)
    }

    /// The smallest unit, as a logarithm. It sets the smallest shift that is reported on a steady path.
    fn unit_min(&self) -> f64 {
        match self.signal {
            Signal::Rate => 0.06,
            Signal::Rtt => 0.004,
        }
    }
}
