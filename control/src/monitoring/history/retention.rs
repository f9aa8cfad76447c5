//! Decides when to prune history. Stored timestamps use the wall clock. That clock may jump, so this module compares it
//! with the monotonic clock. The monitor polls this module and the store deletes the rows.
use std::time::Duration;

use dwcp_config::State;

use crate::util::Now;

/// The times of the retention checks.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    last_check: Option<Now>,
    /// How long the wall clock has run without a jump.
    steady: Duration,
}

/// Cutoffs in Unix milliseconds. Older records are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Horizon {
    pub(crate) transfers_ms: u64,
    pub(crate) performance_ms: u64,
    /// Older performance samples are merged into hourly ones.
    pub(crate) minutes_ms: u64,
    pub(crate) allocations_ms: u64,
    /// `None` if the audit log has no retention period.
    pub(crate) audit_ms: Option<u64>,
}

impl Horizon {
    fn new(state: &State, unix_ms: u64, steady: Duration) -> Self {
        // A short period makes the checks frequent. A clock that is briefly wrong must not expire the long ones then.
        let before = |keep: Duration| {
            if steady < interval(keep) { 0 } else { unix_ms.saturating_sub(milliseconds(keep)) }
        };
        Self {
            transfers_ms: before(state.keep_transfers),
            performance_ms: before(state.keep_performance),
            minutes_ms: before(KEEP_MINUTES),
            allocations_ms: before(state.keep_allocations),
            audit_ms: audit_period(state).map(before),
        }
    }
}

impl Retention {
    /// Returns the cutoffs if pruning is due.
    pub(crate) fn poll(&mut self, now: Now, state: &State) -> Option<Horizon> {
        let Some(last_check) = self.last_check else {
            // The wall clock may not be set yet at boot.
            self.last_check = Some(now);
            return None;
        };
        let passed = now.uptime.saturating_sub(last_check.uptime);
        let periods = [state.keep_transfers, state.keep_performance, state.keep_allocations];
        if periods.into_iter().chain(audit_period(state)).all(|keep| passed < interval(keep)) {
            return None;
        }
        self.last_check = Some(now);
        let expected_ms = last_check.unix_ms.saturating_add(milliseconds(passed));
        if now.unix_ms.abs_diff(expected_ms) > milliseconds(JUMP_MAX) {
            // The new time is trusted at the next check, unless the clock jumps back first.
            tracing::warn!(component = "store", "the wall clock jumped; skipping history pruning once");
            self.steady = Duration::ZERO;
            return None;
        }
        self.steady += passed;
        Some(Horizon::new(state, now.unix_ms, self.steady))
    }
}

fn audit_period(state: &State) -> Option<Duration> {
    Some(state.keep_audit).filter(|keep| !keep.is_zero())
}

/// The time between two prunings, by which a record can exceed its retention period.
fn interval(keep: Duration) -> Duration {
    INTERVAL_MAX.min(keep / 10)
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

const INTERVAL_MAX: Duration = Duration::from_secs(3600);
const KEEP_MINUTES: Duration = Duration::from_secs(2 * 86_400);
/// The largest drift per interval that a time service causes by slewing the clock.
const JUMP_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;
    const DAY: Duration = Duration::from_secs(86_400);

    fn at(hours: u64, jumped_ms: i64) -> Now {
        let unix_ms = (START_MS + hours * 3_600_000).saturating_add_signed(jumped_ms);
        Now { uptime: Duration::from_secs(hours * 3600), unix_ms }
    }

    fn keep(transfers: Duration) -> State {
        State { keep_transfers: transfers, ..State::default() }
    }

    #[test]
    fn prunes_hourly_by_retention_period() {
        let mut aging = Retention::default();
        let mut transfers_ms =
            |now, keep_for| aging.poll(now, &keep(keep_for)).map(|horizon| horizon.transfers_ms);
        assert_eq!(transfers_ms(at(0, 0), DAY), None);
        assert_eq!(transfers_ms(at(1, 0), DAY), Some(START_MS + 3_600_000 - 86_400_000));
        assert_eq!(transfers_ms(at(1, 0), DAY), None);
        assert_eq!(transfers_ms(at(2, 300_000), Duration::MAX), Some(0));
    }

    #[test]
    fn clock_jump_skips_one_pruning() {
        let mut aging = Retention::default();
        let decade_ms = 315_576_000_000;
        let mut prunes = |now| aging.poll(now, &keep(DAY)).is_some();
        prunes(at(0, 0));
        assert!(!prunes(at(1, decade_ms)), "forwards");
        assert!(!prunes(at(2, 0)), "and back");
        assert!(prunes(at(3, 0)));
        assert!(!prunes(at(4, -decade_ms)));
        assert!(prunes(at(5, -decade_ms)), "the new time is trusted after one interval");
    }

    #[test]
    fn a_short_period_is_enforced_before_the_clock_is_trusted_for_long_ones() {
        let mut retention = Retention::default();
        let state = keep(Duration::from_secs(600));
        let mut poll = |seconds: u64, jumped_ms: u64| {
            let unix_ms = START_MS + seconds * 1000 + jumped_ms;
            let horizon = retention.poll(Now { uptime: Duration::from_secs(seconds), unix_ms }, &state)?;
            assert_eq!(horizon.transfers_ms, unix_ms - 600_000);
            assert_eq!(horizon.audit_ms, None, "the audit log does not expire by default");
            Some(horizon.performance_ms)
        };
        assert_eq!([poll(0, 0), poll(59, 0), poll(60, 0)], [None, None, Some(0)]);
        assert!(poll(3600, 0) > Some(0));
        assert_eq!([poll(3660, START_MS), poll(3720, START_MS)], [None, Some(0)]);
    }
}
