//! Estimates the capacity of a link as the windowed maximum of its total rate, as BBR does for its bottleneck.

use super::history::{RateHistory, Sample};
use super::meter::Meter;
use super::plan::sufficient_rate;
use crate::queue::Queue;

/// The estimate for one busy period of a link.
#[derive(Clone, Debug, Default)]
pub(crate) struct Capacity {
    meter: Meter,
    history: RateHistory,
    /// The last rate that was clearly higher than all before it.
    last_growth: Option<Sample>,
    is_measured: bool,
}

impl Capacity {
    pub(crate) fn add(&mut self, bytes: f64) {
        self.meter.add(bytes);
    }

    pub(crate) fn sample(&mut self, now_s: f64) {
        self.meter.sample(now_s);
        self.history.push(now_s, &self.meter);
        let latest = Sample { at_s: now_s, rate: self.meter.rate() };
        if self.last_growth.is_none_or(|growth| latest.rate > GROWTH * growth.rate) {
            self.last_growth = Some(latest);
        }
        let has_plateau = self.last_growth.is_some_and(|growth| now_s - growth.at_s >= PLATEAU_S);
        self.is_measured |= self.meter.is_full() && has_plateau;
    }

    /// The present total rate.
    pub(crate) fn rate(&self) -> f64 {
        self.meter.rate()
    }

    /// The highest recent total rate.
    pub(crate) fn peak(&self) -> f64 {
        self.history.peak()
    }

    /// The total rate that the link has mostly carried in the last seconds, once it is measured.
    pub(crate) fn typical(&self) -> Option<f64> {
        self.is_measured.then(|| self.history.typical())
    }

    /// The capacity, once the total rate has stopped growing for the first time.
    pub(crate) fn measured(&self) -> Option<f64> {
        self.is_measured.then(|| self.peak())
    }

    /// The capacity. Until it is measured, the link is assumed to be fast enough for all deadlines of `queue`, so the
    /// earliest goes first.
    pub(crate) fn expected(&self, queue: &Queue) -> f64 {
        self.measured().unwrap_or_else(|| self.peak().max(sufficient_rate(queue)))
    }

    /// Makes the capacity unknown until the total rate has stopped growing again.
    pub(crate) fn doubt(&mut self, now_s: f64) {
        self.is_measured = false;
        self.last_growth = Some(Sample { at_s: now_s, rate: self.rate() });
    }

    /// Forgets all rates but the present one, because the link has become slower.
    pub(crate) fn restart(&mut self) {
        self.history.restart();
    }
}

const GROWTH: f64 = 1.1;
/// More than a window, because rate control stays below the capacity while the queue of a start-up drains. A capacity
/// that is measured too low would make a deadline look lost.
const PLATEAU_S: f64 = 3.95;
