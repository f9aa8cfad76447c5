//! The replicated state of a rollout, and its transitions.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Comparison, Profile, Tally};

/// What the operator approved. It never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutPlan {
    /// Greater than the ID of every earlier rollout.
    pub id: u64,
    /// The steps and thresholds.
    pub profile: Profile,
    /// The configuration keys to change on a share of the members. Without any, the rollout is one of transfers.
    pub changes: BTreeMap<String, String>,
    /// The members that take part.
    pub members: Vec<String>,
    /// When the rollout started, in Unix milliseconds.
    pub started_ms: u64,
}

/// Where a rollout stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The step is being observed.
    Running,
    /// The step has passed, and the next one needs an operator's approval.
    Passed,
    /// The rollout does not advance, but a breach still rolls it back.
    Paused,
    /// The change is permanent.
    Complete,
    /// The change is undone.
    RolledBack,
}

impl Phase {
    /// Every phase.
    pub const ALL: [Self; 5] = [Self::Running, Self::Passed, Self::Paused, Self::Complete, Self::RolledBack];

    /// The name in JSON and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Passed => "passed",
            Self::Paused => "paused",
            Self::Complete => "complete",
            Self::RolledBack => "rolled_back",
        }
    }

    /// Whether the rollout has ended.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Complete | Self::RolledBack)
    }
}

/// A transition, by an operator or by a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The step has passed.
    Pass,
    /// Go to the next step, or complete the last one.
    Promote,
    /// Stop advancing.
    Pause,
    /// Continue after a pause.
    Resume,
    /// Undo the change.
    RollBack,
}

/// An entry of the timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Unix milliseconds.
    pub at_ms: u64,
    /// The member that recorded it.
    pub member: String,
    /// What happened, and why.
    pub text: String,
}

/// A rollout at one moment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    /// The plan.
    pub plan: RolloutPlan,
    /// Counts the transitions.
    pub revision: u64,
    /// The index of the current step.
    pub step: usize,
    /// The phase.
    pub phase: Phase,
    /// The comparison at the last transition.
    pub evidence: Comparison,
    /// The control group of the previous step. It replaces the concurrent one at 100 %.
    pub reference: Tally,
    /// The latest transitions, oldest first.
    pub timeline: Vec<Event>,
}

impl Rollout {
    /// A rollout at its first step.
    #[must_use]
    pub fn start(plan: RolloutPlan, member: &str) -> Self {
        let percent = plan.profile.steps.first().map_or(0, |step| step.percent);
        let event =
            Event { at_ms: plan.started_ms, member: member.into(), text: format!("started at {percent} %") };
        let (evidence, reference) = Default::default();
        Self { plan, revision: 0, step: 0, phase: Phase::Running, evidence, reference, timeline: vec![event] }
    }

    /// Whether a rollout from another member is within bounds. The other methods rely on this.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.plan.profile.validate().is_ok()
            && self.step < self.plan.profile.steps.len()
            && self.timeline.len() <= TIMELINE_MAX
    }

    /// Orders the versions that members have recorded. A rollback is never superseded within its rollout.
    #[must_use]
    pub fn precedence(&self) -> (u64, bool, u64) {
        (self.plan.id, self.phase == Phase::RolledBack, self.revision)
    }

    /// Whether the groups consist of members instead of transfers.
    #[must_use]
    pub fn is_of_nodes(&self) -> bool {
        !self.plan.changes.is_empty()
    }

    /// The percentage of the current step.
    #[must_use]
    pub fn percent(&self) -> u8 {
        self.plan.profile.steps[self.step].percent
    }

    /// The members that have the change at the current step. Each step keeps those of the previous one, and below 100 %
    /// at least one member remains as the control group.
    #[must_use]
    pub fn canaries(&self) -> Vec<&str> {
        let mut members = Vec::from_iter(self.plan.members.iter().map(String::as_str));
        members.sort_by_cached_key(|name| super::steps::rank(self.plan.id, name));
        members.truncate(self.plan.profile.steps[self.step].group_size(members.len()));
        members
    }

    /// Returns the state after an action. The text of `cause` says why it was taken.
    ///
    /// # Errors
    /// The action does not apply in this phase.
    pub fn apply(&self, action: Action, cause: Event, evidence: &Comparison) -> Result<Self, String> {
        let mut next =
            Self { revision: self.revision.saturating_add(1), evidence: *evidence, ..self.clone() };
        let is_last = self.step + 1 == self.plan.profile.steps.len();
        let (phase, what) = match (action, self.phase) {
            (_, Phase::Complete | Phase::RolledBack) => {
                return Err(format!("rollout {} has ended", self.plan.id));
            }
            (Action::RollBack, _) => (Phase::RolledBack, format!("rolled back from {} %", self.percent())),
            (Action::Promote, _) if is_last => (Phase::Complete, "completed".into()),
            (Action::Promote, _) => {
                (next.step, next.reference) = (self.step + 1, evidence.control);
                (Phase::Running, format!("promoted to {} %", next.percent()))
            }
            (Action::Pass, Phase::Running) => (Phase::Passed, format!("passed at {} %", self.percent())),
            (Action::Pause, Phase::Running | Phase::Passed) => (Phase::Paused, "paused".into()),
            (Action::Resume, Phase::Paused) => (Phase::Running, "resumed".into()),
            (Action::Resume, _) => return Err("the rollout is not paused".into()),
            (Action::Pass | Action::Pause, _) => {
                return Err(format!("the rollout is already {}", self.phase.name()));
            }
        };
        next.phase = phase;
        if next.timeline.len() == TIMELINE_MAX {
            next.timeline.remove(1);
        }
        next.timeline.push(Event { text: format!("{what}: {}", cause.text), ..cause });
        Ok(next)
    }
}

const TIMELINE_MAX: usize = 64;

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::rollout) fn rollout(profile: Profile, members: usize) -> Rollout {
        let changes = (members > 0).then(|| ("mode".into(), "internet".into())).into_iter().collect();
        let members = (0..members).map(|number| number.to_string()).collect();
        Rollout::start(RolloutPlan { id: 1, profile, changes, members, started_ms: 0 }, "a")
    }

    fn after(rollout: &Rollout, action: Action) -> Result<Rollout, String> {
        rollout.apply(
            action,
            Event { at_ms: 0, member: "a".into(), text: "why".into() },
            &Comparison::default(),
        )
    }

    #[test]
    fn the_canary_grows_and_leaves_a_control_group() {
        for (members, expected) in [(2, [1, 1, 1, 2]), (4, [1, 1, 2, 4]), (30, [3, 8, 15, 30])] {
            let mut state = rollout(Profile::named("master").unwrap(), members);
            for count in expected {
                let next = after(&state, Action::Promote).unwrap();
                assert!(state.canaries().len() == count && next.canaries().starts_with(&state.canaries()));
                state = next;
            }
            assert_eq!(state.phase, Phase::Complete);
        }
    }

    #[test]
    fn a_rollback_is_final_and_the_timeline_is_bounded() {
        let first = rollout(Profile::named("v3").unwrap(), 0);
        assert!(after(&first, Action::Resume).is_err());
        let undone = after(&first, Action::RollBack).unwrap();
        assert!(after(&undone, Action::Promote).unwrap_err().contains("has ended"));
        let mut busy = first;
        for action in [Action::Pause, Action::Resume].repeat(TIMELINE_MAX) {
            busy = after(&busy, action).unwrap();
        }
        assert!(busy.is_valid() && busy.precedence() < undone.precedence());
        assert!(!Rollout { step: 3, ..busy }.is_valid());
    }
}
