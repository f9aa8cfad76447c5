//! Admission control and retry policy for control's jobs.
use core::time::Duration;

/// Limits the number of unfinished jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admission {
    /// The limit.
    pub active_max: usize,
}

/// Why a job is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The configuration has `enabled: false`.
    Disabled,
    /// The node is draining.
    Draining,
    /// The limit of unfinished jobs has been reached.
    Full {
        /// The limit.
        active_max: usize,
    },
}

impl Admission {
    /// Decides whether to accept another job. An open circuit breaker does not reject a job; the job waits.
    ///
    /// # Errors
    /// Returns the reason for the rejection.
    pub fn admit(&self, enabled: bool, draining: bool, active: usize) -> Result<(), Refusal> {
        if !enabled {
            return Err(Refusal::Disabled);
        }
        if draining {
            return Err(Refusal::Draining);
        }
        if active >= self.active_max {
            return Err(Refusal::Full { active_max: self.active_max });
        }
        Ok(())
    }
}

/// The retry policy for interrupted jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Total attempts, including the first.
    pub attempts_max: u32,
    /// Delay after the first attempt. It doubles with each retry.
    pub first_pause: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self { attempts_max: 5, first_pause: Duration::from_secs(1) }
    }
}

/// What to do with an interrupted job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDecision {
    /// Start the next attempt at this time.
    At(Duration),
    /// Fail the job.
    GiveUp,
}

impl RetryPolicy {
    /// Decides what to do after attempt number `attempt` (counted from 1) was interrupted at `now`.
    #[must_use]
    pub fn decide(&self, attempt: u32, now: Duration) -> RetryDecision {
        if attempt >= self.attempts_max {
            return RetryDecision::GiveUp;
        }
        let doublings = attempt.saturating_sub(1).min(PAUSE_DOUBLINGS_MAX);
        RetryDecision::At(now.saturating_add(self.first_pause.saturating_mul(1 << doublings)))
    }
}

const PAUSE_DOUBLINGS_MAX: u32 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_are_bounded() {
        let admission = Admission { active_max: 2 };
        assert_eq!(admission.admit(true, false, 1), Ok(()));
        assert_eq!(admission.admit(true, false, 2), Err(Refusal::Full { active_max: 2 }));
        assert_eq!(admission.admit(true, true, 0), Err(Refusal::Draining));
        assert_eq!(admission.admit(false, false, 0), Err(Refusal::Disabled));
    }

    #[test]
    fn delay_doubles_until_fifth_attempt() {
        let policy = RetryPolicy::default();
        let now = Duration::from_secs(100);
        for (attempt, pause_s) in [(1, 1), (2, 2), (3, 4), (4, 8)] {
            assert_eq!(policy.decide(attempt, now), RetryDecision::At(now + Duration::from_secs(pause_s)));
        }
        assert_eq!(policy.decide(5, now), RetryDecision::GiveUp);
        assert_eq!(policy.decide(u32::MAX, now), RetryDecision::GiveUp);
    }
}
