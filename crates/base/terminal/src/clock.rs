//! The wall clock in this process's time zone, in which a user writes and reads times.
use std::time::SystemTime;

use dwcp_api::Timestamp;
use dwcp_config::LocalClock;

/// The current time and the time zone.
pub fn now() -> LocalClock {
    let now_ms = Timestamp::from(SystemTime::now()).unix_ms();
    LocalClock::system(now_ms)
}
