//! The relay's side of a call. It gets a connection with the target, then one from the caller, and passes both *legs* to
//! the [`LaneSink`](super::LaneSink). The tunnel thread copies the bytes.
use std::collections::BTreeMap;
use std::net::TcpStream;
use std::time::Instant;

use dwcp_abi::wire::signalling::{Request, Signal, Ticket};

use super::dial::Goal;
use super::dial_error;
use super::event_loop::EventLoop;
use super::indirect::AUXILIARY_TIMEOUT;
use super::rendezvous::NOT_CONNECTED;
use crate::identity::Fingerprint;
use crate::network::peer::PeerName;

/// Two connections whose bytes this node copies to each other.
#[derive(Debug)]
pub struct RelayLegs {
    /// The member that asked for the relay, and the one that it named.
    pub members: [PeerName; 2],
    /// Their non-blocking sockets, in the same order.
    pub streams: [TcpStream; 2],
}

/// The requests that do not have both legs yet.
pub(super) type RelaySetups = BTreeMap<Ticket, RelaySetup>;

pub(super) struct RelaySetup {
    caller: PeerName,
    target: PeerName,
    target_leg: Option<TcpStream>,
    deadline: Instant,
}

impl EventLoop {
    pub(super) fn handle_relay_request(&mut self, caller: &PeerName, request: Request) {
        if let Err(reason) = self.set_up_relay(caller, request) {
            self.signalling.refuse(caller, request.ticket, reason);
        }
    }

    fn set_up_relay(&mut self, caller: &PeerName, request: Request) -> Result<(), &'static str> {
        let Request { member, ticket } = request;
        if self.peer_config.routing.relay_bytes_per_s == 0 {
            return Err("it is not a relay (see fleet.relay)");
        }
        let target = self.peer_config.member(&Fingerprint(member)).ok_or("the peer is not a member")?.clone();
        let dial = Signal::Dial(Request { member: self.own.0, ticket });
        if let Some(setup) = self.relay_setups.get(&ticket) {
            // The caller has repeated its request, so the last message about it may have been lost.
            match setup.target_leg {
                Some(_) => self.signalling.notify(&setup.caller, &Signal::Ready(ticket)),
                None => self.signalling.notify(&setup.target, &dial),
            };
            return Ok(());
        }
        let of_caller = self.relay_setups.values().filter(|setup| setup.caller == *caller).count();
        if of_caller >= SETUPS_MAX - self.relay_setups.len() {
            return Err(BUSY);
        }
        let name = target.name.clone();
        // A member that has connected to this relay may be behind a NAT, even if it has an address.
        if !self.signalling.notify(&name, &dial) {
            if target.address.is_empty() {
                return Err(NOT_CONNECTED);
            }
            if !self.queue_auxiliary(target, Goal::RelayLeg(ticket), None) {
                return Err(BUSY);
            }
        }
        // The dial of the target's leg ends first, and reports its reason.
        let deadline = Instant::now() + 2 * AUXILIARY_TIMEOUT;
        self.relay_setups
            .insert(ticket, RelaySetup { caller: caller.clone(), target: name, target_leg: None, deadline });
        Ok(())
    }

    /// The first leg is the target's, because the caller dials only after [`Signal::Ready`].
    pub(super) fn add_relay_leg(&mut self, ticket: Ticket, stream: TcpStream) {
        let Some(mut setup) = self.relay_setups.remove(&ticket) else { return };
        match setup.target_leg {
            None => {
                setup.target_leg = Some(stream);
                self.signalling.notify(&setup.caller, &Signal::Ready(ticket));
                self.relay_setups.insert(ticket, setup);
            }
            Some(target_leg) => {
                let legs = RelayLegs { members: [setup.caller, setup.target], streams: [stream, target_leg] };
                self.parts.sink.relay_ready(legs);
            }
        }
    }

    pub(super) fn handle_relay_leg_failed(&mut self, ticket: Ticket, reason: &str) {
        if let Some(setup) = self.relay_setups.remove(&ticket) {
            self.signalling.refuse(&setup.caller, ticket, dial_error::without_hint(reason));
        }
    }

    pub(super) fn expire_relay_setups(&mut self, now: Instant) {
        self.relay_setups.retain(|_, setup| now < setup.deadline);
    }
}

/// A caller may have only as many as it leaves free.
const SETUPS_MAX: usize = 1024;
const BUSY: &str = "it has too many requests in progress";
