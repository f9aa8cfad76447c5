//! Calibrates the width of intervals on a forecaster's own errors.
//!
//! The width is a quantile of recent normalised errors (split conformal prediction). A correction grows with each miss
//! and shrinks with each hit, so that the coverage returns to its target after a shift. Adaptive conformal inference
//! (Gibbs and Candès, 2021) corrects the quantile level in this way. Here the correction scales the width instead, so
//! the width can exceed the largest past error without becoming infinite.
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::statistics::push_bounded;

const ERRORS_MAX: usize = 300;
/// With fewer errors, only the shipped factor is used.
const ERRORS_MIN: usize = 30;
/// The number of independent errors that weigh as much as the shipped factor.
const SHIPPED_WEIGHT: f64 = 40.0;
/// The step of the correction's logarithm for one independent outcome.
const STEP: f64 = 0.1;
const CORRECTION_MAX: f64 = 2.5;
const ERROR_MAX: f32 = 1e6;

/// The recent errors of one forecaster, in units of its uncalibrated width.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Conformal {
    errors: VecDeque<f32>,
    log_correction: f64,
}

/// The aim of a calibration.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target {
    pub(super) confidence: f64,
    /// The weight of each outcome, relative to a statistically independent outcome.
    pub(super) worth: f64,
}

impl Conformal {
    /// Records the normalised error of an outcome, and whether the interval that was issued contained it.
    pub(super) fn record(&mut self, error: f64, is_covered: bool, target: Target) {
        push_bounded(&mut self.errors, (error as f32).min(ERROR_MAX), ERRORS_MAX);
        let excess = f64::from(!is_covered) - (1.0 - target.confidence);
        let corrected = self.log_correction + STEP * target.worth * excess;
        // An outcome without any error fits every width, so it is no evidence for a narrower one.
        if error > 1e-9 || self.log_correction > 0.0 {
            self.log_correction = corrected.clamp(-CORRECTION_MAX, CORRECTION_MAX);
        }
    }

    /// The factor for the uncalibrated width. `shipped` is the factor to use without evidence.
    pub(super) fn factor(&self, shipped: f64, target: Target) -> f64 {
        let count = self.errors.len();
        let mut factor = shipped;
        if count >= ERRORS_MIN {
            let rank = ((count + 1) as f64 * target.confidence).ceil() as usize;
            let mut errors: Vec<f32> = self.errors.iter().copied().collect();
            let own = *errors.select_nth_unstable_by(rank.clamp(1, count) - 1, f32::total_cmp).1;
            let evidence = count as f64 * target.worth;
            factor += (f64::from(own) - shipped) * evidence / (evidence + SHIPPED_WEIGHT);
        }
        factor * self.log_correction.exp()
    }

    pub(super) fn is_valid(&self) -> bool {
        self.errors.len() <= ERRORS_MAX
            && self.errors.iter().all(|error| (0.0..=ERROR_MAX).contains(error))
            && self.log_correction.abs() <= CORRECTION_MAX
    }
}

/// The width of an interval relative to that of the 95 % interval, if the errors follow a Laplace distribution.
pub(super) fn relative_width(confidence: f64) -> f64 {
    (1.0 - confidence).ln() / 0.05_f64.ln()
}
