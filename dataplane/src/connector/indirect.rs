//! Starts a dial on its [route](super::routes). On a reversed or relayed route, the dial is a *call*: it has no
//! socket yet, and repeats its request to other members until one of them provides a connection.
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use dwcp_abi::wire::PathLabel;
use dwcp_abi::wire::signalling::{Request, Signal, Ticket};
use dwcp_engine::paths::Route;
use dwcp_uplinks::Endpoints;
use ring::rand::{SystemRandom, generate};

use super::counters::FailureKind;
use super::dial::{Dial, Goal};
use super::event_loop::EventLoop;
use super::{DialFailure, Direction, dial_error};
use crate::network::peer::PeerName;

/// The calls in progress.
pub(super) type Calls = BTreeMap<Ticket, Call>;

/// A dial that waits for another member.
pub(super) struct Call {
    pub(super) dial: Dial,
    started: Instant,
    deadline: Instant,
    /// The members that were asked and have not refused. The peer itself stands for its own signalling connection to
    /// this node.
    intermediaries: Vec<PeerName>,
    repeat_at: Instant,
}

impl Call {
    /// The time of the next timeout.
    pub(super) fn due(&self) -> Instant {
        self.repeat_at.min(self.deadline)
    }
}

impl EventLoop {
    /// Starts a dial that has left the queue.
    pub(super) fn start_dial(&mut self, mut dial: Dial) {
        let timeout = self.peer_config.connect_timeout;
        let started = Instant::now();
        let deadline =
            started + if dial.goal == Goal::Lane { timeout } else { timeout.min(AUXILIARY_TIMEOUT) };
        if let Err(error) = dial.keep_usable_addresses(&self.peer_config.uplinks) {
            return self.fail_dial(&dial, DialFailure::of_route(&error), error.to_string());
        }
        let intermediaries = match dial.indirect_route() {
            None => return self.connect(dial, Vec::new(), started, deadline),
            Some(Route::Relay(relay)) => vec![relay.as_str().into()],
            // All are asked at once, so that a dead one costs no time.
            Some(_) => {
                let mut intermediaries =
                    self.peer_config.intermediaries(&self.own, &dial.peer, |roles| roles.is_rendezvous);
                // If no third member can help, only the peer's own connection can, and its absence is the reason.
                if intermediaries.is_empty() {
                    intermediaries.push(dial.peer.name.clone());
                }
                intermediaries
            }
        };
        let Ok(ticket) = generate::<Ticket>(&SystemRandom::new()) else {
            dial.note_route_failure("the system has no randomness");
            return self.fail_unreachable(&dial);
        };
        let ticket = ticket.expose();
        self.calls.insert(ticket, Call { dial, started, deadline, intermediaries, repeat_at: started });
        self.send_requests(ticket, started);
    }

    /// The label for a dial's `Hello`. Only the socket shows the uplink of an indirect route.
    pub(super) fn label(&self, dial: &Dial, stream: &TcpStream) -> Option<PathLabel> {
        let mut label = dial.path.as_ref()?.label;
        if dial.indirect_route().is_some() {
            let uplink = self.peer_config.uplink_of(Endpoints::of(stream).as_ref());
            label.limit_bytes_per_s = uplink.map_or(0, |uplink| uplink.limit_bytes_per_s);
        }
        Some(label)
    }

    /// Reports a dial that has nothing left to try.
    pub(super) fn fail_unreachable(&mut self, dial: &Dial) {
        let reason = dial_error::unreachable(&dial.peer.name, &dial.failures.join("; "));
        self.parts.counters.count(FailureKind::Failed);
        self.fail_dial(dial, DialFailure::Unreachable, reason);
    }

    fn send_requests(&mut self, ticket: Ticket, now: Instant) {
        let Some(call) = self.calls.get_mut(&ticket) else { return };
        call.repeat_at = now + REPEAT_INTERVAL;
        // This node may be a rendezvous member itself, and the peer may have connected since the last request.
        let peer = &call.dial.peer.name;
        if !call.dial.is_relayed()
            && self.signalling.connection(peer, Direction::Accepted).is_some()
            && !call.intermediaries.contains(peer)
        {
            call.intermediaries.push(peer.clone());
        }
        for intermediary in call.intermediaries.clone() {
            self.send_request(&intermediary, ticket);
        }
    }

    fn send_request(&mut self, intermediary: &PeerName, ticket: Ticket) {
        let Some(Call { dial, .. }) = self.calls.get(&ticket) else { return };
        if *intermediary == dial.peer.name {
            if !self.signalling.notify(intermediary, &Signal::Dial(Request { member: self.own.0, ticket })) {
                self.handle_refusal(intermediary, ticket, "it has not connected to this node");
            }
            return;
        }
        let request = Request { member: dial.peer.fingerprint.0, ticket };
        let signal = if dial.is_relayed() { Signal::Relay(request) } else { Signal::Reverse(request) };
        match self.signalling.connection(intermediary, Direction::Dialled) {
            Some(connection) => {
                connection.used_at = Instant::now();
                connection.send(&signal);
            }
            None => self.dial_signalling(intermediary),
        }
    }

    pub(super) fn tickets_of(&self, intermediary: &PeerName) -> Vec<Ticket> {
        self.calls
            .iter()
            .filter(|(_, call)| call.intermediaries.contains(intermediary))
            .map(|(ticket, _)| *ticket)
            .collect()
    }

    /// Sends the requests that have waited for a signalling connection.
    pub(super) fn handle_intermediary_connected(&mut self, intermediary: &PeerName) {
        self.tickets_of(intermediary).into_iter().for_each(|ticket| self.send_request(intermediary, ticket));
    }

    pub(super) fn handle_intermediary_unreachable(&mut self, intermediary: &PeerName, reason: &str) {
        let reason = dial_error::without_hint(reason);
        self.tickets_of(intermediary)
            .into_iter()
            .for_each(|ticket| self.handle_refusal(intermediary, ticket, reason));
    }

    /// A route has failed once all its intermediaries have refused.
    pub(super) fn handle_refusal(&mut self, intermediary: &PeerName, ticket: Ticket, reason: &str) {
        let Some(call) = self.calls.get_mut(&ticket) else { return };
        call.intermediaries.retain(|other| other != intermediary);
        if call.intermediaries.is_empty()
            && let Some(Call { mut dial, .. }) = self.calls.remove(&ticket)
        {
            dial.note_route_failure(reason);
            self.fail_unreachable(&dial);
        }
    }

    /// Dials a relay that has reached the peer.
    pub(super) fn handle_relay_ready(&mut self, relay: &PeerName, ticket: Ticket) {
        let Some(connection) = self.signalling.connection(relay, Direction::Dialled) else { return };
        let (address, uplink) = (connection.remote, connection.uplink().cloned());
        if let Some(Call { mut dial, started, deadline, .. }) =
            self.take_call(ticket, &Route::Relay(relay.to_string()))
        {
            dial.addresses = [address].into();
            dial.relay_uplink = uplink;
            dial.bind = Some(ticket);
            self.connect(dial, Vec::new(), started, deadline);
        }
    }

    /// Handles an incoming connection that has sent a bind. It is closed if nothing expects its ticket.
    pub(super) fn handle_bind(&mut self, id: u64, ticket: Ticket, stream: TcpStream, remote: SocketAddr) {
        match self.take_call(ticket, &Route::Reversed) {
            Some(call) => self.start_handshake(id, call.dial, remote, stream, call.started, call.deadline),
            None => self.add_relay_leg(ticket, stream),
        }
    }

    fn take_call(&mut self, ticket: Ticket, route: &Route) -> Option<Call> {
        self.calls.get(&ticket).filter(|call| call.dial.indirect_route() == Some(route))?;
        self.calls.remove(&ticket)
    }

    /// Repeats requests, and ends the calls that have timed out.
    pub(super) fn maintain_calls(&mut self, now: Instant) {
        let due = self.calls.iter().filter(|(_, call)| call.due() <= now);
        for ticket in due.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            let Some(mut call) = self.calls.remove(&ticket) else { continue };
            if now >= call.deadline {
                call.dial.note_route_failure("no answer");
                self.fail_unreachable(&call.dial);
            } else {
                // The request may have been sent on a connection whose NAT mapping has expired.
                self.calls.insert(ticket, call);
                self.send_requests(ticket, now);
            }
        }
    }
}

const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time for a dial that serves another one.
pub(super) const AUXILIARY_TIMEOUT: Duration = Duration::from_secs(10);
