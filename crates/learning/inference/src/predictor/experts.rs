//! The simple forecasts that the heuristic mixes: the last value, moving averages, medians and the weekly profile.
use serde::{Deserialize, Serialize};

use super::{
    profile::Profile,
    statistics::{Ewma, VALUE_MAX, is_amount, median},
};

/// The number of experts.
pub(super) const EXPERTS: usize = ALPHAS.len() + 4;

/// The smoothing factors of the moving averages. A factor of 1 gives the last value.
const ALPHAS: [f64; 7] = [1.0, 0.5, 0.3, 0.2, 0.1, 0.05, 0.02];
/// The moving average that stands in for the profile until it is known.
const STAND_IN: usize = 4;
const SHORT_MEDIAN_BINS: usize = 7;
/// The smoothing factor of the ratio between the measured and the usual rate.
const RATIO_ALPHA: f64 = 0.3;
/// An idle period ages the averages by at most this many bins, because old evidence is better than none.
const IDLE_BINS_MAX: f64 = 30.0;

/// The state of all experts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Experts {
    averages: [Ewma; ALPHAS.len()],
    short_median: f64,
    long_median: f64,
    pub(super) profile: Profile,
    /// The recent rate, and the profile's rate for the same bins.
    measured: Ewma,
    usual: Ewma,
}

impl Experts {
    /// Adds the bin that starts at `time_s`. `history` yields the stored bins from the newest, which is this one.
    pub(super) fn push(&mut self, time_s: f64, history: impl Iterator<Item = f64> + Clone) {
        let Some(value) = history.clone().next() else { return };
        for (average, alpha) in self.averages.iter_mut().zip(ALPHAS) {
            average.push(value, alpha);
        }
        self.short_median = median(history.clone().take(SHORT_MEDIAN_BINS));
        self.long_median = median(history);
        self.profile.push(time_s, value);
        if let Some(usual) = self.profile.mean(time_s, 0.0) {
            self.measured.push(value, RATIO_ALPHA);
            self.usual.push(usual, RATIO_ALPHA);
        }
    }

    /// Lowers the weight of the past after `bins` bins without a measurement.
    pub(super) fn skip(&mut self, bins: f64) {
        for (average, alpha) in self.averages.iter_mut().zip(ALPHAS) {
            average.weight *= (1.0 - alpha).powf(bins.min(IDLE_BINS_MAX));
        }
    }

    /// Restarts the averages from `since_shift`, the bins since a drift began, from the oldest. The slowest average keeps
    /// its past, so that one expert is right if the path returns to its previous level.
    pub(super) fn restart(&mut self, since_shift: impl Iterator<Item = f64> + Clone) {
        for (average, alpha) in self.averages.iter_mut().zip(ALPHAS).rev().skip(1) {
            average.weight = 0.0;
            since_shift.clone().for_each(|value| average.push(value, alpha));
        }
    }

    /// Each expert's forecast of the mean over a span of time. The first is the last value.
    pub(super) fn forecasts(&self, start_s: f64, length_s: f64) -> [f64; EXPERTS] {
        let mut forecasts = [self.averages[STAND_IN].mean; EXPERTS];
        for (forecast, average) in forecasts.iter_mut().zip(&self.averages) {
            *forecast = average.mean;
        }
        let [.., short_median, long_median, profile, scaled_profile] = &mut forecasts;
        (*short_median, *long_median) = (self.short_median, self.long_median);
        if let Some(usual) = self.profile.mean(start_s, length_s) {
            let ratio =
                if self.usual.mean > 0.0 { (self.measured.mean / self.usual.mean).min(100.0) } else { 1.0 };
            (*profile, *scaled_profile) = (usual.min(VALUE_MAX), (usual * ratio).min(VALUE_MAX));
        }
        forecasts
    }

    pub(super) fn is_valid(&self) -> bool {
        self.averages.iter().chain([&self.measured, &self.usual]).all(Ewma::is_valid)
            && is_amount(self.short_median)
            && is_amount(self.long_median)
            && self.profile.is_valid()
    }
}

/// The weights of the experts before any forecast was scored. A long horizon favours the slow averages.
pub(super) fn priors(horizon_bins: usize) -> [f64; EXPERTS] {
    let tilt = PRIOR_TILT + PRIOR_TILT_PER_LOG * (horizon_bins as f64).ln();
    let mut priors = [PRIOR_PROFILE; EXPERTS];
    for (prior, alpha) in priors.iter_mut().zip(ALPHAS) {
        *prior = (0.2 / alpha).powf(tilt);
    }
    priors[ALPHAS.len()..][..2].fill(PRIOR_MEDIAN);
    priors
}

/// An average's prior is its memory to the power of `PRIOR_TILT + PRIOR_TILT_PER_LOG * ln(horizon)`.
const PRIOR_TILT: f64 = -0.3;
const PRIOR_TILT_PER_LOG: f64 = 0.2;
const PRIOR_MEDIAN: f64 = 1.0;
const PRIOR_PROFILE: f64 = 0.2;
