//! Tracks which nodes have pinned a job's roots, and pauses a job whose pins are lost. Only an operator may let such a
//! job pin again, because an empty mount point or a rebuilt machine may have taken the place of its directories.
use dwcp_abi::wire::TreeOptions;
use dwcp_api::TransferState;
use dwcp_outcome::Cause;

use super::persist::AfterCommit;
use super::retry::Backoff;
use super::{JobRecord, Jobs};
use crate::util::Now;

/// The nodes that are known to have pinned a job's roots. The store holds the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PinnedAt {
    Neither = 0,
    Owner = 1,
    Both = 2,
}

impl PinnedAt {
    pub(crate) fn from_number(number: i64) -> Option<Self> {
        [Self::Neither, Self::Owner, Self::Both].into_iter().find(|known| *known as i64 == number)
    }

    /// Adds the bits that forbid these nodes to take new pins.
    pub(super) fn restrict(self, tree: TreeOptions) -> TreeOptions {
        tree.with(TreeOptions::OWNER_PINNED, self >= Self::Owner)
            .with(TreeOptions::PEER_PINNED, self == Self::Both)
    }
}

impl JobRecord {
    /// The nodes that may take no new pin in the next attempt.
    pub(super) fn required_pins(&self) -> PinnedAt {
        // The attempt of a cancelled job only removes partial files. A pin that it took would confirm the directories
        // that the operator has just declined, and a watch would go on to use it.
        if self.is_cancelled && !self.request.is_stream() { PinnedAt::Both } else { self.pinned_at }
    }

    /// Pauses the job until an operator confirms its directories by resuming it. Pins that still exist stay in force.
    pub(crate) fn await_confirmation(&mut self, reason: Cause) {
        let id = self.id;
        self.state = TransferState::Paused;
        self.is_paused = true;
        self.pinned_at = PinnedAt::Neither;
        self.causes = vec![reason.suffixed(&format!(
            "; check that its sources are complete and that its destination has no newer data, then run \
             `dwcp transfers resume {id}`, or else `dwcp transfers cancel {id}`"
        ))];
    }
}

impl Jobs {
    /// Records that nodes have pinned the job's roots.
    pub(crate) fn handle_pinned(&mut self, id: u64, pinned_at: PinnedAt) {
        let Some(job) = self.active.get_mut(&id) else { return };
        // A stream cannot be paused, and continues only in the partial file with which it began.
        if job.record.pinned_at >= pinned_at
            || job.record.request.is_stream()
            || job.record.finished_ms.is_some()
        {
            return;
        }
        job.record.pinned_at = pinned_at;
        if job.record.request.options.tree.has(TreeOptions::DELETE) {
            self.store(id, AfterCommit::Nothing);
        } else {
            // The pins themselves are flushed late too, so that a short copy waits for no additional flush.
            job.is_write_deferred = true;
        }
    }

    /// Performs the writes that [`Self::handle_pinned`] has deferred.
    pub(super) fn store_deferred(&mut self) {
        let deferred = self.active.values().filter(|job| job.is_write_deferred);
        for id in Vec::from_iter(deferred.map(|job| job.record.id)) {
            self.store(id, AfterCommit::Nothing);
        }
    }

    /// Handles an attempt that a node has refused because it has lost the job's pins.
    pub(super) fn handle_lost_pins(&mut self, id: u64, reason: Cause, now: Now) {
        if self.stop_unless_retryable(id, &reason, Backoff::Policy, now) {
            return;
        }
        let Some(job) = self.active.get_mut(&id) else { return };
        job.enter_paused();
        job.record.await_confirmation(reason);
        tracing::warn!(component = "jobs", job = id, reason = job.record.error(), "transfer paused");
        self.store(id, AfterCommit::Forget);
    }
}
