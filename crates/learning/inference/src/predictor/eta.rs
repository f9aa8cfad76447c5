//! The time that a transfer or an order still needs: its bytes divided by a forecast of its rate.
use super::{
    forecast::{Forecast, combined_width},
    statistics::is_amount,
};

/// A remaining time. `0 <= low_s <= median_s <= high_s`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Eta {
    /// The median of the remaining time.
    pub median_s: f64,
    /// The earliest time in the interval.
    pub low_s: f64,
    /// The latest time in the interval.
    pub high_s: f64,
}

/// The bytes that remain.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Backlog {
    /// The expected number.
    pub bytes: f64,
    /// The distance from `bytes` to either end of its interval.
    pub error: f64,
}

impl Eta {
    /// `forecast` gives the rate in bytes per second for a horizon in seconds. Returns `None` if the rate is unknown or 0.
    pub fn new(backlog: Backlog, forecast: impl Fn(f64) -> Option<Forecast>) -> Option<Self> {
        let time_s = |rate: Forecast| Some(backlog.bytes / rate.median).filter(|&time_s| is_amount(time_s));
        let mut rate = forecast(60.0)?;
        for _ in 0..ROUNDS {
            rate = forecast(time_s(rate)?)?;
        }
        let median_s = time_s(rate)?;
        let earlier_s = median_s * (1.0 - rate.median / rate.high.max(rate.median));
        let later_s = median_s * ((rate.median / rate.low).clamp(1.0, RATIO_MAX) - 1.0);
        let size_s = backlog.error / rate.median;
        Some(Self {
            median_s,
            low_s: (median_s - combined_width(earlier_s, size_s) - REPORT_AGE_S).max(0.0),
            high_s: median_s + combined_width(later_s, size_s) + FINISH_S,
        })
    }

    /// Whether `time_s` is inside the interval.
    pub fn contains(&self, time_s: f64) -> bool {
        (self.low_s..=self.high_s).contains(&time_s)
    }
}

/// The horizon and the ETA depend on each other. The rate varies slowly with the horizon, so few rounds suffice.
const ROUNDS: usize = 3;
/// A lower rate of 0 would give no upper end, so the interval reaches at most this factor beyond the median.
const RATIO_MAX: f64 = 30.0;
/// Progress is reported a few times a second, so the end may be this much closer than the counters show.
const REPORT_AGE_S: f64 = 0.5;
/// The time for the last acknowledgements and the receiver's flush.
const FINISH_S: f64 = 1.0;
