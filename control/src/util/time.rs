//! The time values that the state machines take as input.
use std::time::{Duration, SystemTime};

use dwcp_api::Timestamp;

/// The current time on the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    /// Since control started.
    pub(crate) uptime: Duration,
    /// Since the Unix epoch.
    pub(crate) unix_ms: u64,
}

/// Reads a monotonic clock. A decision that has a time limit takes one as an argument, so that a test can set how long
/// the decision takes.
pub(crate) type Clock<'a> = &'a dyn Fn() -> Duration;

/// A clock that advances by `step` between two readings.
#[cfg(test)]
pub(crate) fn fake_clock(step: Duration) -> impl Fn() -> Duration {
    let time = std::cell::Cell::new(Duration::ZERO);
    move || time.replace(time.get() + step)
}

/// The wall-clock time in milliseconds since the Unix epoch.
pub(crate) fn unix_ms() -> u64 {
    Timestamp::from(SystemTime::now()).unix_ms()
}
