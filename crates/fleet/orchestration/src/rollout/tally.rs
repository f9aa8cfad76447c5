//! Additive summaries of what a group's transfers did. Members publish them, so no value is trusted to be sane.
use std::ops::Add;

use serde::{Deserialize, Serialize};

/// How many of some transfers had a problem.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proportion {
    /// The transfers with the problem.
    pub bad: u64,
    /// All transfers.
    pub all: u64,
}

impl Proportion {
    /// Counts one transfer.
    pub fn count(&mut self, is_bad: bool) {
        *self = *self + Self { bad: is_bad.into(), all: 1 };
    }

    /// The share, or 0 without transfers.
    #[must_use]
    pub fn rate(self) -> f64 {
        self.bad as f64 / self.all.max(1) as f64
    }
}

impl Add for Proportion {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bad: self.bad.saturating_add(other.bad), all: self.all.saturating_add(other.all) }
    }
}

/// Moments of the natural logarithm of goodput.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Goodput {
    pub(super) count: u64,
    sum: f64,
    squares: f64,
    /// The variance of `sum` from errors that all samples of one member share.
    pub(super) shared_variance: f64,
}

impl Goodput {
    /// One sample.
    pub(super) fn of(bytes_per_s: f64) -> Self {
        let logarithm = bytes_per_s.max(1.0).ln();
        Self { count: 1, sum: logarithm, squares: logarithm * logarithm, shared_variance: 0.0 }
    }

    /// Subtracts the mean of `before` from every sample.
    pub(super) fn relative_to(self, before: Self) -> Self {
        let samples = self.count as f64;
        let mean = before.mean();
        Self {
            count: self.count,
            sum: self.sum - samples * mean,
            squares: self.squares - 2.0 * mean * self.sum + samples * mean * mean,
            shared_variance: samples * samples * before.variance_of_mean(),
        }
    }

    /// Whether the samples are relative to their members' baselines. Only such samples share an error.
    pub(super) fn is_relative(self) -> bool {
        self.shared_variance > 0.0
    }

    pub(super) fn mean(self) -> f64 {
        self.sum / self.count as f64
    }

    pub(super) fn variance_of_mean(self) -> f64 {
        let count = self.count as f64;
        let variance = ((self.squares - self.sum * self.mean()) / (count - 1.0)).max(0.0);
        variance / count + self.shared_variance / (count * count)
    }
}

impl Add for Goodput {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            count: self.count.saturating_add(other.count),
            sum: bounded(self.sum + other.sum),
            squares: bounded(self.squares + other.squares),
            shared_variance: bounded(self.shared_variance + other.shared_variance),
        }
    }
}

/// One group's transfers during one step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Tally {
    /// Ended transfers, and those that failed.
    pub errors: Proportion,
    /// Transfers with timed chunks, and those with a slow one.
    pub slow: Proportion,
    /// Members that are not ready, keep crashing or have detected corruption.
    pub alarms: u64,
    /// Members that have stalled transfers or an open circuit breaker.
    #[serde(default)]
    pub stalled: u64,
    /// Members whose measurements of this step are absent or stale.
    #[serde(default)]
    pub missing: u64,
    /// Those of the missing members that have sent no heartbeat for a long time. The control group's count is zero
    /// unless most members are silent.
    #[serde(default)]
    pub silent: u64,
    pub(super) goodput: Goodput,
    /// The same members' errors and slow transfers before the rollout.
    pub(super) errors_before: Proportion,
    pub(super) slow_before: Proportion,
}

impl Tally {
    /// Records one transfer's goodput.
    pub fn count_goodput(&mut self, bytes_per_s: f64) {
        self.goodput = self.goodput + Goodput::of(bytes_per_s);
    }
}

impl Add for Tally {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            errors: self.errors + other.errors,
            slow: self.slow + other.slow,
            alarms: self.alarms.saturating_add(other.alarms),
            stalled: self.stalled.saturating_add(other.stalled),
            missing: self.missing.saturating_add(other.missing),
            silent: self.silent.saturating_add(other.silent),
            goodput: self.goodput + other.goodput,
            errors_before: self.errors_before + other.errors_before,
            slow_before: self.slow_before + other.slow_before,
        }
    }
}

/// Keeps a sum finite, because JSON cannot store infinity.
fn bounded(sum: f64) -> f64 {
    sum.clamp(-1e100, 1e100)
}
