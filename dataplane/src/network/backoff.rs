//! Exponential backoff for signalling connections, `accept` and RDMA. The caller supplies the time.
use std::time::{Duration, Instant};

/// A sequence of delays that doubles from `min` up to `max`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Delays {
    pub(crate) min: Duration,
    pub(crate) max: Duration,
}

impl Delays {
    /// The delay that follows `previous`, or the first one.
    pub(crate) fn after(self, previous: Option<Duration>) -> Duration {
        previous.map_or(self.min, |previous| (previous * 2).min(self.max))
    }
}

/// Backoff between dials. The delay doubles each time that the failure recurs soon.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    until: Option<Instant>,
    length: Duration,
}

impl Backoff {
    /// Records a failure. Failures during the delay are ignored.
    pub(crate) fn begin(&mut self, now: Instant) {
        if self.is_active(now) {
            return;
        }
        let is_again = self.until.is_some_and(|until| now.saturating_duration_since(until) < DIAL_DELAYS.max);
        self.length = DIAL_DELAYS.after(is_again.then_some(self.length));
        self.until = Some(now + self.length);
    }

    pub(crate) fn is_active(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

/// The delays after a failed request.
const DIAL_DELAYS: Delays = Delays { min: Duration::from_millis(250), max: Duration::from_secs(8) };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let mut previous = None;
        for millis in [250, 500, 1000, 2000, 4000, 8000, 8000] {
            let delay = DIAL_DELAYS.after(previous);
            assert_eq!(delay, Duration::from_millis(millis));
            previous = Some(delay);
        }
    }
}
