//! Decides when leftover files count as abandoned. File ages depend on the wall clock, which can jump by years if a
//! machine has no RTC battery or the time is set manually. Therefore nothing expires in the first hour after start-up,
//! or in the week after a jump. After that week, files from before the jump are old by the monotonic clock too.
//! Receiving jobs consult this before they remove the leftovers of other jobs.
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// The wall clock, monitored for jumps since the process started.
#[derive(Debug)]
pub struct SteadyClock(Mutex<JumpDetector>);

impl Default for SteadyClock {
    fn default() -> Self {
        Self(Mutex::new(JumpDetector::begin(now())))
    }
}

impl SteadyClock {
    /// Files last modified before this time are abandoned. Returns `None` while the wall clock is not trusted.
    pub fn abandoned_before(&self) -> Option<SystemTime> {
        let now = now();
        let is_steady = self.0.lock().unwrap_or_else(PoisonError::into_inner).check(now);
        is_steady.then(|| now.wall.checked_sub(RETENTION)).flatten()
    }
}

/// Like [`SteadyClock::abandoned_before`], for a temporary node, which rarely runs long enough to observe the clock.
pub(crate) fn abandoned_before_by_wall_clock() -> Option<SystemTime> {
    SystemTime::now().checked_sub(RETENTION)
}

/// A reading of both clocks.
#[derive(Debug, Clone, Copy)]
struct ClockReading {
    monotonic: Instant,
    wall: SystemTime,
}

fn now() -> ClockReading {
    ClockReading { monotonic: Instant::now(), wall: SystemTime::now() }
}

#[derive(Debug)]
struct JumpDetector {
    /// When the wall clock becomes trusted.
    trusted_from: Instant,
    last: ClockReading,
}

impl JumpDetector {
    fn begin(now: ClockReading) -> Self {
        Self { trusted_from: now.monotonic + STEADY_MIN, last: now }
    }

    /// Checks for a jump, and returns whether the wall clock has been steady for long enough.
    fn check(&mut self, now: ClockReading) -> bool {
        let expected = self.last.wall + now.monotonic.saturating_duration_since(self.last.monotonic);
        let difference = now.wall.duration_since(expected).unwrap_or_else(|error| error.duration());
        if difference > JUMP_MAX {
            tracing::warn!("the wall clock jumped; abandoned files are not removed for a week");
            self.trusted_from = now.monotonic + RETENTION;
        }
        self.last = now;
        now.monotonic >= self.trusted_from
    }
}

/// How long partial files and job records are kept for the job's next attempt.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// A clock that is wrong at boot is expected to be synchronised within this time.
const STEADY_MIN: Duration = Duration::from_secs(3600);
/// Larger differences are jumps. A time service that slews the clock causes smaller ones.
const JUMP_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_expires_soon_after_a_clock_jump() {
        let start = now();
        let minutes = |passed: u64| Duration::from_secs(60 * passed);
        let at = |passed, ahead| ClockReading {
            monotonic: start.monotonic + minutes(passed),
            wall: start.wall + minutes(passed) + minutes(ahead),
        };
        let (week, fortnight) = (7 * 24 * 60, 14 * 24 * 60);
        let mut watch = JumpDetector::begin(start);
        assert!(!watch.check(at(59, 0)), "the clock may not be set yet when a machine starts");
        assert!(watch.check(at(60, 9)), "slewed");
        assert!(!watch.check(at(61, fortnight)), "forwards");
        assert!(!watch.check(at(60 + week, fortnight)), "a file may have been changed just before that");
        assert!(watch.check(at(61 + week, fortnight)));
        assert!(!watch.check(at(62 + week, 0)), "and back");
        assert_eq!(SteadyClock::default().abandoned_before(), None);
    }
}
