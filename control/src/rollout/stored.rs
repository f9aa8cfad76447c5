//! A rollout as the state directory stores it, and the settings that it implies for this node.
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use dwcp_config::{Changes, Overrides};
use dwcp_orchestration::rollout::{Phase, Rollout};
use dwcp_sys::fs::{Durability, PRIVATE, replace};
use serde::{Deserialize, Serialize};

use super::Signed;

/// This node's copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) signed: Signed,
    /// The cluster that it belongs to.
    pub(crate) cluster: Option<[u8; 32]>,
    /// This node's name in the plan.
    pub(crate) member: String,
    /// The rollout has ended, and this node has applied and reported its result.
    pub(crate) is_settled: bool,
    /// The overrides that the completion replaced. A member's rollback can still arrive after the completion.
    pub(crate) undo: Changes,
    /// The periods of earlier rollouts that were rolled back. Their transfers would distort this node's baseline.
    #[serde(default)]
    pub(crate) disturbed_ms: Vec<Range<u64>>,
    /// How often control has started during the current step.
    #[serde(default)]
    pub(crate) control_restarts: u64,
    /// The peers that have been failing since before the rollout.
    #[serde(default)]
    pub(crate) failing_before: BTreeSet<String>,
}

impl Stored {
    pub(super) fn read(state_dir: &Path) -> Option<Self> {
        let stored: Self = serde_json::from_slice(&std::fs::read(state_dir.join(FILE)).ok()?).ok()?;
        stored.signed.rollout.is_valid().then_some(stored)
    }

    pub(super) fn write(&self, state_dir: &Path) -> std::io::Result<()> {
        replace(&state_dir.join(FILE), &serde_json::to_vec(self)?, PRIVATE, Durability::Synced)
    }

    pub(crate) fn rollout(&self) -> &Rollout {
        &self.signed.rollout
    }

    /// The disturbed periods that the next rollout inherits, including this one's if it was rolled back.
    pub(crate) fn into_disturbed_ms(self) -> Vec<Range<u64>> {
        let (rollout, mut periods) = (self.signed.rollout, self.disturbed_ms);
        if rollout.phase == Phase::RolledBack
            && let Some(end) = rollout.timeline.last()
        {
            periods.push(rollout.plan.started_ms..end.at_ms.saturating_add(ROLLBACK_DELAY_MS));
        }
        periods.split_off(periods.len().saturating_sub(PERIODS_MAX))
    }

    /// Whether a transfer that ran during this period belongs to the node's baseline.
    pub(crate) fn is_in_baseline(&self, ran_ms: &Range<u64>) -> bool {
        let overlaps = |period: &Range<u64>| period.start <= ran_ms.end && ran_ms.start < period.end;
        ran_ms.end < self.rollout().plan.started_ms && !self.disturbed_ms.iter().any(overlaps)
    }

    /// Whether this node was a member when the rollout started.
    pub(crate) fn takes_part(&self) -> bool {
        self.rollout().plan.members.contains(&self.member)
    }

    pub(crate) fn is_canary(&self) -> bool {
        self.rollout().canaries().contains(&self.member.as_str())
    }

    /// The settings that apply to this node only while the rollout runs.
    pub(crate) fn layer(&self) -> Overrides {
        let rollout = self.rollout();
        let applies =
            !rollout.phase.is_final() && self.takes_part() && (!rollout.is_of_nodes() || self.is_canary());
        Overrides::default().with(&if applies { self.changes(rollout.percent()) } else { Changes::new() })
    }

    /// Whether the plan wants this node to set a key that is not shareable. A member of another version may have started
    /// it.
    pub(crate) fn refuses_a_key(&self) -> bool {
        self.is_canary() && !self.rollout().plan.changes.keys().all(|key| dwcp_config::is_shareable_key(key))
    }

    /// The settings that this node keeps once the rollout has ended.
    pub(crate) fn result(&self) -> Changes {
        match self.rollout().phase {
            Phase::Complete if self.takes_part() => self.changes(100),
            Phase::RolledBack if self.takes_part() && !self.rollout().is_of_nodes() => self.changes(0),
            Phase::RolledBack => self.undo.clone(),
            _ => Changes::new(),
        }
    }

    /// The keys that the rollout changes, with their values at `percent`.
    pub(crate) fn changes(&self, percent: u8) -> Changes {
        if !self.rollout().is_of_nodes() {
            return Changes::from([(
                dwcp_config::Rollout::PERCENTAGE_KEY.to_owned(),
                Some(percent.to_string()),
            )]);
        }
        // Not even the owner key can change who reaches this node's data.
        let shared =
            self.rollout().plan.changes.iter().filter(|change| dwcp_config::is_shareable_key(change.0));
        shared.map(|change| (change.0.clone(), Some(change.1.clone()))).collect()
    }
}

const FILE: &str = "rollout.json";
/// The time that a rollback is given to reach every member.
const ROLLBACK_DELAY_MS: u64 = 10_000;
const PERIODS_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use dwcp_orchestration::rollout::{Profile, RolloutPlan};

    use super::*;

    /// A rollout that started at 50 ms, read from a file without the optional fields.
    fn released() -> Stored {
        let profile = Profile::named("v3").unwrap();
        let plan =
            RolloutPlan { id: 1, profile, changes: Default::default(), members: vec![], started_ms: 50 };
        let signed = Signed::unsigned(Rollout::start(plan, "oslo"));
        let released =
            serde_json::json!({"signed": signed, "member": "oslo", "is_settled": false, "undo": {}});
        serde_json::from_str(&released.to_string()).unwrap()
    }

    #[test]
    fn the_baseline_excludes_transfers_that_overlap_a_rollout() {
        let mut stored = released();
        stored.disturbed_ms.push(20..30);
        for ran_ms in [10..19, 30..49] {
            assert!(stored.is_in_baseline(&ran_ms), "{ran_ms:?}");
        }
        for ran_ms in [10..25, 10..40, 25..40, 40..55] {
            assert!(!stored.is_in_baseline(&ran_ms), "{ran_ms:?}");
        }
    }

    #[test]
    fn the_failing_peers_are_stored_and_a_file_without_them_is_read() {
        let mut stored = released();
        assert!(stored.failing_before.is_empty());
        stored.failing_before.insert("paris".into());
        let directory = tempfile::tempdir().unwrap();
        stored.write(directory.path()).unwrap();
        assert_eq!(Stored::read(directory.path()).unwrap().failing_before, stored.failing_before);
    }
}
