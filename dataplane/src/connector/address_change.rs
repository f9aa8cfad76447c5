//! Follows a change of a peer's address. Called by [`super::event_loop`] for each new configuration.
//!
//! Dials to a silent address would hold the peer's dial slots until they time out. They are therefore cancelled and
//! queued again for the new address. The requester sees no failure, and its count of pending dials stays correct.
use std::time::Instant;

use super::config::{PeerConfig, PeerEntry};
use super::dial::{Dial, Goal};
use super::event_loop::EventLoop;
use super::{DialFailed, DialFailure, DialRequest, Direction, dial_error};

/// The part of a cancelled dial that is needed to start it again.
struct Cancelled {
    goal: Goal,
    request: DialRequest,
}

impl EventLoop {
    /// Applies the differences between the addresses of `previous` and those of the current configuration.
    pub(super) fn follow_address_changes(&mut self, previous: &PeerConfig) {
        for cancelled in self.cancel_outdated_dials() {
            self.redial(cancelled);
        }
        // A peer that was added counts too, because it may have been removed with a wrong address just before.
        for peer in self.peer_config.peers.iter().filter(|peer| !has_address(previous, peer)) {
            // The signalling connection is dialled again when it is needed.
            self.signalling.connections.remove(&(peer.name.clone(), Direction::Dialled));
            self.parts.sink.address_changed(&peer.name);
        }
    }

    /// Removes the dials whose peer has another address or was removed, and closes their sockets.
    fn cancel_outdated_dials(&mut self) -> Vec<Cancelled> {
        let config = &self.peer_config;
        let mut cancelled = Vec::new();
        let mut keep = |dial: &Dial| {
            let is_current = has_address(config, &dial.peer);
            if !is_current {
                let peer = dial.peer.name.clone();
                let request = DialRequest { peer, lanes: 1, token: dial.token, purpose: dial.purpose };
                cancelled.push(Cancelled { goal: dial.goal, request });
            }
            is_current
        };
        self.attempts.retain(|_, attempt| attempt.dial().is_none_or(&mut keep));
        self.calls.retain(|_, call| keep(&call.dial));
        for queued in self.queue.take_if(|queued| !has_address(config, &queued.peer)) {
            let peer = queued.peer.name.clone();
            let request =
                DialRequest { peer, lanes: queued.lanes, token: queued.token, purpose: queued.purpose };
            cancelled.push(Cancelled { goal: queued.goal, request });
        }
        cancelled
    }

    fn redial(&mut self, cancelled: Cancelled) {
        let Cancelled { goal, request } = cancelled;
        if goal == Goal::Lane {
            // Like a new request, this one fails if the peer can no longer be dialled.
            return self.queue_dial(request);
        }
        let DialRequest { peer, lanes, token, purpose } = request;
        let Some(entry) = self.peer_config.by_name(&peer) else {
            // A call or a relay's caller may be waiting for the result of this dial.
            let reason = dial_error::no_peer(&peer);
            let failure = DialFailure::NoPeer;
            return self
                .report_failed_dial(goal, DialFailed { peer, token, purpose, lanes, failure, reason });
        };
        self.queue.push_auxiliary(entry.clone(), goal, Instant::now() + self.peer_config.connect_timeout);
    }
}

/// Whether `config` lists the peer with the same address.
fn has_address(config: &PeerConfig, peer: &PeerEntry) -> bool {
    config.by_name(&peer.name).is_some_and(|listed| listed.address == peer.address)
}
