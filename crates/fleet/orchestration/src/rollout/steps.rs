//! The steps in which a change reaches the members. Rollouts and the waves of releases share them.
use serde::{Deserialize, Serialize};

/// One step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The canary's share of the transfers or of the members.
    pub percent: u8,
    /// The least time that the step lasts.
    pub soak_s: u64,
}

impl Step {
    /// How many members have the change at this step. Below 100 %, at least one remains without it.
    pub(crate) fn group_size(self, members: usize) -> usize {
        if self.percent >= 100 {
            return members;
        }
        (members * usize::from(self.percent)).div_ceil(100).min(members.saturating_sub(1))
    }
}

/// Whether there are at most [`STEPS_MAX`] steps, whose percentages rise from at least 1 to 100.
pub(crate) fn rise_to_all(steps: &[Step]) -> bool {
    steps.len() <= STEPS_MAX
        && steps.is_sorted_by(|a, b| a.percent < b.percent)
        && steps.first().is_some_and(|step| step.percent > 0)
        && steps.last().is_some_and(|step| step.percent == 100)
}

/// Members get the change `id` in the order of this number, so that each change has other canaries.
pub(crate) fn rank(id: u64, member: &str) -> u64 {
    let mut bytes = [0; 8];
    blake3::Hasher::new().update(format!("{id}/{member}").as_bytes()).finalize_xof().fill(&mut bytes);
    u64::from_be_bytes(bytes)
}

const STEPS_MAX: usize = 10;
pub(crate) const SOAK_S_MAX: u64 = 90 * 86_400;
