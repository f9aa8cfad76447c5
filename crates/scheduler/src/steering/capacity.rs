//! Estimates the capacity of a link as the windowed maximum of its total rate, as BBR does for its bottleneck.

use std::collections::VecDeque;

use super::meter::Meter;

/// The estimate for one busy period of a link.
#[derive(Clone, Debug, Default)]
pub(super) struct Capacity {
    meter: Meter,
    /// Rates that no later one has exceeded, so the first is the maximum.
    peaks: VecDeque<Peak>,
    /// The last rate that was clearly higher than all before it.
    last_growth: Option<Peak>,
    is_measured: bool,
}

#[derive(Clone, Copy, Debug)]
struct Peak {
    at_s: f64,
    rate: f64,
}

impl Capacity {
    pub(super) fn add(&mut self, bytes: f64) {
        self.meter.add(bytes);
    }

    pub(super) fn sample(&mut self, now_s: f64) {
        self.meter.sample(now_s);
        let latest = Peak { at_s: now_s, rate: self.meter.rate() };
        // A partial window can hold a single burst, which must not be remembered as the capacity.
        if !self.meter.is_full() {
            self.peaks.clear();
        }
        self.peaks.retain(|peak| peak.rate > latest.rate && now_s - peak.at_s < MEMORY_S);
        self.peaks.push_back(latest);
        if self.last_growth.is_none_or(|growth| latest.rate > GROWTH * growth.rate) {
            self.last_growth = Some(latest);
        }
        let has_plateau = self.last_growth.is_some_and(|growth| now_s - growth.at_s >= PLATEAU_S);
        self.is_measured |= self.meter.is_full() && has_plateau;
    }

    /// The present total rate.
    pub(super) fn rate(&self) -> f64 {
        self.meter.rate()
    }

    /// The highest recent total rate.
    pub(super) fn peak(&self) -> f64 {
        self.peaks.front().map_or(0.0, |peak| peak.rate)
    }

    /// The capacity, once the total rate has stopped growing for the first time.
    pub(super) fn measured(&self) -> Option<f64> {
        self.is_measured.then(|| self.peak())
    }

    /// Makes the capacity unknown until the total rate has stopped growing again.
    pub(super) fn doubt(&mut self, now_s: f64) {
        self.is_measured = false;
        self.last_growth = Some(Peak { at_s: now_s, rate: self.rate() });
    }

    /// Forgets all rates but the present one, because the link has become slower.
    pub(super) fn restart(&mut self) {
        self.peaks.drain(..self.peaks.len().saturating_sub(1));
    }
}

/// Longer than two tests of a path, during which the link may be partly idle.
const MEMORY_S: f64 = 10.0;
const GROWTH: f64 = 1.1;
/// More than a window, because rate control stays below the capacity while the queue of a start-up drains. A capacity
/// that is measured too low would make a deadline look lost.
const PLATEAU_S: f64 = 3.95;
