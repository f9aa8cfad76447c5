//! The usual rate of a path for each hour of the week, in UTC.
use serde::{Deserialize, Serialize};

use super::statistics::Ewma;

const HOUR_S: f64 = 3600.0;
const DAY_HOURS: usize = 24;
const WEEK_HOURS: usize = 7 * DAY_HOURS;
/// An hour remembers about four weeks.
const ALPHA: f64 = 0.25;

/// The usual rate for each hour of the week.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Profile {
    /// Empty until the first hour is complete.
    hours: Vec<Ewma>,
    /// The current hour, counted from the Unix epoch. It enters `hours` only after its end, so it cannot predict
    /// itself.
    current_hour: i64,
    current: Ewma,
}

impl Profile {
    pub(super) fn push(&mut self, time_s: f64, value: f64) {
        let hour = hour_of(time_s);
        if hour != self.current_hour {
            if let Some(mean) = std::mem::take(&mut self.current).value() {
                self.hours.resize(WEEK_HOURS, Ewma::default());
                self.hours[slot(self.current_hour)].push(mean, ALPHA);
            }
            self.current_hour = hour;
        }
        self.current.push(value, 0.0);
    }

    /// The usual mean rate over a span of time, or `None` if fewer than half of its hours have been seen.
    pub(super) fn mean(&self, start_s: f64, length_s: f64) -> Option<f64> {
        let length_s = length_s.clamp(1e-3, WEEK_HOURS as f64 * HOUR_S);
        let (mut sum, mut known_s) = (0.0, 0.0);
        for hour in hour_of(start_s)..=hour_of(start_s + length_s) {
            let from_s = hour as f64 * HOUR_S;
            let overlap_s = ((from_s + HOUR_S).min(start_s + length_s) - from_s.max(start_s)).max(0.0);
            if let Some(usual) = self.usual(slot(hour)) {
                sum += usual * overlap_s;
                known_s += overlap_s;
            }
        }
        (known_s * 2.0 >= length_s).then(|| sum / known_s)
    }

    pub(super) fn is_valid(&self) -> bool {
        [0, WEEK_HOURS].contains(&self.hours.len())
            && self.hours.iter().chain([&self.current]).all(Ewma::is_valid)
    }

    /// The same hour on all days counts as half a week of evidence, so the profile is useful from the second day.
    fn usual(&self, slot: usize) -> Option<f64> {
        let own = self.hours.get(slot)?;
        let mut daily = Ewma::default();
        for mean in self.hours.iter().skip(slot % DAY_HOURS).step_by(DAY_HOURS).filter_map(Ewma::value) {
            daily.push(mean, 0.0);
        }
        Some((own.mean * own.weight + 0.5 * daily.value()?) / (own.weight + 0.5))
    }
}

fn hour_of(time_s: f64) -> i64 {
    (time_s / HOUR_S).floor() as i64
}

fn slot(hour: i64) -> usize {
    hour.rem_euclid(WEEK_HOURS as i64) as usize
}
