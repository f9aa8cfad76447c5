//! Decides when leftover files count as abandoned. File ages depend on the wall clock, which can jump by years if a
//! machine has no RTC battery or the time is set manually. Nothing therefore expires for an hour after start-up, or for
//! a week after a jump; by then, files from before the jump are also old by the monotonic clock. Receiving jobs consult
//! this before they remove the leftovers of other jobs.
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// The wall clock, monitored for jumps since the process started.
#[derive(Debug)]
pub struct SteadyClock(Mutex<Watch>);

impl Default for SteadyClock {
    fn default() -> Self {
        Self(Mutex::new(Watch::begin(now())))
    }
}

impl SteadyClock {
    /// Files last modified before this time are abandoned. Returns `None` while the wall clock is not trusted.
    pub fn abandoned_before(&self) -> Option<SystemTime> {
        let now = now();
        let is_steady = self.0.lock().unwrap_or_else(PoisonError::into_inner).look(now);
        is_steady.then(|| now.told.checked_sub(RETENTION)).flatten()
    }
}

/// A reading of both clocks.
#[derive(Debug, Clone, Copy)]
struct Moment {
    passed: Instant,
    told: SystemTime,
}

fn now() -> Moment {
    Moment { passed: Instant::now(), told: SystemTime::now() }
}

#[derive(Debug)]
struct Watch {
    /// When the wall clock becomes trusted.
    trusted_from: Instant,
    looked: Moment,
}

impl Watch {
    fn begin(now: Moment) -> Self {
        Self { trusted_from: now.passed + STEADY_MIN, looked: now }
    }

    /// Checks for a jump, and returns whether the wall clock has been steady for long enough.
    fn look(&mut self, now: Moment) -> bool {
        let expected = self.looked.told + now.passed.saturating_duration_since(self.looked.passed);
        let difference = now.told.duration_since(expected).unwrap_or_else(|error| error.duration());
        if difference > JUMP_MAX {
            tracing::warn!("the wall clock jumped; abandoned files are not removed for a week");
            self.trusted_from = now.passed + RETENTION;
        }
        self.looked = now;
        now.passed >= self.trusted_from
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
        let at = |passed, ahead| Moment {
            passed: start.passed + minutes(passed),
            told: start.told + minutes(passed) + minutes(ahead),
        };
        let (week, fortnight) = (7 * 24 * 60, 14 * 24 * 60);
        let mut watch = Watch::begin(start);
        assert!(!watch.look(at(59, 0)), "the clock may not be set yet when a machine starts");
        assert!(watch.look(at(60, 9)), "slewed");
        assert!(!watch.look(at(61, fortnight)), "forwards");
        assert!(!watch.look(at(60 + week, fortnight)), "a file may have been changed just before that");
        assert!(watch.look(at(61 + week, fortnight)));
        assert!(!watch.look(at(62 + week, 0)), "and back");
        assert_eq!(SteadyClock::default().abandoned_before(), None);
    }
}
