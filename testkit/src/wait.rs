//! Polls a condition until it holds or a timeout expires.
use std::fmt::Display;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The default limit of a wait. It is generous, because only a failing test waits this long.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Polls for up to [`TIMEOUT`], and then panics. `what` names the condition in the message.
#[track_caller]
pub fn until<P: Poll>(what: &str, poll: impl FnMut() -> P) -> P::Value {
    Wait::up_to(TIMEOUT).until(what, poll)
}

/// Like [`until`], but a timeout is an error.
pub fn try_until<P: Poll>(what: &str, poll: impl FnMut() -> P) -> Result<P::Value> {
    Wait::up_to(TIMEOUT).try_until(what, poll)
}

/// The timeout and the polling interval of a wait.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    timeout: Duration,
    first_interval: Duration,
    interval_max: Duration,
}

impl Wait {
    /// The interval doubles from 2 to 50 ms, so a short wait ends soon and a long one leaves the CPU to the daemons.
    pub const fn up_to(timeout: Duration) -> Self {
        Self { timeout, first_interval: Duration::from_millis(2), interval_max: Duration::from_millis(50) }
    }

    /// Polls at a fixed interval.
    #[must_use]
    pub const fn every(self, interval: Duration) -> Self {
        Self { first_interval: interval, interval_max: interval, ..self }
    }

    /// Polls until `poll` has a value, and panics on timeout.
    #[track_caller]
    pub fn until<P: Poll>(self, what: &str, poll: impl FnMut() -> P) -> P::Value {
        or_panic(self.try_until(what, poll))
    }

    /// Like [`Self::until`], but a timeout is an error.
    pub fn try_until<P: Poll>(self, what: &str, mut poll: impl FnMut() -> P) -> Result<P::Value> {
        let started = Instant::now();
        let mut interval = self.first_interval;
        loop {
            let reason = match poll().value() {
                Ok(value) => return Ok(value),
                Err(reason) => reason,
            };
            if started.elapsed() >= self.timeout {
                let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
                bail!("timed out after {:?} waiting for \"{what}\"{reason}", self.timeout);
            }
            std::thread::sleep(interval);
            interval = self.interval_max.min(2 * interval);
        }
    }
}

/// The result of one poll. `false`, `None` and `Err` mean "not yet", and a timeout reports the last `Err`.
pub trait Poll {
    /// What the wait returns.
    type Value;

    /// The value, or the reason why there is none yet.
    fn value(self) -> Result<Self::Value, Option<String>>;
}

impl Poll for bool {
    type Value = ();

    fn value(self) -> Result<(), Option<String>> {
        self.then_some(()).value()
    }
}

impl<T> Poll for Option<T> {
    type Value = T;

    fn value(self) -> Result<T, Option<String>> {
        self.ok_or(None)
    }
}

impl<T, E: Display> Poll for Result<T, E> {
    type Value = T;

    fn value(self) -> Result<T, Option<String>> {
        self.map_err(|reason| Some(format!("{reason:#}")))
    }
}

/// Panics with the error's chain of causes, at the caller's location.
#[track_caller]
pub(crate) fn or_panic<T>(result: Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error:#}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_returns_the_first_value() {
        let mut results = [None, None, Some(3), Some(4)].into_iter();
        assert_eq!(until("there is a value", || results.next().unwrap()), 3);
    }

    #[test]
    fn a_timeout_names_the_condition_and_the_last_reason() {
        let result =
            Wait::up_to(Duration::from_millis(5)).try_until("it listens", || Err::<(), _>("refused"));
        assert_eq!(
            result.unwrap_err().to_string(),
            "timed out after 5ms waiting for \"it listens\": refused"
        );
    }
}
