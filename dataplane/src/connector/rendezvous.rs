//! Maintains the signalling connections, and handles their messages: it passes requests for a reversal on, and dials
//! on request. [`super::indirect`] is the caller's side, and [`super::relay_setup`] the relay's.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::PathLabel;
use dwcp_abi::wire::signalling::{Refused, Request, Signal, Ticket};
use dwcp_engine::paths::{Uplink, Usage};

use super::config::PeerEntry;
use super::connection::Origin;
use super::dial::Goal;
use super::event_loop::EventLoop;
use super::signalling::SignallingConnection;
use super::{DialFailed, DialPath, Direction};
use crate::identity::Fingerprint;
use crate::network::paths::LaneRequest;
use crate::network::peer::PeerName;

/// This node's signalling connections.
#[derive(Default)]
pub(super) struct Signalling {
    /// A member has at most one in each direction. Requests travel from the dialler to the acceptor.
    pub(super) connections: BTreeMap<(PeerName, Direction), SignallingConnection>,
    /// The members to which the path table must provide a connection.
    requests: BTreeMap<PeerName, LaneRequest>,
    /// The members to which this node stays connected, so that others can call it.
    kept: BTreeSet<PeerName>,
    /// The dialler's label of each member's latest connection, which may have closed.
    pub(super) labels: BTreeMap<(PeerName, Direction), PathLabel>,
    /// The latest tickets for which this node has dialled. A request arrives through each rendezvous member.
    answered: VecDeque<Ticket>,
    /// The local address and the path of each answer whose handshake is in progress.
    answer_paths: VecDeque<(SocketAddr, DialPath)>,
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

    /// The time of the next keepalive or observation.
    pub(super) fn due(&self) -> Option<Instant> {
        let due = |connection: &SignallingConnection| {
            let path = connection.path.as_ref()?;
            path.due().into_iter().chain([connection.keepalive_at + keepalive_interval(connection)]).min()
        };
        self.connections.values().filter_map(due).min()
    }

    /// Keeps the path of an answer, whose handshake continues like that of an accepted connection.
    pub(super) fn remember_answer(&mut self, stream: &TcpStream, path: Option<DialPath>) {
        if let Some(answer) = stream.local_addr().ok().zip(path) {
            self.answer_paths.truncate(ANSWERED_MAX - 1);
            self.answer_paths.push_front(answer);
        }
    }

    /// The path of a connection, if it is an answer.
    pub(super) fn take_answer(&mut self, stream: &TcpStream) -> Option<DialPath> {
        let local = stream.local_addr().ok()?;
        let position = self.answer_paths.iter().position(|(address, _)| *address == local)?;
        self.answer_paths.remove(position).map(|(_, path)| path)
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
        self.signalling.kept.clear();
        if dials_out {
            self.signalling.kept.extend(entries.map(|entry| entry.name.clone()));
        }
        self.signalling.labels.retain(|(name, _), _| config.by_name(name).is_some());
        for member in self.signalling.kept.clone() {
            self.dial_signalling(&member);
        }
    }

    /// Sends keepalives, and closes connections that are dead or unused.
    pub(super) fn maintain_signalling(&mut self, now: Instant) {
        let Signalling { connections, kept, .. } = &mut self.signalling;
        connections.retain(|(member, direction), connection| {
            let silence = now.saturating_duration_since(connection.received_at);
            if *direction == Direction::Accepted {
                // The dialler notices a dead connection first, and its new one replaces this one.
                return silence < 2 * SILENCE_TIMEOUT;
            }
            if now.saturating_duration_since(connection.keepalive_at) >= keepalive_interval(connection) {
                connection.send_keepalive(now);
            }
            let is_used = now.saturating_duration_since(connection.used_at) < IDLE_TIMEOUT;
            connection.follow_path(now) && silence < SILENCE_TIMEOUT && (is_used || kept.contains(member))
        });
        let mut requests = std::mem::take(&mut self.signalling.requests);
        requests.retain(|member, _| {
            self.signalling.kept.contains(member)
                || self.signalling.connections.contains_key(&(member.clone(), Direction::Dialled))
                || !self.tickets_of(member).is_empty()
        });
        self.signalling.requests = requests;
    }

    /// Asks the path table for a signalling connection, which it dials at once if there is none.
    pub(super) fn dial_signalling(&mut self, member: &PeerName) {
        let Some((paths, peer)) = self.parts.sink.paths_to(member) else { return };
        // Only a new request ends the table's backoff.
        self.signalling.requests.remove(member);
        let mut request = paths.request(peer, Usage::Signalling);
        request.set(1);
        self.signalling.requests.insert(member.clone(), request);
    }

    pub(super) fn handle_signalling_failed(&mut self, failed: DialFailed) {
        let (member, reason) = (failed.peer.clone(), failed.reason.clone());
        tracing::debug!(%member, reason, "a signalling connection has failed");
        self.parts.sink.dial_failed(failed);
        let has_other_path = self.parts.sink.paths_to(&member).is_some_and(|(paths, peer)| {
            paths.with(|table, _| table.is_open_or_dialling(peer, Usage::Signalling))
        });
        if !has_other_path {
            self.handle_intermediary_unreachable(&member, &reason);
        }
    }

    /// Takes over a connection whose handshake is complete. `label` is the one that the other member has sent.
    pub(super) fn add_signalling(
        &mut self,
        origin: &Origin,
        label: Option<PathLabel>,
        mut connection: SignallingConnection,
    ) {
        let direction = origin.direction();
        // The table must learn the result of its dial, even if the member has left.
        if let Origin::Dialled(dial) = origin {
            connection.path = self.enter_in_table(dial, label, &connection);
            if connection.path.is_none() {
                return;
            }
        }
        let Some(member) = self.peer_config.member(&connection.fingerprint) else { return };
        let member = member.name.clone();
        tracing::debug!(%member, %direction, remote = %connection.remote, "signalling connection established");
        self.parts.sink.dialling(connection.remote);
        if let Some(label) = connection.path.as_ref().map(|path| path.label).or(label) {
            self.follow_path_change(&member, direction, label, connection.remote);
        }
        self.signalling.connections.insert((member.clone(), direction), connection);
        self.handle_intermediary_connected(&member);
    }

    pub(super) fn receive_signals(&mut self, member: &PeerName, direction: Direction) {
        let Some(connection) = self.signalling.connection(member, direction) else { return };
        let sender = connection.fingerprint;
        let uplink = connection.uplink().cloned();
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
                (Direction::Dialled, Signal::Dial(request)) => self.answer(request, uplink.as_ref()),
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
    fn answer(&mut self, request: Request, arrived_on: Option<&Uplink>) {
        let Some(member) = self.peer_config.member(&Fingerprint(request.member)).cloned() else { return };
        let is_new = !self.signalling.answered.contains(&request.ticket);
        if is_new && self.queue_auxiliary(member, Goal::Answer(request.ticket), arrived_on) {
            self.signalling.answered.truncate(ANSWERED_MAX - 1);
            self.signalling.answered.push_front(request.ticket);
        }
    }

    /// Queues a dial that is not for a lane of this node. Returns false if too many are queued, which keeps another
    /// member's requests from filling the queue. `working` is an uplink that is known to work.
    pub(super) fn queue_auxiliary(
        &mut self,
        member: PeerEntry,
        goal: Goal,
        working: Option<&Uplink>,
    ) -> bool {
        let has_room = self.queue.auxiliary_of(&member.name) < QUEUED_PER_MEMBER_MAX;
        if has_room {
            let path = self.direct_path(&member.name, working);
            self.queue.push_auxiliary(member, goal, path, Instant::now() + self.peer_config.connect_timeout);
        }
        has_room
    }
}

/// A failed uplink shows only when a keepalive goes unanswered, so a node with uplinks sends them more often. A standby
/// uplink may be metered, and is the last resort anyway.
fn keepalive_interval(connection: &SignallingConnection) -> Duration {
    let is_on_active_uplink = connection.uplink().is_some_and(|uplink| !uplink.is_standby);
    if is_on_active_uplink { KEEPALIVE_INTERVAL / 2 } else { KEEPALIVE_INTERVAL }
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
