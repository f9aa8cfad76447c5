//! Extrapolates the last seconds of a rate. ETAs use it if the link is not the bottleneck or has too little history.
use super::{
    conformal::relative_width,
    forecast::{Estimate, Forecast, combined_width},
    statistics::is_amount,
};

const SLOW_ALPHA: f64 = 0.05;
const FAST_ALPHA: f64 = 0.25;
/// The logarithmic width of the 95 % interval after one sample. The width shrinks as more samples arrive.
const STARTUP_WIDTH: f64 = 1.5;
/// The width that each unit of relative disagreement between the two averages adds.
const SPREAD_WIDTH: f64 = 2.5;
/// The width that each unit of relative noise adds. The spread alone is 0 during the first samples, because both averages
/// then have the same weights. With this value, replayed Puffer traces have a coverage of about 0.95.
const NOISE_WIDTH: f64 = 2.0;
/// A longer horizon adds this width times the square root of `ln(1 + horizon / HORIZON_S)`.
const HORIZON_WIDTH: f64 = 0.25;
const HORIZON_S: f64 = 60.0;

/// Moving averages of a rate that is sampled about once a second.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RecentRate {
    samples: u32,
    slow: f64,
    fast: f64,
    /// The mean distance between the two averages.
    spread: f64,
    /// The mean distance of a sample from the fast average before it.
    noise: f64,
}

impl RecentRate {
    /// Adds a sample. The first samples get linearly rising weights, so that slow start is soon forgotten.
    pub fn push(&mut self, rate: f64) {
        if !is_amount(rate) {
            return;
        }
        self.samples = self.samples.saturating_add(1);
        let startup = 2.0 / (f64::from(self.samples) + 1.0);
        if self.samples > 1 {
            self.noise += startup.max(SLOW_ALPHA) * ((rate - self.fast).abs() - self.noise);
        }
        self.slow += startup.max(SLOW_ALPHA) * (rate - self.slow);
        self.fast += startup.max(FAST_ALPHA) * (rate - self.fast);
        self.spread += startup.max(SLOW_ALPHA) * ((self.fast - self.slow).abs() - self.spread);
    }

    /// The number of samples.
    pub fn samples(&self) -> u32 {
        self.samples
    }

    /// The mean of about the last 20 samples.
    pub fn mean(&self) -> f64 {
        self.slow
    }

    /// The mean rate over `horizon_s`, or `None` if no sample was positive.
    pub fn forecast(&self, horizon_s: f64, confidence: f64) -> Option<Forecast> {
        if self.slow <= 0.0 {
            return None;
        }
        let spread = self.spread.max((self.fast - self.slow).abs()) / self.slow;
        let noise = self.noise / self.slow;
        let measured = SPREAD_WIDTH * spread + NOISE_WIDTH * noise + STARTUP_WIDTH / f64::from(self.samples);
        let width = combined_width(measured, HORIZON_WIDTH * (horizon_s / HORIZON_S).ln_1p().sqrt());
        let estimate = Estimate { median: self.slow, offset: f64::MIN_POSITIVE, below: width, above: width };
        Some(estimate.scaled(relative_width(confidence)).forecast())
    }
}
