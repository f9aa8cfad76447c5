//! The time values that the state machines take as input.
use std::time::{Duration, SystemTime};

use dwcp_api::Timestamp;
use dwcp_config::WeekTime;
use dwcp_sys::clock::local_minute;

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

/// Converts a Unix time to the local weekday and time.
pub(crate) fn week_time(unix_seconds: u64) -> WeekTime {
    local_minute(unix_seconds)
        .map_or_else(WeekTime::default, |now| WeekTime { day: now.day, minute_of_day: now.minute_of_day })
}
