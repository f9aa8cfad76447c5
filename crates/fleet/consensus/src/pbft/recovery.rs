//! Recovery of a replica that lost its records, based on proactive recovery (Castro and Liskov, TOCS 2002). The replica
//! follows without voting until the stable checkpoint has passed every slot in which it may have voted.
//!
//! Let `s` be its last stable checkpoint before the loss. A quorum signed `s`, so any quorum of peers includes a
//! correct replica that executed `s`. That replica's stable checkpoint is at most one window below `s`. The lost votes
//! reach at most one window above `s`. Therefore no lost vote is more than two windows above a quorum's highest stable
//! checkpoint.
use alloc::collections::BTreeMap;

use super::Pbft;
use crate::core::{Core, Status, mutant};
use crate::types::{ReplicaId, Time};

#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// The stable checkpoint that each peer reports.
    peer_checkpoints: BTreeMap<ReplicaId, u64>,
    /// Voting resumes when this position is stable.
    votes_after: Option<u64>,
    /// Until this time, the leader proposes empty blocks to advance a peer's recovery.
    helps_until: Time,
    /// Empty blocks that may still be proposed before the next retry.
    fillers: u64,
}

impl Recovery {
    pub(super) fn is_helping(&self, core: &Core) -> bool {
        core.now < self.helps_until
    }

    /// Whether an empty block is due.
    pub(super) fn take_filler(&mut self, core: &Core) -> bool {
        let due = self.fillers > 0 && self.is_helping(core);
        self.fillers -= u64::from(due);
        due
    }
}

impl Pbft {
    pub(super) fn handle_recovery_status(&mut self, core: &mut Core, from: ReplicaId, status: &Status) {
        if !core.config.committee.contains(from) {
            return;
        }
        if status.lost {
            self.recovery.helps_until = core.now + HELP_RETRIES * core.config.retry;
            self.recovery.fillers = core.config.checkpoint_interval;
        }
        if !core.lost || !core.is_member() {
            return;
        }
        if mutant!(core, LostVotesAtOnce) {
            return core.recover();
        }
        if self.recovery.votes_after.is_some() || status.lost {
            return;
        }
        self.recovery.peer_checkpoints.insert(from, status.stable);
        // Count a reported checkpoint only once a certificate covers it, because a Byzantine peer could inflate it.
        let proven = core.checkpoints.best_position();
        let counted = self.recovery.peer_checkpoints.values().filter(|stable| **stable <= proven).count();
        if counted >= core.config.committee.quorum().min(core.config.committee.members().len() - 1) {
            self.recovery.votes_after = Some(proven + 2 * core.config.window());
        }
    }

    pub(super) fn end_recovery(&mut self, core: &mut Core) {
        let passed =
            self.recovery.votes_after.is_some_and(|after| core.checkpoints.stable_position() >= after);
        if core.lost && passed {
            core.recover();
            // Persist and vote for the proposals that were accepted during recovery.
            for number in self.slots.keys().copied().collect::<alloc::vec::Vec<_>>() {
                self.persist_slot(core, number);
            }
            self.restore_own_votes(core);
        }
    }
}

/// After a status from a recovering peer, the leader proposes empty blocks for this many retry intervals.
const HELP_RETRIES: u64 = 20;
