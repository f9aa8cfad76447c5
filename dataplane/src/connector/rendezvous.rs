//! Maintains the signalling connections, and handles their messages: it passes requests for a reversal on, and dials
//! on request. [`super::indirect`] is the caller's side, and [`super::relay_setup`] the relay's.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::signalling::{Refused, Request, Signal, Ticket};
use dwcp_engine::paths::Backoff;

use super::Direction;
use super::config::PeerEntry;
use super::dial::Goal;
use super::event_loop::EventLoop;
use super::signalling::SignallingConnection;
use crate::identity::Fingerprint;
use crate::network::peer::PeerName;

/// This node's signalling connections.
#[derive(Default)]
pub(super) struct Signalling {
    /// A member has at most one in each direction. Requests travel from the dialler to the acceptor.
    pub(super) connections: BTreeMap<(PeerName, Direction), SignallingConnection>,
    dialling: BTreeSet<PeerName>,
    /// The members to which this node stays connected, so that others can call it.
    kept: BTreeMap<PeerName, Backoff>,
    /// The latest tickets for which this node has dialled. A request arrives through each rendezvous member.
    answered: VecDeque<Ticket>,
}

impl Signalling {
    pub(super) fn connection(
        &mut self,
        member: &PeerName,
        direction: Direction,
    ) -> Option<&mut SignallingConnection> {
        self.connections.get_mut(&(member.clone(), direction))
    }

    /// Sends a message on the connection that `member` has dialled. Returns false if there is none.
    pub(super) fn notify(&mut self, member: &PeerName, signal: &Signal<'_>) -> bool {
        self.connection(member, Direction::Accepted).map(|connection| connection.send(signal)).is_some()
    }

    pub(super) fn refuse(&mut self, caller: &PeerName, ticket: Ticket, reason: &str) {
        let text = &reason.as_bytes()[..reason.len().min(REASON_BYTES_MAX)];
        self.notify(caller, &Signal::Refused(Refused { ticket, text }));
    }
}

impl EventLoop {
    /// Closes the connections of former members, and decides which ones to keep open.
    pub(super) fn configure_signalling(&mut self) {
        let config = &self.peer_config;
        self.signalling.connections.retain(|(name, _), connection| {
            config.member(&connection.fingerprint).is_some_and(|member| member.name == *name)
        });
        let dials_out = config.routing.dials_out(&self.own);
        let intermediaries =
            config.routing.members.iter().filter(|roles| roles.is_rendezvous || roles.is_relay);
        let entries =
            intermediaries.filter_map(|roles| config.by_fingerprint(&Fingerprint(roles.fingerprint)));
        let kept = entries.filter(|_| dials_out);
        self.signalling.kept = kept.map(|entry| (entry.name.clone(), Backoff::default())).collect();
    }

    /// Sends keepalives, closes connections that are dead or unused, and dials those that are missing.
    pub(super) fn maintain_signalling(&mut self, now: Instant) {
        let Signalling { connections, kept, dialling, .. } = &mut self.signalling;
        connections.retain(|(member, direction), connection| {
            let silence = now.saturating_duration_since(connection.received_at);
            if *direction == Direction::Accepted {
                // The dialler notices a dead connection first, and its new one replaces this one.
                return silence < 2 * SILENCE_TIMEOUT;
            }
            if now.saturating_duration_since(connection.keepalive_at) >= KEEPALIVE_INTERVAL {
                connection.keepalive_at = now;
                connection.send(&Signal::Keepalive(0));
            }
            let is_used = now.saturating_duration_since(connection.used_at) < IDLE_TIMEOUT;
            silence < SILENCE_TIMEOUT && (is_used || kept.contains_key(member))
        });
        let mut missing = Vec::new();
        for (member, backoff) in kept {
            let is_connected = connections.contains_key(&(member.clone(), Direction::Dialled));
            if !is_connected && !dialling.contains(member) && backoff.begin(dwcp_sys::clock::monotonic_ns()) {
                missing.push(member.clone());
            }
        }
        missing.iter().for_each(|member| self.dial_signalling(member));
    }

    /// Starts a signalling connection, unless one is being dialled.
    pub(super) fn dial_signalling(&mut self, member: &PeerName) {
        let Some(entry) = self.peer_config.by_name(member).cloned() else { return };
        if !self.signalling.dialling.contains(member) && self.queue_auxiliary(entry, Goal::Signalling) {
            self.signalling.dialling.insert(member.clone());
        }
    }

    pub(super) fn handle_signalling_failed(&mut self, member: &PeerName, reason: &str) {
        self.signalling.dialling.remove(member);
        if self.signalling.kept.contains_key(member) {
            tracing::debug!(%member, reason, "no signalling connection");
        }
        self.handle_intermediary_unreachable(member, reason);
    }

    /// Takes over a connection whose handshake is complete.
    pub(super) fn add_signalling(&mut self, direction: Direction, connection: SignallingConnection) {
        let Some(member) = self.peer_config.member(&connection.fingerprint) else { return };
        let member = member.name.clone();
        tracing::debug!(%member, %direction, remote = %connection.remote, "signalling connection established");
        self.parts.sink.dialling(connection.remote);
        self.signalling.connections.insert((member.clone(), direction), connection);
        if direction == Direction::Dialled {
            self.handle_intermediary_connected(&member);
        }
    }

    /// Records that a dial for signalling has succeeded.
    pub(super) fn handle_signalling_dialled(&mut self, member: &PeerName) {
        self.signalling.dialling.remove(member);
    }

    pub(super) fn receive_signals(&mut self, member: &PeerName, direction: Direction) {
        let Some(connection) = self.signalling.connection(member, direction) else { return };
        let sender = connection.fingerprint;
        let messages = connection.receive().unwrap_or_else(|error| {
            tracing::debug!(%member, %direction, %error, "a signalling connection has closed");
            self.signalling.connections.remove(&(member.clone(), direction));
            Vec::new()
        });
        // A message that cannot be decoded may be one of a later version.
        for signal in messages.iter().filter_map(|message| Signal::read(&mut Reader::new(message)).ok()) {
            match (direction, signal) {
                (Direction::Accepted, Signal::Keepalive(_)) => drop(self.signalling.notify(member, &signal)),
                (Direction::Accepted, Signal::Reverse(request)) => self.pass_on(member, sender, request),
                (Direction::Accepted, Signal::Relay(request)) => self.handle_relay_request(member, request),
                (Direction::Dialled, Signal::Dial(request)) => self.answer(request),
                (Direction::Dialled, Signal::Ready(ticket)) => self.handle_relay_ready(member, ticket),
                (Direction::Dialled, Signal::Refused(refused)) => {
                    let text = String::from_utf8_lossy(refused.text).replace(char::is_control, " ");
                    self.handle_refusal(member, refused.ticket, &format!("`{member}` reports that {text}"));
                }
                (Direction::Accepted, Signal::Dial(_) | Signal::Ready(_) | Signal::Refused(_))
                | (Direction::Dialled, Signal::Keepalive(_) | Signal::Reverse(_) | Signal::Relay(_)) => {}
            }
        }
    }

    /// Asks the target of a reversal to dial the caller.
    fn pass_on(&mut self, caller: &PeerName, caller_fingerprint: Fingerprint, request: Request) {
        let dial = Signal::Dial(Request { member: caller_fingerprint.0, ticket: request.ticket });
        let target = self.peer_config.member(&Fingerprint(request.member));
        if !target.is_some_and(|target| self.signalling.notify(&target.name, &dial)) {
            self.signalling.refuse(caller, request.ticket, NOT_CONNECTED);
        }
    }

    /// Dials a member on request. The request cannot name an address, so it reaches only the peer ports of members.
    fn answer(&mut self, request: Request) {
        let Some(member) = self.peer_config.member(&Fingerprint(request.member)).cloned() else { return };
        let is_new = !self.signalling.answered.contains(&request.ticket);
        if is_new && self.queue_auxiliary(member, Goal::Answer(request.ticket)) {
            self.signalling.answered.truncate(ANSWERED_MAX - 1);
            self.signalling.answered.push_front(request.ticket);
        }
    }

    /// Queues a dial that is not for a lane of this node. Returns false if too many are queued, which keeps another
    /// member's requests from filling the queue.
    pub(super) fn queue_auxiliary(&mut self, member: PeerEntry, goal: Goal) -> bool {
        let has_room = self.queue.auxiliary_of(&member.name) < QUEUED_PER_MEMBER_MAX;
        if has_room {
            self.queue.push_auxiliary(member, goal, Instant::now() + self.peer_config.connect_timeout);
        }
        has_room
    }
}

pub(super) const NOT_CONNECTED: &str = "the peer has not connected to it";
/// The same as for the lanes of a peer with `stay_connected`. It keeps the mapping of a NAT alive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// A keepalive has 5 s to be echoed.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const ANSWERED_MAX: usize = 1024;
const QUEUED_PER_MEMBER_MAX: usize = 64;
const REASON_BYTES_MAX: usize = 400;
