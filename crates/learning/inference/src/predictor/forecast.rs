//! A forecast as the caller sees it, and the logarithmic form in which the predictor computes it.
use serde::{Deserialize, Serialize};

use super::statistics::{LOG_MAX, VALUE_MAX, from_log_ratio, is_amount, log_ratio};
use crate::gate::{Fallback, Source};

/// A forecast of the mean rate over a horizon, in the unit of the samples. `0 <= low <= median <= high`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Forecast {
    /// The median of the forecast rate.
    pub median: f64,
    /// The lower end of the interval.
    pub low: f64,
    /// The upper end of the interval.
    pub high: f64,
}

/// Both forecasts for one horizon.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Prediction {
    /// The mixture of the simple experts.
    pub heuristic: Forecast,
    /// The mixture that includes the LSTM, or the reason why there is none.
    pub learned: Result<Forecast, Fallback>,
    /// The kind of samples behind the forecasts.
    pub evidence: Evidence,
    /// The time since the last of these samples.
    pub age_s: f64,
}

/// The kind of samples behind a forecast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// The path was full, so its capacity was measured.
    Capacity,
    /// The path was never full, so its capacity may be far higher.
    LowerBound,
}

impl Forecast {
    /// Whether `rate` is inside the interval.
    pub fn contains(&self, rate: f64) -> bool {
        (self.low..=self.high).contains(&rate)
    }
}

impl Prediction {
    /// The forecast of `source`, or the heuristic's if the model has none.
    pub fn select(&self, source: Source) -> Forecast {
        match source {
            Source::Model => self.learned.unwrap_or(self.heuristic),
            Source::Heuristic => self.heuristic,
        }
    }
}

/// A median, and the logarithmic distances from it to both ends of its interval.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Estimate {
    pub(super) median: f64,
    /// The offset of the logarithms; see [`log_ratio`].
    pub(super) offset: f64,
    pub(super) below: f64,
    pub(super) above: f64,
}

impl Estimate {
    pub(super) fn forecast(&self) -> Forecast {
        let at = |log| from_log_ratio(log, self.median, self.offset);
        Forecast { median: at(0.0), low: at(-self.below), high: at(self.above) }
    }

    /// The distance from the median to `actual`, where 1 is the end of the interval.
    pub(super) fn error(&self, actual: f64) -> f64 {
        let log = log_ratio(actual, self.median, self.offset);
        log.abs() / if log < 0.0 { self.below } else { self.above }.max(1e-12)
    }

    pub(super) fn scaled(self, factor: f64) -> Self {
        Self { below: (self.below * factor).min(LOG_MAX), above: (self.above * factor).min(LOG_MAX), ..self }
    }

    /// Adds an independent uncertainty to both sides.
    pub(super) fn widened(self, log: f64) -> Self {
        Self { below: combined_width(self.below, log), above: combined_width(self.above, log), ..self }
            .scaled(1.0)
    }

    /// Moves the median by `share` of the way to `rate`, and widens the interval by half as much as the median moved.
    pub(super) fn moved_towards(self, rate: f64, share: f64) -> Self {
        let median = (self.median + (rate - self.median) * share).clamp(0.0, VALUE_MAX);
        Self { median, ..self }.widened(log_ratio(median, self.median, self.offset) / 2.0)
    }

    pub(super) fn interpolated(self, other: Self, share: f64) -> Self {
        let between = |from: f64, to: f64| from + (to - from) * share;
        Self {
            median: between(self.median, other.median).max(0.0),
            below: between(self.below, other.below).max(0.0),
            above: between(self.above, other.above).max(0.0),
            ..self
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        [self.median, self.offset, self.below, self.above].into_iter().all(is_amount) && self.offset > 0.0
    }
}

/// The width that results from two independent uncertainties. `f64::hypot` would make the programs need glibc 2.35.
pub(super) fn combined_width(one: f64, other: f64) -> f64 {
    (one * one + other * other).sqrt()
}
