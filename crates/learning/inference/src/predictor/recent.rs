//! The present level of a rate that is sampled once a second: the mean since its last step, with an interval that comes
//! from the measured noise.
//!
//! The step test and the interval are self-normalised (Shao and Zhang, "Testing for Change Points in Time Series", 2010;
//! Lobato, "Testing That a Dependent Process Is Uncorrelated", 2001). Both measure noise as the distance of the
//! cumulative bytes from a straight line. A variance would overstate the noise of a counter that advances in whole
//! chunks, and understate the noise of a rate that wanders. If the rate keeps changing, its level does not last, and
//! [`Wander`] takes over the forecast.
use std::collections::VecDeque;

use super::{
    conformal::relative_width,
    forecast::{Estimate, Forecast, combined_width},
    statistics::is_amount,
    wander::Wander,
};

/// The recent samples of one rate.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RecentRate {
    /// The samples since the last step, at most [`WINDOW`].
    window: Vec<f64>,
    /// The number of samples since the last step.
    held: u32,
    samples: u32,
    /// The levels that have ended within the last [`MEMORY`] samples.
    earlier: VecDeque<Level>,
    /// The last [`WINDOW`] samples after slow start, across all steps.
    history: Vec<f64>,
    wander: Wander,
}

/// The forecasts of a [`RecentRate`] for all horizons.
#[derive(Debug, Clone, Copy)]
pub(super) struct Projection {
    pub(super) level: Estimate,
    wander: Wander,
    confidence: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Level {
    mean: f64,
    length: u32,
    /// The value of `samples` when the level ended.
    ended: u32,
}

impl RecentRate {
    /// Adds a sample. A negative or non-finite one is ignored.
    pub fn push(&mut self, rate: f64) {
        if !is_amount(rate) {
            return;
        }
        for samples in [&mut self.window, &mut self.history] {
            if samples.len() == WINDOW {
                samples.remove(0);
            }
            samples.push(rate);
        }
        self.samples = self.samples.saturating_add(1);
        self.held = self.held.saturating_add(1);
        self.earlier.retain(|level| self.samples - level.ended < MEMORY);
        // The test is weak for a step near the end of a long window, so the last samples are also tested alone.
        let short_window = last(&self.window, SHORT_WINDOW);
        let since_step = find_step(&self.window).or_else(|| find_step(short_window));
        if let Some(length) = since_step.or_else(|| find_calm(&self.window)) {
            self.restart(length);
        }
        self.wander = Wander::new(&self.history);
    }

    /// The number of samples.
    pub fn samples(&self) -> u32 {
        self.samples
    }

    /// The number of samples since the last step.
    pub fn samples_since_step(&self) -> u32 {
        self.held
    }

    /// The mean since the last step, or 0 without a sample.
    pub fn mean(&self) -> f64 {
        mean(&self.window)
    }

    /// The mean with its interval, or `None` if the mean is 0.
    pub fn forecast(&self, confidence: f64) -> Option<Forecast> {
        self.level(confidence).map(|level| level.forecast())
    }

    /// The mean rate over the next `horizon_s` with its interval, or `None` if the present level is 0.
    pub fn forecast_over(&self, horizon_s: f64, confidence: f64) -> Option<Forecast> {
        self.projection(confidence).map(|projection| projection.over(horizon_s).forecast())
    }

    /// Whether the rate wanders, and was last below `rate`.
    pub(super) fn has_wandered_below(&self, rate: f64) -> bool {
        self.wander.weight() >= 1.0 && self.wander.latest < rate
    }

    pub(super) fn projection(&self, confidence: f64) -> Option<Projection> {
        Some(Projection { level: self.level(confidence)?, wander: self.wander, confidence })
    }

    fn level(&self, confidence: f64) -> Option<Estimate> {
        let median = Some(self.mean()).filter(|&mean| mean > 0.0)?;
        // A few samples can agree by chance, so their noise alone would give too narrow an interval.
        let prior = FIRST_WIDTH / (self.window.len() as f64).powf(1.5);
        let parts = [noise_width(&self.window), prior, self.step_width(median), WIDTH_MIN];
        let width = parts.into_iter().fold(0.0, combined_width);
        let estimate = Estimate { median, offset: f64::MIN_POSITIVE, below: width, above: width };
        Some(estimate.scaled(relative_width(confidence)))
    }

    /// Ends the present level before the last `length` samples.
    fn restart(&mut self, length: usize) {
        let split = self.window.len() - length;
        let level = Level {
            mean: mean(&self.window[..split]),
            length: self.held - length as u32,
            ended: self.samples,
        };
        // A short level before any other is slow start, which says nothing about later steps.
        if level.length >= LASTING_SAMPLES || !self.earlier.is_empty() {
            self.earlier.push_back(level);
        } else {
            self.history.drain(..self.history.len() - length);
        }
        self.window.drain(..split);
        self.held = length as u32;
    }

    /// The width that further steps add. One step is taken for a single event, but a rate that has left two lasting
    /// levels is expected to vary as much again.
    fn step_width(&self, present: f64) -> f64 {
        if self.earlier.iter().filter(|level| level.length >= LASTING_SAMPLES).count() < 2 {
            return 0.0;
        }
        let mut squares = 0.0;
        let mut weights = f64::from(self.held);
        for level in &self.earlier {
            let weight = f64::from(level.length.min(MEMORY));
            // An outage has no logarithm.
            let distance = (level.mean / present).ln().clamp(-1.0, 1.0);
            squares += weight * distance * distance;
            weights += weight;
        }
        2.0 * (squares / weights).sqrt()
    }
}

impl Projection {
    pub(super) fn over(&self, horizon_s: f64) -> Estimate {
        let wandering = self.wander.estimate(horizon_s).scaled(relative_width(self.confidence));
        self.level.interpolated(wandering, self.wander.weight())
    }
}

/// The number of samples after the most likely step, if that step is both large and significant.
fn find_step(samples: &[f64]) -> Option<usize> {
    let count = samples.len() as f64;
    let overall = mean(samples);
    let mut excess = 0.0;
    let mut best = (0.0, 0);
    for (index, sample) in samples[..samples.len().saturating_sub(STEP_SAMPLES_MIN)].iter().enumerate() {
        excess += sample - overall;
        let split = (index + 1) as f64;
        // This is the likelihood ratio of a step after the sample, up to a constant factor.
        let score = excess * excess / (split * (count - split));
        if score > best.0 {
            best = (score, index + 1);
        }
    }
    let (before, after) = samples.split_at(Some(best.1).filter(|&split| split > 0)?);
    let is_large = (mean(after) - mean(before)).abs() > STEP_MIN * mean(before).max(mean(after));
    let excess = before.len() as f64 * (mean(before) - overall);
    let is_significant = count * excess * excess > STEP_THRESHOLD * (wander(before) + wander(after));
    (is_large && is_significant).then_some(after.len())
}

/// The number of last samples that are far steadier than the rest. Such a step in the noise follows the first chunks on
/// a slow path, which all lanes complete at about the same time.
fn find_calm(samples: &[f64]) -> Option<usize> {
    let calm = last(samples, CALM_SAMPLES);
    let width = noise_width(samples);
    let is_calm = mean(calm) > 0.0 && CALM_RATIO * noise_width(calm) < width;
    (width > NOISY_WIDTH && is_calm).then_some(calm.len())
}

/// Half the width of the 95 % interval of the mean, relative to the mean.
fn noise_width(samples: &[f64]) -> f64 {
    let count = samples.len() as f64;
    (MEAN_THRESHOLD * wander(samples) / count.powi(3)).sqrt() / mean(samples).max(f64::MIN_POSITIVE)
}

/// The sum of the squared distances between the cumulative sum and the straight line through its ends.
fn wander(samples: &[f64]) -> f64 {
    let mean = mean(samples);
    let mut excess = 0.0;
    let mut squares = 0.0;
    for sample in samples {
        excess += sample - mean;
        squares += excess * excess;
    }
    squares
}

fn mean(samples: &[f64]) -> f64 {
    samples.iter().sum::<f64>() / samples.len().max(1) as f64
}

fn last(samples: &[f64], count: usize) -> &[f64] {
    &samples[samples.len().saturating_sub(count)..]
}

/// The logarithmic half width of the 95 % interval after one sample.
pub(super) const FIRST_WIDTH: f64 = 0.35;
/// Framing and rounding make even a constant rate this uncertain.
const WIDTH_MIN: f64 = 0.01;
const WINDOW: usize = 60;
const SHORT_WINDOW: usize = 24;
/// Steps are remembered for this many samples.
const MEMORY: u32 = 300;
/// A shorter level is a transition or a dip.
const LASTING_SAMPLES: u32 = 6;
const STEP_SAMPLES_MIN: usize = 3;
/// A smaller relative change is left to the mean, which follows it within one window.
const STEP_MIN: f64 = 0.12;
/// Between the 99.5 % and the 99.9 % quantile of Shao and Zhang's statistic (their table 1), because the test is repeated.
const STEP_THRESHOLD: f64 = 100.0;
/// The 95 % quantile of Lobato's statistic (table 1 of that paper).
const MEAN_THRESHOLD: f64 = 45.4;
const CALM_SAMPLES: usize = 6;
const CALM_RATIO: f64 = 4.0;
/// A narrower interval is kept, because a few equal samples are common if a counter advances in whole chunks.
const NOISY_WIDTH: f64 = 0.2;
