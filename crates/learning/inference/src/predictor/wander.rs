//! The forecast for a rate that never settles on a level, as on a radio link or beside changing cross traffic.
//!
//! Such a rate stays near its last samples for some seconds, and then reverts to its mean, like an autoregressive
//! process. Its *variation* is a robust Allan deviation (Allan, "Statistics of Atomic Frequency Standards", 1966): the
//! typical relative difference between the means of two adjacent periods. The constants were fitted on recordings of
//! cellular, satellite and broadband links.
use super::forecast::Estimate;

/// How a rate has moved in its last samples, which are one second apart.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Wander {
    /// An EWMA of the last few samples.
    pub(super) latest: f64,
    /// The rate to which the forecast reverts.
    usual: f64,
    variation: f64,
}

impl Wander {
    pub(super) fn new(samples: &[f64]) -> Self {
        let Some(&first) = samples.first() else { return Self::default() };
        let latest = samples.iter().fold(first, |average, sample| average + LATEST_GAIN * (sample - average));
        let variation = variation(samples);
        let mean = samples.iter().sum::<f64>() / samples.len() as f64;
        // A greater distance than the variation explains is a step, from which the rate does not return.
        let reach = (REVERSION_VARIATIONS_MAX * variation).exp();
        Self { latest, usual: mean.clamp(latest / reach, latest * reach), variation }
    }

    /// The weight of this forecast against that of a constant level: 0 for a steady rate, and 1 for a varying one.
    pub(super) fn weight(&self) -> f64 {
        ((self.variation - STEADY_VARIATION) / (VARYING_VARIATION - STEADY_VARIATION)).clamp(0.0, 1.0)
    }

    /// The mean rate over the next `horizon_s`, with its 95 % interval.
    pub(super) fn estimate(&self, horizon_s: f64) -> Estimate {
        let horizon_s = horizon_s.clamp(1.0, HORIZON_MAX_S);
        let reverted = REVERSION_MAX * horizon_s / (horizon_s + REVERSION_S);
        let median = self.latest + reverted * (self.usual - self.latest);
        // Most of the variation of a very erratic rate averages out.
        let variation = self.variation / (1.0 + (self.variation / VARIATION_MAX).powi(2)).sqrt();
        let width = WIDTH_VARIATIONS * variation * (horizon_s / WIDTH_HORIZON_S).powf(WIDTH_EXPONENT);
        Estimate { median, offset: f64::MIN_POSITIVE, below: width, above: width }
    }
}

fn variation(samples: &[f64]) -> f64 {
    let period = (samples.len() / 3).min(PERIOD_SAMPLES);
    if period < 2 {
        return 0.0;
    }
    // A counter that advances in whole chunks makes adjacent means differ too, in inverse proportion to their period.
    // Single samples show the size of that error, so it can be removed.
    let counting_error = median_difference(samples, 1) / period as f64;
    let squares = median_difference(samples, period).powi(2) - counting_error.powi(2);
    DEVIATIONS_PER_MEDIAN * squares.max(0.0).sqrt()
}

/// The median of the relative difference between the means of two adjacent periods. A mean of these differences would
/// take a single step for variation.
fn median_difference(samples: &[f64], period: usize) -> f64 {
    let difference = |both: &[f64]| {
        let before: f64 = both[..period].iter().sum();
        let after: f64 = both[period..].iter().sum();
        (after - before).abs() / before.midpoint(after).max(f64::MIN_POSITIVE)
    };
    let mut differences: Vec<f64> = samples.windows(2 * period).map(difference).collect();
    let middle = differences.len() / 2;
    *differences.select_nth_unstable_by(middle, f64::total_cmp).1
}

const PERIOD_SAMPLES: usize = 4;
/// The standard deviation of a normal distribution, divided by the median of its absolute values.
const DEVIATIONS_PER_MEDIAN: f64 = 1.48;
/// Rate control alone causes this much variation on a steady link.
const STEADY_VARIATION: f64 = 0.03;
const VARYING_VARIATION: f64 = 0.07;
const VARIATION_MAX: f64 = 0.5;
const LATEST_GAIN: f64 = 0.5;
/// The forecast moves at most this share of the way to the usual rate, and half as far at a horizon of [`REVERSION_S`].
const REVERSION_MAX: f64 = 0.8;
const REVERSION_S: f64 = 20.0;
const REVERSION_VARIATIONS_MAX: f64 = 4.0;
/// The logarithmic half width at [`WIDTH_HORIZON_S`], in units of the variation. It grows only slowly with the horizon,
/// because the rate reverts.
const WIDTH_VARIATIONS: f64 = 2.5;
const WIDTH_HORIZON_S: f64 = 10.0;
const WIDTH_EXPONENT: f64 = 0.15;
/// A minute of samples says nothing more about a longer horizon.
const HORIZON_MAX_S: f64 = 300.0;
