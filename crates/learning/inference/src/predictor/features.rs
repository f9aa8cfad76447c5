//! The inputs of the LSTM, and the scale of its outputs. Training and inference share this code.
//!
//! Every value is the logarithm of a ratio to a moving average, in units of the series' own volatility. One model
//! therefore fits any rate, and both steady and erratic paths.
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::statistics::{Ewma, from_log_ratio, is_amount, log_ratio, median, push_bounded};

/// The names of the inputs, for the model card.
pub const NAMES: [&str; 9] = [
    "value",
    "fast_average",
    "slow_average",
    "long_average",
    "median",
    "step",
    "volatility",
    "recent_volatility",
    "youth",
];

/// The inputs for one bin.
pub type Input = [f32; NAMES.len()];

/// The smoothing factors of the fast, reference, slow and long averages.
const ALPHAS: [f64; 4] = [0.35, 0.1, 0.03, 0.01];
const MEDIAN_BINS: usize = 15;
/// The offset of all logarithms, as a share of the long average.
const OFFSET_SHARE: f64 = 0.02;
const OFFSET_MIN: f64 = 1e-30;
/// The volatility that is assumed until a few bins have shown the real one.
const VOLATILITY_PRIOR: f64 = 0.25;
const VOLATILITY_MIN: f64 = 1e-4;
/// An encoded value is limited to this magnitude, which is about 1,500 times the volatility.
const ENCODED_MAX: f64 = 8.0;

/// The running statistics from which the inputs are computed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Features {
    averages: [Ewma; ALPHAS.len()],
    /// The mean absolute log ratio of a bin to the fast average before it.
    deviation: Ewma,
    recent_deviation: Ewma,
    recent: VecDeque<f64>,
}

/// The scale of a series after one bin. It converts between rates and the LSTM's units.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Scale {
    pub(super) reference: f64,
    pub(super) offset: f64,
    pub(super) volatility: f64,
}

impl Features {
    /// Adds the next bin, whose value must be finite and not negative, and returns the inputs for it.
    pub fn push(&mut self, value: f64) -> Input {
        let expected = self.averages[0].value();
        let previous = self.recent.back().copied().unwrap_or(value);
        for (average, alpha) in self.averages.iter_mut().zip(ALPHAS) {
            average.push(value, alpha);
        }
        push_bounded(&mut self.recent, value, MEDIAN_BINS);
        if let Some(expected) = expected {
            let deviation = log_ratio(value, expected, self.offset()).abs();
            self.deviation.push(deviation, 0.04);
            self.recent_deviation.push(deviation, 0.25);
        }
        let scale = self.scale();
        let [fast, _, slow, long] = self.averages;
        [
            scale.encode(value),
            scale.encode(fast.mean),
            scale.encode(slow.mean),
            scale.encode(long.mean),
            scale.encode(median(self.recent.iter().copied())),
            Scale { reference: previous, ..scale }.encode(value),
            (scale.volatility.ln() / 2.0 + 1.0) as f32,
            (self.recent_volatility() / scale.volatility).max(0.02).ln() as f32,
            (2.0 / long.weight.sqrt()) as f32,
        ]
    }

    /// The scale after the last bin.
    pub fn scale(&self) -> Scale {
        Scale {
            reference: self.averages[1].mean,
            offset: self.offset(),
            volatility: self.with_prior(self.deviation),
        }
    }

    pub(super) fn recent_volatility(&self) -> f64 {
        self.with_prior(self.recent_deviation)
    }

    /// The average over about 100 bins.
    pub(super) fn long_average(&self) -> Ewma {
        self.averages[3]
    }

    pub(super) fn is_valid(&self) -> bool {
        self.averages.iter().chain([&self.deviation, &self.recent_deviation]).all(Ewma::is_valid)
            && self.recent.len() <= MEDIAN_BINS
            && self.recent.iter().copied().all(is_amount)
    }

    fn offset(&self) -> f64 {
        OFFSET_SHARE * self.long_average().mean + OFFSET_MIN
    }

    fn with_prior(&self, deviation: Ewma) -> f64 {
        let prior_weight = 0.6_f64.powf(self.deviation.weight);
        let sum = deviation.mean * deviation.weight + VOLATILITY_PRIOR * prior_weight;
        (sum / (deviation.weight + prior_weight + f64::MIN_POSITIVE)).max(VOLATILITY_MIN)
    }
}

impl Scale {
    /// Converts a rate to the LSTM's units. The conversion is monotonic, so it preserves quantiles.
    pub fn encode(&self, rate: f64) -> f32 {
        let deviation = log_ratio(rate, self.reference, self.offset) / self.volatility;
        // This is asinh. `f64::asinh` calls `hypot`, which would make the programs need glibc 2.35.
        let magnitude = (deviation.abs() + (deviation * deviation + 1.0).sqrt()).ln();
        magnitude.copysign(deviation).clamp(-ENCODED_MAX, ENCODED_MAX) as f32
    }

    /// The inverse of [`Scale::encode`].
    pub fn decode(&self, encoded: f32) -> f64 {
        let deviation = f64::from(encoded).clamp(-ENCODED_MAX, ENCODED_MAX).sinh();
        from_log_ratio(deviation * self.volatility, self.reference, self.offset)
    }
}
