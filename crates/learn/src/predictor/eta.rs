//! Turns rate forecasts into the remaining time of a transfer, and calibrates it on finished transfers.
//!
//! The calibration removes what a rate forecast cannot know, such as the time to set up a transfer and to make its files
//! durable.
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{
    conformal::{Conformal, Target, relative_width},
    forecast::{Estimate, Forecast},
    series::InvalidState,
    statistics::{LOG_MAX, from_log_ratio, is_amount, log_ratio, median, push_bounded},
};

/// Times are compared after adding this offset, so that a short transfer is not judged by fractions of a second.
const OFFSET_S: f64 = 2.0;
/// The uncertainty of a 95 % interval that does not come from the rate, as a logarithm.
const OVERHEAD_WIDTH: f64 = 0.2;
/// A lower rate of 0 would give no upper end, so the interval reaches at most this factor from the median.
const RATIO_MAX: f64 = 30.0;
const BIASES_MAX: usize = 100;
/// The number of transfers after which half of the measured bias is applied.
const BIAS_PRIOR: f64 = 5.0;
/// The horizon and the ETA depend on each other. The rate varies slowly with the horizon, so few rounds suffice.
const ROUNDS: usize = 3;

/// The remaining time of a transfer. `0 <= low_s <= median_s <= high_s`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Eta {
    /// The median of the remaining time.
    pub median_s: f64,
    /// The earliest time in the interval.
    pub low_s: f64,
    /// The latest time in the interval.
    pub high_s: f64,
    confidence: f64,
    /// The bytes divided by the forecast rate.
    unbiased_s: f64,
    uncalibrated: Estimate,
}

/// The errors of the ETAs of finished transfers. Deserialising validates it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Stored")]
pub struct EtaCalibration(Stored);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    /// The logarithm of each actual time divided by the time that the rate forecast predicted.
    biases: VecDeque<f32>,
    conformal: Conformal,
}

impl EtaCalibration {
    /// The ETA for `bytes`. `forecast` gives the transfer's rate in bytes per second for a horizon in seconds, with an
    /// interval at `confidence`. Returns `None` if the rate is unknown or 0.
    pub fn estimate(
        &self,
        bytes: u64,
        confidence: f64,
        forecast: impl Fn(f64) -> Option<Forecast>,
    ) -> Option<Eta> {
        let mut rate = forecast(60.0)?;
        let time_s = |rate: f64| Some(bytes as f64 / rate).filter(|&time_s| is_amount(time_s));
        for _ in 0..ROUNDS {
            rate = forecast(time_s(rate.median)?)?;
        }
        let unbiased_s = time_s(rate.median)?;
        let distance = |rate_end: f64| {
            let ratio = (rate.median / rate_end).clamp(RATIO_MAX.recip(), RATIO_MAX);
            log_ratio(unbiased_s * ratio, unbiased_s, OFFSET_S).abs()
        };
        let count = self.0.biases.len() as f64;
        let bias = median(self.0.biases.iter().copied().map(f64::from)) * count / (count + BIAS_PRIOR);
        let median = from_log_ratio(bias, unbiased_s, OFFSET_S);
        let uncalibrated =
            Estimate { median, offset: OFFSET_S, below: distance(rate.high), above: distance(rate.low) }
                .widened(OVERHEAD_WIDTH * relative_width(confidence));
        let factor = self.0.conformal.factor(1.0, Target { confidence, worth: 1.0 });
        let Forecast { median: median_s, low: low_s, high: high_s } = uncalibrated.scaled(factor).forecast();
        Some(Eta { median_s, low_s, high_s, confidence, unbiased_s, uncalibrated })
    }

    /// Records that a transfer took `actual_s` from the time at which `eta` was given. Record one ETA per transfer.
    pub fn record(&mut self, eta: &Eta, actual_s: f64) {
        if !(is_amount(actual_s) && eta.is_valid()) {
            return;
        }
        push_bounded(&mut self.0.biases, log_ratio(actual_s, eta.unbiased_s, OFFSET_S) as f32, BIASES_MAX);
        let target = Target { confidence: eta.confidence, worth: 1.0 };
        self.0.conformal.record(eta.uncalibrated.error(actual_s), eta.contains(actual_s), target);
    }
}

impl Eta {
    /// Whether `time_s` is inside the interval.
    pub fn contains(&self, time_s: f64) -> bool {
        (self.low_s..=self.high_s).contains(&time_s)
    }

    fn is_valid(&self) -> bool {
        (0.0..1.0).contains(&self.confidence) && is_amount(self.unbiased_s) && self.uncalibrated.is_valid()
    }
}

impl TryFrom<Stored> for EtaCalibration {
    type Error = InvalidState;

    fn try_from(state: Stored) -> Result<Self, InvalidState> {
        let is_valid = state.biases.len() <= BIASES_MAX
            && state.biases.iter().all(|&bias| f64::from(bias).abs() <= LOG_MAX)
            && state.conformal.is_valid();
        if is_valid { Ok(Self(state)) } else { Err(InvalidState) }
    }
}
