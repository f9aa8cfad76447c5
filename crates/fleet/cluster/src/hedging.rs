//! Staggers a command that every voter would submit at the same moment, although f + 1 submissions are enough.
//!
//! Each submission is a batch whose certificate every voter verifies, which takes O(n²) signatures. If all voters
//! submitted at once, an admission would take O(n³). The first voters therefore submit at once, and each later one only
//! if the command is still needed after a delay, as with hedged requests (Dean and Barroso, The tail at scale, 2013).
use std::time::Duration;

use dwcp_consensus::{Committee, ReplicaId};

/// How long `me` waits before it submits. Only the voters in `reached` count as earlier, so a voter that is down delays
/// nothing.
pub(crate) fn delay(me: ReplicaId, committee: &Committee, reached: &[ReplicaId]) -> Duration {
    let earlier = reached.iter().filter(|other| **other < me && committee.contains(**other)).count();
    let immediate = committee.one_correct().max(IMMEDIATE_MIN);
    STEP * (earlier + 1).saturating_sub(immediate) as u32
}

/// A small cluster gains nothing by waiting.
const IMMEDIATE_MIN: usize = 4;
const STEP: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    /// The voters among `running` that submit without a delay.
    fn immediate(voters: u16, running: std::ops::Range<u16>) -> Vec<u16> {
        let committee = Committee::of_all(voters).unwrap();
        let reached: Vec<ReplicaId> = running.clone().map(ReplicaId).collect();
        running.filter(|me| delay(ReplicaId(*me), &committee, &reached).is_zero()).collect()
    }

    #[test]
    fn only_as_many_voters_as_needed_submit_at_once() {
        assert_eq!(immediate(4, 0..4), [0, 1, 2, 3]);
        assert_eq!(immediate(19, 0..19), [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(immediate(19, 6..19), [6, 7, 8, 9, 10, 11, 12]);
    }
}
