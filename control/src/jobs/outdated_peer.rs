//! Jobs whose peer speaks an earlier protocol. They wait until it is upgraded, however long that takes. The peer is not
//! failing, so the wait affects neither its circuit breaker nor this node's health, which `dwcp upgrade` watches.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_outcome::{Cause, CauseKind};

use super::Jobs;
use super::active_job::Phase;
use super::persist::AfterCommit;
use super::retry::Backoff;
use crate::util::Now;

/// The peers whose latest handshake has failed because of their version, with its cause and its time.
#[derive(Default)]
pub(super) struct OutdatedPeers(BTreeMap<String, (Cause, Duration)>);

impl OutdatedPeers {
    /// Why the jobs of this peer wait, if it is outdated.
    pub(super) fn cause(&self, peer: &str) -> Option<&Cause> {
        self.0.get(peer).map(|(cause, _)| cause)
    }

    /// Forgets the peers that have had no handshake for a while. They may have been upgraded, and have another fault now.
    pub(super) fn expire(&mut self, now: Now) {
        self.0.retain(|_, (_, refused_at)| now.uptime < *refused_at + REFUSAL_AGE_MAX);
    }
}

impl Jobs {
    /// Handles a handshake that has failed because of the peer's version.
    pub(crate) fn handle_peer_outdated(&mut self, peer: &str, text: &str, now: Now) {
        // The peer has answered, so its earlier failures no longer count. An unknown name comes from an old configuration.
        if !self.breakers.reset(Some(peer), now) {
            return;
        }
        let cause = Cause::new(CauseKind::NeedsUpgrade, text);
        self.outdated_peers.0.insert(peer.to_owned(), (cause, now.uptime));
        self.handle_peer_error(peer.as_bytes(), text);
    }

    /// Ends the wait of a peer's jobs, because it has a lane.
    pub(super) fn handle_peer_upgraded(&mut self, peer: &str) {
        if self.outdated_peers.0.remove(peer).is_none() {
            return;
        }
        let waiting = self
            .active
            .values()
            .filter(|job| job.record.request.peer == peer && matches!(job.phase, Phase::Backoff(_)));
        for id in Vec::from_iter(waiting.map(|job| job.record.id)) {
            self.set_phase(id, Phase::Waiting);
        }
    }

    /// Why a job waits for an upgrade of its peer, if it does.
    pub(super) fn awaited_upgrade(&self, id: u64) -> Option<Cause> {
        self.outdated_peers.cause(&self.active.get(&id)?.record.request.peer).cloned()
    }

    /// Handles an attempt that has found no lane to an outdated peer. It counts neither as a retry nor as blocked time.
    pub(super) fn wait_for_upgrade(&mut self, id: u64, reason: &Cause, now: Now) {
        if self.stop_unless_retryable(id, reason, Backoff::Policy, now) {
            return;
        }
        let Some(job) = self.active.get_mut(&id) else { return };
        job.exempt_attempts = job.record.attempt;
        job.refused_by = None;
        job.reset_blocked();
        // The next attempt dials again, which is how this node learns of the upgrade.
        job.pause_until(now.uptime.saturating_add(PAUSE), reason);
        self.store(id, AfterCommit::Forget);
    }
}

const PAUSE: Duration = Duration::from_secs(15);
/// A waiting job causes a handshake much more often, and so does a peer that stays connected.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(600);
