//! A job's start and end times. They are reported in wall-clock time, which may be stepped while the job runs, so the
//! duration comes from the monotonic clock.
use std::time::Duration;

use super::active_job::ActiveJob;
use crate::util::Now;

impl ActiveJob {
    /// Records that an attempt is running.
    pub(super) fn record_start(&mut self, now: Now) {
        if self.record.started_ms.is_none() {
            self.set_start(0, now);
        }
        self.adjust_for_clock_step(now);
    }

    /// Derives the start time from a finished attempt's duration. Short jobs end before their first progress event, or
    /// just after it.
    pub(super) fn record_taken(&mut self, took: Duration, now: Now) {
        let took_ms = took.as_millis() as i64;
        let is_start = if self.record.attempt <= 1 {
            self.started_uptime_ms.is_none_or(|started_ms| uptime_ms(now) - took_ms < started_ms)
        } else {
            self.record.started_ms.is_none()
        };
        if is_start {
            self.set_start(took_ms, now);
        }
    }

    /// Records the end of the job.
    pub(super) fn record_end(&mut self, now: Now) {
        let created_ms = self.record.created_ms;
        if now.unix_ms >= created_ms {
            self.record.finished_ms = Some(now.unix_ms);
            return self.adjust_for_clock_step(now);
        }
        // The clock was set back. A job must not end before it was created, so its end is its creation time plus its
        // duration. The duration is unknown if a previous control process started the job.
        let took_ms = self.took_ms(now);
        self.record.started_ms = took_ms.map(|_| created_ms);
        self.record.finished_ms = Some(created_ms.saturating_add(took_ms.unwrap_or(0)));
    }

    fn set_start(&mut self, ago_ms: i64, now: Now) {
        self.record.started_ms = Some(now.unix_ms.saturating_sub(ago_ms as u64));
        self.started_uptime_ms = Some(uptime_ms(now) - ago_ms);
    }

    /// Recomputes the start time if the wall clock was stepped.
    fn adjust_for_clock_step(&mut self, now: Now) {
        let Some(took_ms) = self.took_ms(now) else { return };
        let start_ms = now.unix_ms.saturating_sub(took_ms);
        if self.record.started_ms.is_some_and(|recorded_ms| recorded_ms.abs_diff(start_ms) > CLOCK_STEP_MS) {
            self.record.started_ms = Some(start_ms);
        }
    }

    /// The time since the job first started.
    fn took_ms(&self, now: Now) -> Option<u64> {
        self.started_uptime_ms.map(|started_ms| u64::try_from(uptime_ms(now) - started_ms).unwrap_or(0))
    }
}

/// Signed, because a job that started under a previous control has a negative start uptime.
fn uptime_ms(now: Now) -> i64 {
    now.uptime.as_millis() as i64
}

/// A smaller difference between the clocks is drift, not a step.
const CLOCK_STEP_MS: u64 = 60_000;
