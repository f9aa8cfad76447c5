//! Schedules recovery attempts for the dataplane and the store, each independently. `dwcp_resilience` decides the timing
//! and the monitor drives it.
use std::time::Duration;

use dwcp_config::Config;
use dwcp_resilience::{Recovery, RecoveryLimits, RecoveryState};

use crate::util::Now;

/// A component that can be recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recoverable {
    Dataplane,
    Store,
}

impl Recoverable {
    fn name(self) -> &'static str {
        match self {
            Self::Dataplane => "dataplane",
            Self::Store => "store",
        }
    }
}

/// A recovery action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecoveryAction {
    /// Reconnect to the dataplane, or kill an unresponsive one so that its service manager restarts it.
    Dataplane,
    /// Probe the store with a write.
    Store,
}

/// Recovery state of all components.
pub(crate) struct Recoveries {
    dataplane: Recovery,
    store: Recovery,
    interval: Duration,
    checked: Duration,
}

impl Recoveries {
    pub(crate) fn new(config: &Config) -> Self {
        let new = || Recovery::new(limits(config));
        Self { dataplane: new(), store: new(), interval: interval(config), checked: Duration::ZERO }
    }

    /// Applies new limits.
    pub(crate) fn handle_config(&mut self, config: &Config) {
        self.dataplane.set_limits(limits(config));
        self.store.set_limits(limits(config));
        self.interval = interval(config);
    }

    /// Records the result of a health check.
    pub(crate) fn handle_check_result(&mut self, part: Recoverable, works: bool, now: Now) {
        let recovery = self.part(part);
        let before = recovery.state();
        if works {
            recovery.handle_success();
        } else {
            recovery.handle_failure(now.uptime);
        }
        let after = recovery.state();
        if before != after {
            let (part, from, to) = (part.name(), state_name(before), state_name(after));
            tracing::info!(component = "recovery", part, from, to, "recovery changed");
        }
    }

    /// Restarts all recoveries at an operator's request.
    pub(crate) fn reset(&mut self, now: Now) {
        self.dataplane.reset(now.uptime);
        self.store.reset(now.uptime);
    }

    /// Returns the actions that are due. The store is also probed at every health check interval, so that an idle node
    /// detects a full disk.
    pub(crate) fn poll(&mut self, now: Now) -> Vec<RecoveryAction> {
        let mut tries = Vec::new();
        let is_check = now.uptime.saturating_sub(self.checked) >= self.interval;
        if is_check {
            self.checked = now.uptime;
            self.dataplane.handle_check();
            self.store.handle_check();
        }
        if self.dataplane.poll_try(now.uptime) {
            tries.push(RecoveryAction::Dataplane);
        }
        if self.store.poll_try(now.uptime) || is_check {
            tries.push(RecoveryAction::Store);
        }
        tries
    }

    /// The latest time at which [`Self::poll`] must be called again.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.dataplane.poll_timeout().into_iter().chain(self.store.poll_timeout()).min()
    }

    pub(crate) fn state(&self, part: Recoverable) -> RecoveryState {
        match part {
            Recoverable::Dataplane => self.dataplane.state(),
            Recoverable::Store => self.store.state(),
        }
    }

    /// Attempts and successful recoveries since startup.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let tries = self.dataplane.tries_total() + self.store.tries_total();
        (tries, self.dataplane.successes_total() + self.store.successes_total())
    }

    fn part(&mut self, part: Recoverable) -> &mut Recovery {
        match part {
            Recoverable::Dataplane => &mut self.dataplane,
            Recoverable::Store => &mut self.store,
        }
    }
}

fn state_name(state: RecoveryState) -> &'static str {
    match state {
        RecoveryState::Working => "working",
        RecoveryState::Recovering => "recovering",
        RecoveryState::GivenUp => "given up",
    }
}

fn limits(config: &Config) -> RecoveryLimits {
    RecoveryLimits { tries_max: config.recovery.max_retries, pauses: config.recovery.backoff.clone() }
}

fn interval(config: &Config) -> Duration {
    config.monitoring.health_check_interval
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Now {
        // The wall clock runs backwards here, to show that nothing depends on it.
        Now { uptime: Duration::from_millis(ms), unix_ms: 10_000_000 - ms }
    }

    /// Polls every 100 ms and returns the actions with their times.
    fn tries(recoveries: &mut Recoveries, from_ms: u64, to_ms: u64) -> Vec<(u64, RecoveryAction)> {
        let polls = (from_ms..to_ms).step_by(100);
        polls.flat_map(|ms| recoveries.poll(at(ms)).into_iter().map(move |tried| (ms, tried))).collect()
    }

    #[test]
    fn components_recover_independently_with_the_configured_backoff() {
        let mut recoveries = Recoveries::new(&Config::default());
        recoveries.handle_check_result(Recoverable::Dataplane, false, at(0));
        let dataplane = |ms| (ms, RecoveryAction::Dataplane);
        assert_eq!(tries(&mut recoveries, 0, 9_000), [dataplane(1000), dataplane(3000), dataplane(7000)]);
        assert_eq!(recoveries.state(Recoverable::Dataplane), RecoveryState::Recovering);
        // The check at 10 s comes before recovery gives up; the one at 20 s retries the abandoned component.
        assert_eq!(
            tries(&mut recoveries, 9_000, 20_100),
            [(10_000, RecoveryAction::Store), dataplane(20_000), (20_000, RecoveryAction::Store)]
        );
        assert_eq!(recoveries.state(Recoverable::Store), RecoveryState::Working);
        recoveries.handle_check_result(Recoverable::Dataplane, true, at(20_500));
        assert_eq!(tries(&mut recoveries, 20_100, 30_100), [(30_000, RecoveryAction::Store)]);
        assert_eq!(recoveries.totals(), (4, 1));
    }

    #[test]
    fn new_limits_apply_immediately() {
        let mut config = Config::default();
        let mut recoveries = Recoveries::new(&config);
        config.recovery.max_retries = 1;
        config.recovery.backoff = vec![Duration::from_millis(200)];
        config.monitoring.health_check_interval = Duration::from_secs(1);
        recoveries.handle_config(&config);
        recoveries.handle_check_result(Recoverable::Store, false, at(0));
        let store = |ms| (ms, RecoveryAction::Store);
        assert_eq!(tries(&mut recoveries, 0, 2_100), [store(200), store(1000), store(2000)]);
        assert_eq!(recoveries.state(Recoverable::Store), RecoveryState::GivenUp);
        recoveries.reset(at(2_100));
        assert_eq!(tries(&mut recoveries, 2_100, 2_200), [store(2100)]);
    }
}
