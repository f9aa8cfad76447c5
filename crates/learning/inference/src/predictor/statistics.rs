//! The small statistics that the predictor's parts share.
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// The largest rate, RTT or time that is accepted. It keeps every sum and product finite.
pub(super) const VALUE_MAX: f64 = 1e30;
/// The logarithm of a ratio is limited to this magnitude, a factor of about 160,000.
pub(super) const LOG_MAX: f64 = 12.0;

/// An EWMA with bias correction: until it has seen `1 / alpha` values, it is close to their plain mean.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Ewma {
    pub(super) mean: f64,
    /// The discounted number of values.
    pub(super) weight: f64,
}

impl Ewma {
    /// With an `alpha` of 0 this is the plain mean.
    pub(super) fn push(&mut self, value: f64, alpha: f64) {
        self.weight = self.weight * (1.0 - alpha) + 1.0;
        self.mean = (self.mean + (value - self.mean) / self.weight).clamp(0.0, VALUE_MAX);
    }

    pub(super) fn value(&self) -> Option<f64> {
        (self.weight > 0.0).then_some(self.mean)
    }

    pub(super) fn is_valid(&self) -> bool {
        is_amount(self.mean) && is_amount(self.weight)
    }
}

/// Whether `value` can be a rate, a weight or a duration.
pub(super) fn is_amount(value: f64) -> bool {
    (0.0..=VALUE_MAX).contains(&value)
}

/// The logarithm of `value / reference`. The positive `offset` keeps it defined when a path carries nothing.
pub(super) fn log_ratio(value: f64, reference: f64, offset: f64) -> f64 {
    ((value + offset) / (reference + offset)).ln().clamp(-LOG_MAX, LOG_MAX)
}

/// The inverse of [`log_ratio`].
pub(super) fn from_log_ratio(log: f64, reference: f64, offset: f64) -> f64 {
    (reference + (reference + offset) * log.clamp(-LOG_MAX, LOG_MAX).exp_m1()).clamp(0.0, VALUE_MAX)
}

/// The median, or 0 if there are no values.
pub(super) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    let count = values.len();
    if count == 0 {
        return 0.0;
    }
    let (lower, &mut middle, _) = values.select_nth_unstable_by(count / 2, f64::total_cmp);
    if count % 2 == 1 { middle } else { middle.midpoint(lower.iter().copied().fold(f64::MIN, f64::max)) }
}

/// Appends `item` and drops the oldest items beyond `limit`.
pub(super) fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, limit: usize) {
    queue.push_back(item);
    while queue.len() > limit {
        queue.pop_front();
    }
}
