//! Cancels outdated dials, which would otherwise hold their slots until they time out. The path table cancels those of a
//! path that is gone. Any other dial is queued again if its peer has a new address, and its requester sees no failure.
use std::time::Instant;

use dwcp_engine::PathId;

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
        }
    }

    pub(super) fn cancel_dials(&mut self, path: PathId) {
        self.attempts.retain(|_, attempt| attempt.dial().and_then(Dial::path_id) != Some(path));
        self.calls.retain(|_, call| call.dial.path_id() != Some(path));
        self.queue.take_if(|queued| queued.path_id() == Some(path));
    }

    /// Removes the dials whose peer has another address or was removed, and closes their sockets.
    fn cancel_outdated_dials(&mut self) -> Vec<Cancelled> {
        let config = &self.peer_config;
        let mut cancelled = Vec::new();
        let mut keep = |dial: &Dial| {
            let is_current = dial.path.is_some() || has_address(config, &dial.peer);
            if !is_current {
                let peer = dial.peer.name.clone();
                let request =
                    DialRequest { peer, lanes: 1, token: dial.token, purpose: dial.purpose, path: None };
                cancelled.push(Cancelled { goal: dial.goal, request });
            }
            is_current
        };
        self.attempts.retain(|_, attempt| attempt.dial().is_none_or(&mut keep));
        self.calls.retain(|_, call| keep(&call.dial));
        for queued in self.queue.take_if(|queued| queued.path.is_none() && !has_address(config, &queued.peer))
        {
            let peer = queued.peer.name.clone();
            let request = DialRequest {
                peer,
                lanes: queued.lanes,
                token: queued.token,
                purpose: queued.purpose,
                path: None,
            };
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
        let DialRequest { peer, lanes, token, purpose, .. } = request;
        let Some(entry) = self.peer_config.by_name(&peer) else {
            // A call or a relay's caller may be waiting for the result of this dial.
            let reason = dial_error::no_peer(&peer);
            let failure = DialFailure::NoPeer;
            return self.report_failed_dial(
                goal,
                DialFailed { peer, token, purpose, lanes, path: None, failure, reason },
            );
        };
        self.queue.push_auxiliary(
            entry.clone(),
            goal,
            None,
            Instant::now() + self.peer_config.connect_timeout,
        );
    }
}

/// Whether `config` lists the peer with the same address.
fn has_address(config: &PeerConfig, peer: &PeerEntry) -> bool {
    config.by_name(&peer.name).is_some_and(|listed| listed.address == peer.address)
}
