//! Decides when a rollout advances, pauses or is rolled back.
use std::time::Duration;

use super::profile::BREACHES_MAX;
use super::{Action, Comparison, Phase, Rollout, Verdict};

/// One member's view of one step. A member that restarts begins the step's soak time again.
#[derive(Debug, Clone)]
pub struct Controller {
    entered: Duration,
    /// When the rollout was last paused. The wait for a conclusive result starts again afterwards.
    running_since: Duration,
    next_analysis: Duration,
    breaches: u32,
}

impl Controller {
    /// Starts to observe a step. `now` is the time on any monotonic clock.
    #[must_use]
    pub fn new(now: Duration) -> Self {
        Self { entered: now, running_since: now, next_analysis: now, breaches: 0 }
    }

    /// How long the step has been observed.
    #[must_use]
    pub fn soaked(&self, now: Duration) -> Duration {
        now.saturating_sub(self.entered)
    }

    /// Analyses the step if that is due, and returns the action to record with its reason. It returns the action again
    /// after each interval until the rollout has changed.
    pub fn poll(
        &mut self,
        now: Duration,
        rollout: &Rollout,
        comparison: &Comparison,
    ) -> Option<(Action, String)> {
        let profile = &rollout.plan.profile;
        if rollout.phase != Phase::Running {
            self.running_since = now;
        }
        if rollout.phase.is_final() || now < self.next_analysis {
            return None;
        }
        self.next_analysis = now + Duration::from_secs(profile.interval_s);
        let verdict = comparison.verdict(profile);
        self.breaches =
            if matches!(verdict, Verdict::Breach(_)) { self.breaches.saturating_add(1) } else { 0 };
        let soak = Duration::from_secs(profile.steps[rollout.step].soak_s);
        match verdict {
            Verdict::Breach(reason) if self.breaches >= BREACHES_MAX => Some((Action::RollBack, reason)),
            Verdict::Success if rollout.phase == Phase::Running && self.soaked(now) >= soak => {
                let action = if profile.is_automatic || rollout.percent() == 100 {
                    Action::Promote
                } else {
                    Action::Pass
                };
                Some((action, format!("no harm in {} transfers", comparison.canary.errors.all)))
            }
            Verdict::Inconclusive(reason) if now - self.running_since >= (2 * soak).max(PATIENCE_MIN) => {
                Some((Action::Pause, reason))
            }
            Verdict::Breach(_) | Verdict::Success | Verdict::Inconclusive(_) => None,
        }
    }
}

/// An inconclusive step is given twice its soak time, but at least this long.
const PATIENCE_MIN: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::super::state::tests::rollout;
    use super::super::{Profile, Proportion, Tally};
    use super::*;

    /// The second and the kind of the first action within three days.
    fn first_action(phase: Phase, canary: impl Fn(u64) -> Tally) -> Option<(u64, Action)> {
        let rollout = Rollout { phase, ..rollout(Profile::named("v3").unwrap(), 0) };
        let (mut controller, control) = (Controller::new(Duration::ZERO), healthy());
        (0..3 * 86_400).step_by(10).find_map(|second| {
            let comparison = Comparison { canary: canary(second), control };
            Some((second, controller.poll(Duration::from_secs(second), &rollout, &comparison)?.0))
        })
    }

    fn healthy() -> Tally {
        let mut tally = Tally { errors: Proportion { bad: 0, all: 100 }, ..Tally::default() };
        (0..100).for_each(|_| tally.count_goodput(1e6));
        tally
    }

    #[test]
    fn a_step_needs_its_soak_time_and_data() {
        let healthy = healthy();
        assert_eq!(first_action(Phase::Running, |_| healthy), Some((86_400, Action::Pass)));
        assert_eq!(first_action(Phase::Running, |_| Tally::default()), Some((2 * 86_400, Action::Pause)));
        assert_eq!(first_action(Phase::Paused, |_| healthy), None);
    }

    #[test]
    fn a_lasting_breach_rolls_back_within_two_minutes_in_every_phase() {
        let healthy = healthy();
        for phase in [Phase::Running, Phase::Passed, Phase::Paused] {
            let lasting = |second| Tally { alarms: u64::from(second > 600), ..healthy };
            assert_eq!(first_action(phase, lasting), Some((690, Action::RollBack)));
        }
        let brief = |second| Tally { alarms: u64::from(second % 300 < 60), ..healthy };
        assert_eq!(first_action(Phase::Paused, brief), None);
    }
}
