//! Divides an optional time budget among the stages of training.

use std::time::{Duration, Instant};

/// The time at which a stage must stop, if any.
#[derive(Clone, Copy)]
pub(super) struct Budget(Option<Instant>);

impl Budget {
    pub(super) fn new(limit: Option<Duration>) -> Self {
        Self(limit.and_then(|limit| Instant::now().checked_add(limit)))
    }

    /// A budget of `share` of the remaining time.
    pub(super) fn part(self, share: f64) -> Self {
        Self::new(self.0.map(|end| end.saturating_duration_since(Instant::now()).mul_f64(share)))
    }

    pub(super) fn is_spent(self) -> bool {
        self.0.is_some_and(|end| Instant::now() >= end)
    }
}
