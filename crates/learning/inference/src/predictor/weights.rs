//! Assigns weights to forecasts according to their recent absolute errors.
//!
//! The weights are the tempered posterior of a Laplace error model whose scale is unknown: each is its prior times a
//! power of the forecaster's discounted loss. Only ratios of losses matter, so no constant depends on the path.
use serde::{Deserialize, Serialize};

use super::statistics::is_amount;

/// The exponent that one independent outcome adds.
const LEARNING_RATE: f64 = 0.5;
/// The number of independent outcomes that the losses remember.
const MEMORY: f64 = 60.0;

/// The discounted losses of several forecasters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Weights {
    losses: Vec<f64>,
    /// The discounted number of independent outcomes.
    evidence: f64,
}

impl Weights {
    pub(super) fn new(forecasters: usize) -> Self {
        Self { losses: vec![0.0; forecasters], evidence: 0.0 }
    }

    /// Records one loss for each forecaster. `worth` is below 1 if the outcome overlaps its neighbours.
    pub(super) fn record(&mut self, losses: impl IntoIterator<Item = f64>, worth: f64) {
        let decay = 1.0 - worth / MEMORY;
        self.evidence = self.evidence * decay + worth;
        for (sum, loss) in self.losses.iter_mut().zip(losses) {
            *sum = *sum * decay + loss.min(1e6);
        }
    }

    /// The weighted mean of `forecasts`.
    pub(super) fn mix(&self, forecasts: &[f64], priors: &[f64]) -> f64 {
        const LOSS_MIN: f64 = 1e-12;
        let best = self.losses.iter().copied().fold(f64::INFINITY, f64::min) + LOSS_MIN;
        let (mut sum, mut total) = (0.0, 0.0);
        for ((forecast, prior), loss) in forecasts.iter().zip(priors).zip(&self.losses) {
            let weight = prior * (best / (loss + LOSS_MIN)).powf(LEARNING_RATE * self.evidence);
            sum += weight * forecast;
            total += weight;
        }
        sum / total
    }

    pub(super) fn is_valid(&self, forecasters: usize) -> bool {
        self.losses.len() == forecasters
            && self.losses.iter().copied().all(is_amount)
            && is_amount(self.evidence)
    }
}
