//! The delays after a failure of `accept` or of RDMA. Dials and requests use [`dwcp_engine::paths::Backoff`].
use std::time::Duration;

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let delays = Delays { min: Duration::from_millis(250), max: Duration::from_secs(8) };
        let mut previous = None;
        for millis in [250, 500, 1000, 2000, 4000, 8000, 8000] {
            let delay = delays.after(previous);
            assert_eq!(delay, Duration::from_millis(millis));
            previous = Some(delay);
        }
    }
}
