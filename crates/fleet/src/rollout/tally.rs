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
    shared_variance: f64,
}

impl Goodput {
    pub(super) fn mean(self) -> f64 {
        self.sum / self.count as f64
    }

    pub(super) fn variance_of_mean(self) -> f64 {
        let count = self.count as f64;
        let variance = ((self.squares - self.sum * self.mean()) / (count - 1.0)).max(0.0);
        variance / count + self.shared_variance / (count * count)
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

/// A member's own transfers before a rollout.
pub type Baseline = Tally;

impl Tally {
    /// Records one transfer's goodput.
    pub fn count_goodput(&mut self, bytes_per_s: f64) {
        let logarithm = bytes_per_s.max(1.0).ln();
        self.goodput.count += 1;
        self.goodput.sum += logarithm;
        self.goodput.squares += logarithm * logarithm;
    }

    /// Expresses one member's tally relative to its own baseline, so that members with different links can be compared
    /// (difference in differences). Without a baseline, its goodput says nothing.
    #[must_use]
    pub fn relative_to(self, baseline: &Baseline) -> Self {
        let mut goodput = Goodput::default();
        if baseline.goodput.count >= super::profile::TRANSFERS_MIN {
            let Goodput { count, sum, squares, .. } = self.goodput;
            let (samples, before) = (count as f64, baseline.goodput.mean());
            goodput = Goodput {
                count,
                sum: sum - samples * before,
                squares: squares - 2.0 * before * sum + samples * before * before,
                shared_variance: samples * samples * (baseline.goodput.variance_of_mean() + DRIFT * DRIFT),
            };
        }
        Self { goodput, errors_before: baseline.errors, slow_before: baseline.slow, ..self }
    }
}

impl Add for Tally {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let (ours, theirs) = (self.goodput, other.goodput);
        Self {
            errors: self.errors + other.errors,
            slow: self.slow + other.slow,
            alarms: self.alarms.saturating_add(other.alarms),
            stalled: self.stalled.saturating_add(other.stalled),
            missing: self.missing.saturating_add(other.missing),
            silent: self.silent.saturating_add(other.silent),
            goodput: Goodput {
                count: ours.count.saturating_add(theirs.count),
                sum: bounded(ours.sum + theirs.sum),
                squares: bounded(ours.squares + theirs.squares),
                shared_variance: bounded(ours.shared_variance + theirs.shared_variance),
            },
            errors_before: self.errors_before + other.errors_before,
            slow_before: self.slow_before + other.slow_before,
        }
    }
}

/// Keeps a sum finite, because JSON cannot store infinity.
fn bounded(sum: f64) -> f64 {
    sum.clamp(-1e100, 1e100)
}

/// The assumed standard deviation of a member's goodput from one period to the next, without any change.
const DRIFT: f64 = 0.1;
