//! Exponential backoff between dials, and between requests that a peer has not met.
use super::{MS, SECOND};
use crate::io::Time;

/// A delay that doubles each time that a failure recurs soon.
#[derive(Debug, Default, Clone, Copy)]
pub struct Backoff {
    until: Time,
    length: Time,
}

impl Backoff {
    /// Records a failure. Lanes that are dialled together fail together, so failures during the delay are ignored.
    /// Returns whether a new delay has begun.
    pub fn begin(&mut self, now: Time) -> bool {
        if self.is_active(now) {
            return false;
        }
        let previous = if self.is_remembered(now) { self.length } else { 0 };
        self.length = (2 * previous).clamp(DELAY_MIN, DELAY_MAX);
        self.until = now + self.length;
        true
    }

    /// Ends the delay early. If the failure recurs soon, the next delay still doubles.
    pub(super) fn end(&mut self, now: Time) {
        self.until = self.until.min(now);
    }

    pub(super) const fn is_active(&self, now: Time) -> bool {
        now < self.until
    }

    /// Whether another failure would count as a recurrence.
    pub(super) const fn is_remembered(&self, now: Time) -> bool {
        self.length > 0 && now < self.until + DELAY_MAX
    }
}

const DELAY_MIN: Time = 250 * MS;
const DELAY_MAX: Time = 8 * SECOND;
