//! Copies the bytes of the connections that this node relays for other members, within `fleet.relay`. The ends run their
//! own TLS session, so these bytes are ciphertext. Used by [`super::event_loop`].
//!
//! The relay has no buffers of its own. It peeks at one socket, writes to the other, and consumes only what was written.
//! The rest stays in the receive buffer, so TCP's flow control slows the sender down.
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use dwcp_sys::socket::{Keepalive, set_keepalive, set_unsent_low_water};
use nix::sys::socket::{MsgFlags, recv};

use super::poller::{Poller, Source};
use crate::connector::RelayLegs;
use crate::network::peer::PeerName;
use crate::pacing::token_bucket::TokenBucket;
use crate::runtime_config::RuntimeConfig;

/// All relayed connections.
pub(super) struct Relay {
    connections: BTreeMap<u64, Connection>,
    /// The connections that may be able to copy, in round-robin order.
    active: VecDeque<u64>,
    bucket: TokenBucket,
    refilled_at: Instant,
    /// The total since the start.
    pub(super) copied_bytes: u64,
}

struct Connection {
    legs: RelayLegs,
    /// The poller's numbers of the legs.
    numbers: [u64; 2],
    /// Whether the end of each leg's input was passed on.
    has_ended: [bool; 2],
    is_active: bool,
}

impl Relay {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            connections: BTreeMap::new(),
            active: VecDeque::new(),
            bucket: TokenBucket::default(),
            refilled_at: now,
            copied_bytes: 0,
        }
    }

    pub(super) fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Applies the rate, and closes the connections that are no longer allowed.
    pub(super) fn configure(&mut self, config: &RuntimeConfig, poller: &mut Poller) {
        self.bucket.bytes_per_s = Some(config.routing.relay_bytes_per_s);
        self.close_if(|legs| !is_allowed(legs, config), poller);
    }

    /// Closes a member's connections, so that their other ends need not wait for a timeout.
    pub(super) fn close_member(&mut self, member: &PeerName, poller: &mut Poller) {
        self.close_if(|legs| legs.members.contains(member), poller);
    }

    fn close_if(&mut self, matches: impl Fn(&RelayLegs) -> bool, poller: &mut Poller) {
        let closing = self.connections.iter().filter(|(_, connection)| matches(&connection.legs));
        for id in closing.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(id, poller);
        }
    }

    pub(super) fn add(&mut self, legs: RelayLegs, config: &RuntimeConfig, poller: &mut Poller) {
        // The connector may have used an older configuration.
        if !is_allowed(&legs, config) {
            return;
        }
        let [caller, target] = &legs.members;
        let of_caller = self.connections.values().filter(|other| other.legs.members[0] == *caller).count();
        // As with lanes, a member may have only as many as it leaves free.
        if of_caller >= CONNECTIONS_MAX - self.connections.len() {
            return tracing::warn!(%caller, %target, limit = CONNECTIONS_MAX, "too many relayed connections");
        }
        let id = poller.number();
        let register = |stream: &TcpStream| {
            set_keepalive(stream, KEEPALIVE)?;
            set_unsent_low_water(stream, UNSENT_BYTES)?;
            poller.add(stream, Source::Relayed(id))
        };
        match legs.streams.each_ref().map(register) {
            [Ok(first), Ok(second)] => {
                let numbers = [first, second];
                self.connections
                    .insert(id, Connection { legs, numbers, has_ended: [false; 2], is_active: false });
            }
            results => {
                for result in results {
                    match result {
                        Ok(number) => poller.remove(number),
                        Err(error) => tracing::warn!(%caller, %target, %error, "cannot relay a connection"),
                    }
                }
            }
        }
    }

    /// Handles any event of either leg.
    pub(super) fn handle_ready(&mut self, id: u64) {
        if let Some(connection) = self.connections.get_mut(&id)
            && !std::mem::replace(&mut connection.is_active, true)
        {
            self.active.push_back(id);
        }
    }

    /// How long the event loop may sleep; `None` means until a socket is ready.
    pub(super) fn timeout_ms(&self) -> Option<u16> {
        self.active.front().map(|_| if self.bucket.balance() > 0.0 { 0 } else { THROTTLED_MS })
    }

    /// Gives a bounded number of connections one turn each.
    pub(super) fn work(&mut self, scratch: &mut [u8], poller: &mut Poller, now: Instant) {
        let rate = self.bucket.bytes_per_s.unwrap_or(0);
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.refilled_at, now));
        self.bucket.refill(elapsed, BURST);
        // A turn takes about a millisecond of the rate, so that acknowledgements do not wait long behind bulk data.
        let quantum = ((rate / 1000) as usize).clamp(QUANTUM_BYTES_MIN, scratch.len());
        for _ in 0..TURNS_PER_ITERATION {
            if self.bucket.balance() <= 0.0 {
                return;
            }
            let Some(id) = self.active.pop_front() else { return };
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            match connection.copy(&mut scratch[..quantum]) {
                Ok(0) if connection.has_ended == [true; 2] => self.close(id, poller),
                // Both directions would block, so the edge-triggered poller reports the next change.
                Ok(0) => connection.is_active = false,
                Ok(bytes) => {
                    self.bucket.charge(bytes);
                    self.copied_bytes += bytes as u64;
                    self.active.push_back(id);
                }
                Err(error) => {
                    let [caller, target] = &connection.legs.members;
                    tracing::debug!(%caller, %target, %error, "a relayed connection has failed");
                    self.close(id, poller);
                }
            }
        }
    }

    fn close(&mut self, id: u64, poller: &mut Poller) {
        if let Some(connection) = self.connections.remove(&id) {
            connection.numbers.into_iter().for_each(|number| poller.remove(number));
        }
    }
}

impl Connection {
    /// Copies at most one buffer in each direction, and returns the number of bytes.
    fn copy(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let [first, second] = &self.legs.streams;
        let mut total = 0;
        for (has_ended, (from, to)) in self.has_ended.iter_mut().zip([(first, second), (second, first)]) {
            // Nothing reads this leg any more, so its failure would otherwise go unnoticed while the other is idle.
            if *has_ended {
                from.take_error()?.map_or(Ok(()), Err)?;
                continue;
            }
            match copy_once(from, to, buffer) {
                Ok(0) => {
                    *has_ended = true;
                    to.shutdown(Shutdown::Write)?;
                }
                Ok(bytes) => total += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(total)
    }
}

/// Returns the number of bytes that were copied; 0 at the end of the input.
fn copy_once(from: &TcpStream, mut to: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    let available = from.peek(buffer)?;
    if available == 0 {
        return Ok(0);
    }
    let written = to.write(&buffer[..available])?;
    // MSG_TRUNC discards the bytes without copying them (tcp(7)).
    if recv(from.as_raw_fd(), &mut buffer[..written], MsgFlags::MSG_TRUNC)? != written {
        return Err(io::Error::other("the socket has lost data"));
    }
    Ok(written)
}

fn is_allowed(legs: &RelayLegs, config: &RuntimeConfig) -> bool {
    let is_member = |name: &PeerName| {
        config.peer(name).is_some_and(|peer| config.routing.roles(&peer.fingerprint).is_some())
    };
    config.routing.relay_bytes_per_s > 0 && legs.members.iter().all(is_member)
}

const CONNECTIONS_MAX: usize = 2048;
const TURNS_PER_ITERATION: usize = 16;
const QUANTUM_BYTES_MIN: usize = 2048;
/// The depth of the token bucket. It bridges the time for which the thread sleeps or waits for a CPU.
const BURST: Duration = Duration::from_millis(50);
const THROTTLED_MS: u16 = 2;
/// The limit on a leg's unsent bytes, as for a lane.
const UNSENT_BYTES: u32 = 128 * 1024;
/// Each end sends its TCP keepalives only as far as the relay, so the relay must notice a dead end itself.
const KEEPALIVE: Keepalive =
    Keepalive { idle: Duration::from_secs(10), interval: Duration::from_secs(5), probes: 3 };
