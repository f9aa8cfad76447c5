//! The rates that a link or a path has carried in the last seconds.

use std::collections::VecDeque;

use super::meter::Meter;

#[derive(Clone, Debug, Default)]
pub(super) struct RateHistory {
    samples: VecDeque<Sample>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) at_s: f64,
    pub(super) rate: f64,
}

impl RateHistory {
    /// Adds the present rate of `meter`.
    pub(super) fn push(&mut self, now_s: f64, meter: &Meter) {
        // A partial window can hold a single burst, which must not be remembered.
        if !meter.is_full() {
            self.samples.clear();
        }
        self.samples.retain(|sample| now_s - sample.at_s < PEAK_MEMORY_S);
        self.samples.push_back(Sample { at_s: now_s, rate: meter.rate() });
    }

    /// The highest recent rate.
    pub(super) fn peak(&self) -> f64 {
        self.samples.iter().map(|sample| sample.rate).fold(0.0, f64::max)
    }

    /// The median of the last few seconds. Unlike the peak, it follows a link that slows down, and ignores a burst.
    pub(super) fn typical(&self) -> f64 {
        let Some(last) = self.samples.back() else { return 0.0 };
        let recent = self.samples.iter().filter(|sample| last.at_s - sample.at_s < TYPICAL_MEMORY_S);
        let mut rates: Vec<f64> = recent.map(|sample| sample.rate).collect();
        let middle = rates.len() / 2;
        *rates.select_nth_unstable_by(middle, f64::total_cmp).1
    }

    /// Forgets all rates but the present one.
    pub(super) fn restart(&mut self) {
        self.samples.drain(..self.samples.len().saturating_sub(1));
    }
}

/// Longer than two tests of a path, during which the link may be partly idle.
const PEAK_MEMORY_S: f64 = 10.0;
/// More than twice as long as the dip in the measured rate when one job ends and the next takes over.
const TYPICAL_MEMORY_S: f64 = 6.0;
