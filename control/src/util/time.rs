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

/// The wall-clock time in milliseconds since the Unix epoch.
pub(crate) fn unix_ms() -> u64 {
    Timestamp::from(SystemTime::now()).unix_ms()
}
