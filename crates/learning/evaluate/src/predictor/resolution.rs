//! Chooses the bin, the history and the horizon for a trace.
use std::fmt;

use dwcp_inference::predictor::Settings;

use crate::traces::{Content, Series, Trace};

/// A bin is not made smaller than the sampling interval divided by this, because most bins would be copies.
const BINS_PER_SAMPLE_MAX: f64 = 4.0;

/// The user's choice of bin and horizon. With `None`, a suitable value is chosen for each trace.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Timing {
    /// The length of a bin.
    pub bin_s: Option<f64>,
    /// The horizon of a forecast.
    pub horizon_s: Option<f64>,
}

/// The bin, history and horizon with which one trace is scored.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Resolution {
    pub(super) bin_s: f64,
    pub(super) history_bins: usize,
    pub(super) horizon_bins: usize,
}

impl Timing {
    pub(super) fn check(self) -> Result<(), String> {
        let defaults = Settings::default();
        let (bin_s, horizon_s) =
            (self.bin_s.unwrap_or(defaults.bin_s), self.horizon_s.unwrap_or(defaults.horizon_s));
        Settings { bin_s, horizon_s, ..defaults }.check().map_err(|error| error.to_string())?;
        if horizon_s < 0.001 {
            return Err("the horizon must be at least 1 ms".to_owned());
        }
        if self.bin_s.zip(self.horizon_s).is_some_and(|(bin_s, horizon_s)| horizon_s < bin_s) {
            return Err("the horizon is shorter than the bin; raise --horizon or lower --bin".to_owned());
        }
        Ok(())
    }

    /// A trace whose sampling interval is near the typical one of its set is treated like the rest of the set.
    pub(super) fn resolution(self, series: &Series, typical_interval_s: Option<f64>) -> Resolution {
        let own_s = series.interval_s();
        let interval_s = typical_interval_s
            .filter(|typical_s| (0.33..3.0).contains(&(own_s / typical_s)))
            .unwrap_or(own_s);
        let default = Resolution::suited_to(interval_s, series.duration_s());
        let asked_s = self.bin_s.or(self.horizon_s.map(|horizon_s| default.bin_s.min(horizon_s)));
        let bin_s = match asked_s {
            Some(bin_s) if bin_s * BINS_PER_SAMPLE_MAX < interval_s => rounded(interval_s),
            Some(bin_s) => bin_s,
            None => default.bin_s,
        };
        let horizon_bins =
            self.horizon_s.map_or(default.horizon_bins, |horizon_s| (horizon_s / bin_s).round() as usize);
        Resolution { bin_s, horizon_bins: horizon_bins.max(1), ..default }
    }
}

impl Resolution {
    fn suited_to(interval_s: f64, duration_s: f64) -> Self {
        let new = |bin_s: f64, history_bins, horizon_bins| Self { bin_s, history_bins, horizon_bins };
        let preferred = match interval_s {
            ..1.75 => new(1.0, 60, 10),
            ..4.0 => new(30.0, 60, 10),
            ..15.0 => new(rounded(2.0 * interval_s), 10, 3),
            _ => new(rounded(interval_s), 60, ((300.0 / interval_s).round() as usize).max(1)),
        };
        if duration_s >= 2.0 * preferred.bin_s * preferred.horizon_bins as f64 {
            return preferred;
        }
        let bin_s = rounded(interval_s);
        new(
            bin_s,
            preferred.history_bins,
            ((duration_s / bin_s / 4.0) as usize).clamp(1, preferred.horizon_bins),
        )
    }

    pub(super) fn settings(self) -> Settings {
        Settings {
            bin_s: self.bin_s,
            history_s: self.history_bins as f64 * self.bin_s,
            horizon_s: self.horizon_bins as f64 * self.bin_s,
            // Horizons do not affect each other, so the others would only cost time.
            other_horizons_s: Vec::new(),
            ..Settings::default()
        }
    }
}

impl fmt::Display for Resolution {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { bin_s, history_bins, horizon_bins } = *self;
        let horizon_s = (horizon_bins as f64 * bin_s) as f32;
        write!(
            formatter,
            "bins of {bin_s} s, a history of {history_bins} bins and a horizon of {horizon_s} s"
        )
    }
}

/// The median of the sampling intervals of the series among `traces`.
pub(super) fn typical_interval_s(traces: &[&Trace]) -> Option<f64> {
    let mut intervals: Vec<f64> = (traces.iter())
        .filter_map(|trace| match &trace.content {
            Content::Series(series) => Some(series.interval_s()),
            Content::Matrices(_) | Content::Arrivals(_) => None,
        })
        .collect();
    intervals.sort_by(f64::total_cmp);
    intervals.get(intervals.len() / 2).copied()
}

/// Whole seconds, or whole milliseconds below one second.
fn rounded(seconds: f64) -> f64 {
    if seconds >= 1.0 { seconds.round() } else { (seconds * 1000.0).round().max(1.0) / 1000.0 }
}
