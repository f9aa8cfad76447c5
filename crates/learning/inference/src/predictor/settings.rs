//! The parameters of one series, and their limits.
use serde::{Deserialize, Serialize};

/// The parameters of one series.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// The length of a bin, which is also the time between two updates of the forecast.
    pub bin_s: f64,
    /// The time for which bins are stored. The median expert uses all of them. At most 10,000 bins are kept.
    pub history_s: f64,
    /// The horizon whose forecasts are reported as [`super::Event::Scored`].
    pub horizon_s: f64,
    /// Up to 8 further horizons that get their own weights and calibration. All others are interpolated.
    pub other_horizons_s: Vec<f64>,
    /// The share of outcomes that an interval should contain.
    pub confidence: f64,
    /// The LSTM sees at least this many recent bins, and fewer than twice as many.
    pub sequence_length: usize,
}

/// A setting that is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSettings(&'static str);

const DAY_S: f64 = 86_400.0;
const HISTORY_BINS_MAX: usize = 10_000;

impl Default for Settings {
    fn default() -> Self {
        Self {
            bin_s: 30.0,
            history_s: 3600.0,
            horizon_s: 300.0,
            other_horizons_s: vec![0.0, 1800.0, 7200.0],
            confidence: 0.95,
            sequence_length: 60,
        }
    }
}

impl Settings {
    /// Checks the limits.
    ///
    /// # Errors
    /// With the limit that a setting exceeds.
    pub fn check(&self) -> Result<(), InvalidSettings> {
        let is_span = |seconds: &f64| (0.0..=366.0 * DAY_S).contains(seconds);
        let limits = [
            ((0.001..=31.0 * DAY_S).contains(&self.bin_s), "the bin must be between 1 ms and 31 days"),
            (is_span(&self.horizon_s), "the horizon must be at most 366 days"),
            (self.history_s >= 0.0 && self.history_s.is_finite(), "the history must not be negative"),
            (
                self.other_horizons_s.len() <= 8 && self.other_horizons_s.iter().all(is_span),
                "there may be at most 8 other horizons, of at most 366 days",
            ),
            ((0.5..=0.999).contains(&self.confidence), "the confidence must be between 0.5 and 0.999"),
            ((1..=1000).contains(&self.sequence_length), "the sequence length must be between 1 and 1000"),
        ];
        limits
            .into_iter()
            .find(|(is_met, _)| !is_met)
            .map_or(Ok(()), |(_, limit)| Err(InvalidSettings(limit)))
    }

    /// A span of time as a whole number of bins, at least 1.
    pub fn bins(&self, seconds: f64) -> usize {
        ((seconds / self.bin_s).round() as usize).max(1)
    }

    pub(super) fn history_bins(&self) -> usize {
        self.bins(self.history_s).min(HISTORY_BINS_MAX)
    }

    /// All tracked horizons in bins, in ascending order.
    pub(super) fn horizons(&self) -> Vec<usize> {
        let all = self.other_horizons_s.iter().chain([&self.horizon_s]);
        let mut horizons: Vec<usize> = all.map(|&seconds| self.bins(seconds)).collect();
        horizons.sort_unstable();
        horizons.dedup();
        horizons
    }
}
