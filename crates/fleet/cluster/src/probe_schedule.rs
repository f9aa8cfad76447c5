//! Decides when a member submits a probe, the no-op command that shows whether the cluster makes progress.
//!
//! Each decision costs O(n²) messages. If every member probed at a fixed interval, an idle cluster would cost O(n³). A
//! member therefore postpones its probe while it applies the commands of others.
use std::time::{Duration, Instant};

use dwcp_consensus::ReplicaId;

#[derive(Debug)]
pub(crate) struct ProbeSchedule {
    /// The time without an applied command after which this member probes. It differs between members, so that the
    /// first one's probe makes those of the others unnecessary.
    silence_max: Duration,
    last_probe: Option<Instant>,
    last_applied: Option<Instant>,
    has_succeeded: bool,
}

impl ProbeSchedule {
    pub(crate) fn new(me: ReplicaId) -> Self {
        let silence_max = INTERVAL_MIN + STAGGER * u32::from(me.0).min(STAGGER_STEPS_MAX);
        Self { silence_max, last_probe: None, last_applied: None, has_succeeded: false }
    }

    pub(crate) fn handle_applied(&mut self, now: Instant) {
        self.last_applied = Some(now);
    }

    pub(crate) fn handle_result(&mut self, has_succeeded: bool) {
        self.has_succeeded = has_succeeded;
    }

    /// Whether a probe is due. If it is, the caller must submit one.
    pub(crate) fn take_due(&mut self, now: Instant) -> bool {
        let is_older = |time: Option<Instant>, age| time.is_none_or(|time| now >= time + age);
        let is_needed = !self.has_succeeded
            || is_older(self.last_applied, self.silence_max)
            || is_older(self.last_probe, INTERVAL_MAX);
        let is_due = is_needed && is_older(self.last_probe, INTERVAL_MIN);
        if is_due {
            self.last_probe = Some(now);
        }
        is_due
    }
}

const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Only a member's own probe shows that its commands are accepted.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
const STAGGER: Duration = Duration::from_millis(500);
const STAGGER_STEPS_MAX: u32 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which a member probes, if the cluster applies a command each second before `stalls_at`.
    fn probes(stalls_at: u64, succeeds: bool) -> Vec<u64> {
        let (start, mut schedule) = (Instant::now(), ProbeSchedule::new(ReplicaId(100)));
        let is_due = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            if *second < stalls_at {
                schedule.handle_applied(now);
            }
            let is_due = schedule.take_due(now);
            schedule.handle_result(succeeds);
            is_due
        };
        (0..70).filter(is_due).collect()
    }

    #[test]
    fn commands_of_other_members_postpone_a_probe_unless_the_last_one_failed() {
        assert_eq!(probes(70, true), [0, 60]);
        assert_eq!(probes(51, true), [0, 57, 62, 67]);
        assert_eq!(probes(70, false), Vec::from_iter((0..70).step_by(5)));
    }
}
