//! The forecasts for one horizon: it mixes the experts, issues intervals, and learns from each outcome.
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{
    conformal::{Conformal, Target, relative_width},
    experts::{EXPERTS, priors},
    features::Features,
    forecast::Estimate,
    scores::Outcome,
    statistics::{Ewma, VALUE_MAX, is_amount, log_ratio},
    weights::Weights,
};

/// At most this many forecasts wait for their outcome, so a long horizon scores only some of its forecasts.
const PENDING_MAX: usize = 16;
/// The LSTM's weight against the heuristic before any forecast was scored.
const LSTM_PRIOR: f64 = 0.6;
/// The shipped factors of the 95 % intervals. They and the constants below were fitted on the training traces, for the
/// interval score of Gneiting and Raftery (2007).
const HEURISTIC_FACTOR: f64 = 1.75;
const LEARNED_FACTOR: f64 = 0.92;
/// A rate falls further than it rises, so the heuristic's interval reaches this much further down.
const DOWNWARD_SKEW: f64 = 1.35;
/// For a horizon of `n` bins, [`HEURISTIC_FACTOR`] is multiplied by `min(n, 60) / 10` raised to this power.
const HORIZON_EXPONENT: f64 = -0.22;
/// The weight of the last few bins in the volatility.
const RECENT_SHARE: f64 = 0.15;
const NOISE_MIN: f64 = 0.003;
/// The uncalibrated width approaches this logarithm, because most of the noise of an erratic path averages out.
const WIDTH_MAX: f64 = 0.5;
/// Intervals use a larger offset than the features, so that an outage does not count as a huge relative error.
const OFFSET_FACTOR: f64 = 16.0;
/// An interval ends at this multiple of the highest stored bin.
const CEILING_PEAKS: f64 = 2.5;
/// An outcome that overlaps `n` others has a weight of `n` raised to this power.
const OVERLAP_EXPONENT: f64 = -0.5;
/// After `n` bins, the heuristic's interval is wider by a share of `1 / (1 + n / YOUTH_BINS)`.
const YOUTH_BINS: f64 = 3.0;

/// The state of one horizon.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Horizon {
    pub(super) bins: usize,
    experts: Weights,
    /// The weights of the heuristic and the LSTM in the learned forecast.
    blend: Weights,
    heuristic: Conformal,
    learned: Conformal,
    pending: VecDeque<Pending>,
    /// The forecasts after the last bin.
    pub(super) latest: Option<Issued>,
}

/// The state of a series after one bin, from which a horizon makes its forecasts.
pub(super) struct Basis<'a> {
    /// The number of the bin.
    pub(super) bin: i64,
    pub(super) experts: [f64; EXPERTS],
    /// The LSTM's three quantiles as rates.
    pub(super) lstm: Option<[f64; 3]>,
    pub(super) features: &'a Features,
    /// The highest stored bin.
    pub(super) peak: f64,
    pub(super) confidence: f64,
}

/// The forecasts that were made after one bin.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Issued {
    experts: [f64; EXPERTS],
    /// The long average, by which errors are divided.
    level: f64,
    pub(super) heuristic: Calibrated,
    pub(super) learned: Option<Calibrated>,
    /// The LSTM's own median.
    pub(super) lstm: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Calibrated {
    raw: Estimate,
    factor: f64,
    /// The highest rate that the interval may reach.
    ceiling: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Pending {
    issued: Issued,
    /// The number of the bin after which the forecasts were made.
    bin: i64,
    actual: Ewma,
}

impl Horizon {
    pub(super) fn new(bins: usize) -> Self {
        Self {
            bins,
            experts: Weights::new(EXPERTS),
            blend: Weights::new(2),
            heuristic: Conformal::default(),
            learned: Conformal::default(),
            pending: VecDeque::new(),
            latest: None,
        }
    }

    /// Adds a bin to the pending forecasts, and scores those that are complete. A forecast is dropped if the path was
    /// measured for less than half of its horizon.
    pub(super) fn score(&mut self, bin: i64, value: f64, confidence: f64) -> Vec<Outcome> {
        let bins = self.bins as i64;
        // Forecasts from the future remain if the clock was set back.
        self.pending.retain(|pending| pending.bin < bin);
        for pending in self.pending.iter_mut().filter(|pending| bin.saturating_sub(pending.bin) <= bins) {
            pending.actual.push(value, 0.0);
        }
        let mut outcomes = Vec::new();
        while let Some(pending) = self.pending.pop_front_if(|pending| bin.saturating_sub(pending.bin) >= bins)
        {
            if pending.actual.weight * 2.0 >= bins as f64 {
                outcomes.push(self.learn(&pending.issued, pending.actual.mean, self.target(confidence)));
            }
        }
        outcomes
    }

    pub(super) fn issue(&mut self, basis: &Basis<'_>) {
        let target = self.target(basis.confidence);
        let calibrated = |raw, conformal: &Conformal, shipped: f64| Calibrated {
            raw,
            ceiling: (CEILING_PEAKS * basis.peak).min(VALUE_MAX),
            factor: conformal.factor(shipped * relative_width(basis.confidence), target),
        };
        let heuristic = self.heuristic_estimate(basis);
        let learned = basis.lstm.map(|quantiles| self.learned_estimate(heuristic, quantiles));
        let issued = Issued {
            experts: basis.experts,
            level: basis.features.long_average().mean,
            heuristic: calibrated(heuristic, &self.heuristic, self.heuristic_factor()),
            learned: learned.map(|raw| calibrated(raw, &self.learned, LEARNED_FACTOR)),
            lstm: basis.lstm.map(|[_, median, _]| median),
        };
        self.latest = Some(issued);
        let is_due = |last: &Pending| basis.bin.saturating_sub(last.bin) >= self.stride() as i64;
        if self.pending.len() < PENDING_MAX && self.pending.back().is_none_or(is_due) {
            self.pending.push_back(Pending { issued, bin: basis.bin, actual: Ewma::default() });
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        self.experts.is_valid(EXPERTS)
            && self.blend.is_valid(2)
            && self.heuristic.is_valid()
            && self.learned.is_valid()
            && self.pending.len() <= PENDING_MAX
            && self.pending.iter().all(|pending| pending.issued.is_valid() && pending.actual.is_valid())
            && self.latest.iter().all(Issued::is_valid)
    }

    /// The uncalibrated width grows with the path's volatility and with the disagreement of the experts.
    fn heuristic_estimate(&self, basis: &Basis<'_>) -> Estimate {
        let scale = basis.features.scale();
        let median = self.experts.mix(&basis.experts, &priors(self.bins)).min(VALUE_MAX);
        let distances = basis.experts.iter().map(|&expert| log_ratio(expert, median, scale.offset).abs());
        let disagreement = distances.sum::<f64>() / EXPERTS as f64;
        let volatility =
            scale.volatility * (1.0 - RECENT_SHARE) + RECENT_SHARE * basis.features.recent_volatility();
        let youth = 1.0 + 1.0 / (1.0 + basis.features.long_average().weight / YOUTH_BINS);
        let noise = volatility + disagreement / 2.0 + NOISE_MIN;
        let width = youth * noise / (1.0 + noise / WIDTH_MAX);
        Estimate { median, offset: scale.offset * OFFSET_FACTOR, below: DOWNWARD_SKEW * width, above: width }
            .scaled(1.0)
    }

    /// The uncalibrated width is the mean of the LSTM's and the heuristic's, which scores better than either.
    fn learned_estimate(&self, heuristic: Estimate, [low, lstm, high]: [f64; 3]) -> Estimate {
        let median =
            self.blend.mix(&[heuristic.median, lstm], &[1.0 - LSTM_PRIOR, LSTM_PRIOR]).min(VALUE_MAX);
        let log = |rate, reference| log_ratio(rate, reference, heuristic.offset);
        let own = heuristic.scaled(self.heuristic_factor());
        let (below, above) = (log(lstm, low).midpoint(own.below), log(high, lstm).midpoint(own.above));
        Estimate { median, below, above, ..heuristic }.widened(log(median, lstm))
    }

    fn learn(&mut self, issued: &Issued, actual: f64, target: Target) -> Outcome {
        let level = issued.level.max(0.1 * actual).max(f64::MIN_POSITIVE);
        let loss = |forecast: f64| (forecast - actual).abs() / level;
        self.experts.record(issued.experts.map(loss), target.worth);
        issued.heuristic.teach(&mut self.heuristic, actual, target);
        if let Some((learned, lstm)) = issued.learned.zip(issued.lstm) {
            self.blend.record([issued.heuristic.raw.median, lstm].map(loss), target.worth);
            learned.teach(&mut self.learned, actual, target);
        }
        Outcome {
            actual,
            level,
            last_value: issued.experts[0],
            heuristic: issued.heuristic.estimate().forecast(),
            learned: issued.learned.map(|learned| learned.estimate().forecast()),
        }
    }

    fn heuristic_factor(&self) -> f64 {
        HEURISTIC_FACTOR * (self.bins.min(60) as f64 / 10.0).powf(HORIZON_EXPONENT)
    }

    /// The number of bins between two forecasts that are scored.
    fn stride(&self) -> usize {
        self.bins.div_ceil(PENDING_MAX)
    }

    fn target(&self, confidence: f64) -> Target {
        Target { confidence, worth: (self.bins as f64 / self.stride() as f64).powf(OVERLAP_EXPONENT) }
    }
}

impl Issued {
    fn is_valid(&self) -> bool {
        let is_valid = |calibrated: &Calibrated| {
            calibrated.raw.is_valid() && is_amount(calibrated.factor) && is_amount(calibrated.ceiling)
        };
        self.experts.into_iter().chain([self.level]).chain(self.lstm).all(is_amount)
            && self.learned.iter().chain([&self.heuristic]).all(is_valid)
    }
}

impl Calibrated {
    pub(super) fn estimate(&self) -> Estimate {
        let estimate = self.raw.scaled(self.factor);
        let above_max = log_ratio(self.ceiling, estimate.median, estimate.offset).max(0.0);
        Estimate { above: estimate.above.min(above_max), ..estimate }
    }

    fn teach(&self, conformal: &mut Conformal, actual: f64, target: Target) {
        conformal.record(self.raw.error(actual), self.estimate().error(actual) <= 1.0, target);
    }
}
