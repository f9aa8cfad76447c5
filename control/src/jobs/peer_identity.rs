//! Binds each job to the identity that its peer had when the job was accepted. A job may wait for days, and an operator
//! may meanwhile give the peer's name to another machine, whose files the job must not touch.
use std::collections::BTreeMap;

use dwcp_api::TransferState;
use dwcp_config::{Config, Identity};
use dwcp_outcome::{Cause, CauseKind};

use super::Jobs;
use super::active_job::Phase;
use crate::util::Now;

/// The present identity of each peer, by name.
pub(crate) struct PeerIdentities(BTreeMap<String, Identity>);

impl PeerIdentities {
    pub(super) fn of(config: &Config) -> Self {
        Self(config.peers.iter().map(|peer| (peer.name.clone(), peer.identity)).collect())
    }

    pub(crate) fn get(&self, peer: &str) -> Option<Identity> {
        self.0.get(peer).copied()
    }

    /// The [`peer_change`] of a name.
    pub(crate) fn change(&self, peer: &str, expected: Option<Identity>) -> Option<Cause> {
        peer_change(peer, expected, self.get(peer))
    }
}

/// Describes the change if a name now has another identity than `expected`. A name without a peer has not changed,
/// because the same machine may get it back.
pub(crate) fn peer_change(peer: &str, expected: Option<Identity>, found: Option<Identity>) -> Option<Cause> {
    let (expected, found) = expected.zip(found).filter(|(expected, found)| expected != found)?;
    let text = format!("the peer {peer} is now another machine: its identity was {expected}, and is {found}");
    Some(Cause::new(CauseKind::Forbidden, text))
}

impl Jobs {
    /// Gives an identity to the jobs that were stored without one, as by release 0.6.0.
    pub(super) fn bind_to_peers(&mut self) {
        for job in self.active.values_mut().filter(|job| job.record.peer_identity.is_none()) {
            job.record.peer_identity = self.peers.get(&job.record.request.peer);
            job.is_write_deferred |= job.record.peer_identity.is_some();
        }
    }

    /// The change of a job's peer, if its name now has another identity.
    pub(super) fn peer_change(&self, id: u64) -> Option<Cause> {
        let record = &self.active.get(&id)?.record;
        self.peers.change(&record.request.peer, record.peer_identity)
    }

    /// Ends the jobs of replaced peers that no dataplane has. The others are halted first, because they may have
    /// finished with the original peer.
    pub(super) fn end_for_replaced_peers(&mut self, now: Now) {
        let idle = self
            .active
            .values()
            .filter(|job| matches!(job.phase, Phase::Waiting | Phase::Backoff(_) | Phase::Paused));
        let changes =
            Vec::from_iter(idle.filter_map(|job| Some((job.record.id, self.peer_change(job.record.id)?))));
        for (id, change) in changes {
            self.end_for_replaced_peer(id, change, now);
        }
    }

    pub(super) fn end_for_replaced_peer(&mut self, id: u64, change: Cause, now: Now) {
        if self.active.get(&id).is_some_and(|job| job.record.is_cancelled) {
            return self.end(id, TransferState::Cancelled, Vec::new(), now);
        }
        let advice = ". Nothing was changed there; start the transfer again if the new machine is meant";
        self.end(id, TransferState::Failed, vec![change.suffixed(advice)], now);
    }
}
