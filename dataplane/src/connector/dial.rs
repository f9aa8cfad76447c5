//! The queue of dial requests that wait for name resolution or a free slot, and the state of one dial across a peer's
//! addresses. Used by [`super::event_loop`]; this module opens no sockets.
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::PathFault;
use dwcp_abi::wire::signalling::Ticket;
use dwcp_engine::PathId;
use dwcp_engine::paths::{Route, Uplink};
use dwcp_uplinks::{RouteError, Uplinks, usable_remotes};

use super::config::PeerEntry;
use super::resolve::{Resolved, Resolver};
use super::routes::describe_route;
use super::{DialFailure, DialPath, DialRequest, Purpose};
use crate::network::peer::PeerName;

/// A request with lanes that have not been started.
#[derive(Debug)]
pub(super) struct QueuedDial {
    id: u64,
    pub(super) peer: Arc<PeerEntry>,
    pub(super) token: u64,
    pub(super) purpose: Purpose,
    pub(super) goal: Goal,
    pub(super) lanes: u16,
    pub(super) path: Option<DialPath>,
    resolution: Resolution,
    queued_at: Instant,
    resolve_by: Instant,
}

#[derive(Debug)]
enum Resolution {
    Needed,
    Running,
    Known(Arc<[SocketAddr]>),
}

/// What a connection is dialled for. All goals except a lane are *auxiliary*.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// A lane that the sink has requested.
    Lane,
    Signalling,
    /// A member has asked for this connection, and will act as its dialler.
    Answer(Ticket),
    /// This node relays for a caller, and dials the target.
    RelayLeg(Ticket),
}

/// One connection that is being dialled.
#[derive(Debug)]
pub(super) struct Dial {
    pub(super) peer: Arc<PeerEntry>,
    pub(super) token: u64,
    pub(super) purpose: Purpose,
    pub(super) goal: Goal,
    pub(super) path: Option<DialPath>,
    /// The ticket to send as soon as the socket is connected.
    pub(super) bind: Option<Ticket>,
    /// The uplink that leads to the relay of a relayed lane.
    pub(super) relay_uplink: Option<Uplink>,
    /// The addresses that have not been tried.
    pub(super) addresses: VecDeque<SocketAddr>,
    /// The error of each address and route that failed.
    pub(super) failures: Vec<String>,
}

/// A FIFO queue of requests, subject to the per-path limit.
#[derive(Debug, Default)]
pub(super) struct DialQueue {
    waiting: VecDeque<QueuedDial>,
    next_id: u64,
    /// The address of the latest successful dial to each host name.
    preferred: BTreeMap<String, SocketAddr>,
    /// The name of each lookup in progress, by the ID of its request.
    lookups: BTreeMap<u64, String>,
    /// The latest result for each name. It stands in for a lookup that fails or is slow, because the name server may be
    /// behind an uplink that has failed.
    resolved: BTreeMap<String, Arc<[SocketAddr]>>,
}

impl DialQueue {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn push(&mut self, mut peer: PeerEntry, request: DialRequest, resolve_by: Instant) {
        let DialRequest { token, purpose, lanes, path, .. } = request;
        if let Some(path) = &path {
            peer.address =
                if let Route::Direct { address, .. } = &path.route { address.clone() } else { String::new() };
        }
        let dial = self.new_request(peer, resolve_by);
        let goal = if purpose == Purpose::Signalling { Goal::Signalling } else { Goal::Lane };
        self.waiting.push_back(QueuedDial { token, purpose, goal, lanes, path, ..dial });
    }

    pub(super) fn push_auxiliary(
        &mut self,
        mut peer: PeerEntry,
        goal: Goal,
        path: Option<DialPath>,
        resolve_by: Instant,
    ) {
        if let Some(DialPath { route: Route::Direct { address, .. }, .. }) = &path {
            peer.address.clone_from(address);
        }
        let dial = self.new_request(peer, resolve_by);
        self.waiting.push_back(QueuedDial { goal, purpose: Purpose::Signalling, path, ..dial });
    }

    /// A request for one lane of jobs.
    fn new_request(&mut self, peer: PeerEntry, resolve_by: Instant) -> QueuedDial {
        let id = self.next_id;
        self.next_id += 1;
        let resolution = match peer.address.parse() {
            Ok(address) => Resolution::Known(Arc::new([address])),
            Err(_) if peer.address.is_empty() => Resolution::Known(Arc::new([])),
            Err(_) => Resolution::Needed,
        };
        let peer = Arc::new(peer);
        QueuedDial {
            id,
            peer,
            token: 0,
            purpose: Purpose::Jobs,
            goal: Goal::Lane,
            lanes: 1,
            path: None,
            resolution,
            queued_at: Instant::now(),
            resolve_by,
        }
    }

    /// The number of auxiliary dials that are queued for a peer.
    pub(super) fn auxiliary_of(&self, peer: &PeerName) -> usize {
        self.waiting.iter().filter(|waiting| waiting.goal != Goal::Lane && waiting.peer.name == *peer).count()
    }

    /// Starts DNS lookups and passes their results to `on_resolved`. Returns the requests whose lookup failed.
    pub(super) fn resolve(
        &mut self,
        resolver: &mut Resolver,
        mut on_resolved: impl FnMut(&PeerEntry, &[SocketAddr]),
    ) -> Vec<(QueuedDial, io::Error)> {
        let mut failed = Vec::new();
        while let Some(Resolved { request: id, addresses }) = resolver.take() {
            let addresses = self.remember(id, addresses);
            let Some(at) = self.waiting.iter().position(|waiting| waiting.id == id) else { continue };
            match addresses {
                Ok(addresses) => {
                    on_resolved(&self.waiting[at].peer, &addresses);
                    self.waiting[at].resolution = Resolution::Known(addresses);
                }
                Err(error) => failed.extend(self.waiting.remove(at).map(|waiting| (waiting, error))),
            }
        }
        for waiting in &mut self.waiting {
            if !matches!(waiting.resolution, Resolution::Needed) || !resolver.has_capacity() {
                continue;
            }
            match resolver.start(waiting.id, waiting.peer.address.clone()) {
                Ok(()) => {
                    waiting.resolution = Resolution::Running;
                    self.lookups.insert(waiting.id, waiting.peer.address.clone());
                }
                // The lookup is retried in the next iteration, until the request times out.
                Err(error) => tracing::warn!(%error, "cannot start a thread for a DNS lookup"),
            }
        }
        self.skip_slow_lookups(Instant::now());
        failed
    }

    /// Stores the result of a lookup, or replaces its error with the previous result.
    fn remember(&mut self, id: u64, result: io::Result<Arc<[SocketAddr]>>) -> io::Result<Arc<[SocketAddr]>> {
        let Some(name) = self.lookups.remove(&id) else { return result };
        match result {
            Ok(addresses) => {
                self.resolved.insert(name, Arc::clone(&addresses));
                Ok(addresses)
            }
            Err(error) => self.resolved.get(&name).cloned().ok_or(error),
        }
    }

    fn skip_slow_lookups(&mut self, now: Instant) {
        let is_slow =
            |waiting: &&mut QueuedDial| !waiting.is_resolved() && now >= waiting.queued_at + SLOW_LOOKUP;
        for waiting in self.waiting.iter_mut().filter(is_slow) {
            if let Some(previous) = self.resolved.get(&waiting.peer.address) {
                waiting.resolution = Resolution::Known(Arc::clone(previous));
            }
        }
    }

    /// Returns the next dial that has its addresses and a free slot.
    pub(super) fn next(&mut self, has_slot: impl Fn(&QueuedDial) -> bool) -> Option<Dial> {
        let at = self.waiting.iter().position(|waiting| waiting.is_resolved() && has_slot(waiting))?;
        let waiting = &mut self.waiting[at];
        let Resolution::Known(addresses) = &waiting.resolution else { return None };
        let mut addresses = addresses.to_vec();
        let preferred = self.preferred.get(&waiting.peer.address);
        if let Some(at) = addresses.iter().position(|address| Some(address) == preferred) {
            addresses[..=at].rotate_right(1);
        }
        let dial = Dial {
            token: waiting.token,
            purpose: waiting.purpose,
            goal: waiting.goal,
            peer: Arc::clone(&waiting.peer),
            path: waiting.path.clone(),
            bind: if let Goal::Answer(ticket) = waiting.goal { Some(ticket) } else { None },
            relay_uplink: None,
            addresses: addresses.into(),
            failures: Vec::new(),
        };
        waiting.lanes -= 1;
        if waiting.lanes == 0 {
            self.waiting.remove(at);
        }
        Some(dial)
    }

    /// Records the address of a successful dial, so that the next dial tries it first.
    pub(super) fn prefer(&mut self, name: &str, address: SocketAddr) {
        if self.preferred.get(name) != Some(&address) {
            self.preferred.insert(name.to_owned(), address);
        }
    }

    /// Removes the requests whose lookup timed out.
    pub(super) fn take_overdue(&mut self, now: Instant) -> Vec<QueuedDial> {
        self.take_if(|waiting| !waiting.is_resolved() && waiting.resolve_by <= now)
    }

    /// Removes the requests that would fail as this dial has.
    pub(super) fn take_similar(&mut self, dial: &Dial) -> Vec<QueuedDial> {
        let goal = std::mem::discriminant(&dial.goal);
        self.take_if(|waiting| {
            waiting.peer.name == dial.peer.name
                && waiting.path_id() == dial.path_id()
                && std::mem::discriminant(&waiting.goal) == goal
        })
    }

    /// Removes all requests.
    pub(super) fn take_all(&mut self) -> Vec<QueuedDial> {
        self.take_if(|_| true)
    }

    /// The earliest lookup deadline, for [`Self::take_overdue`].
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let unresolved = self.waiting.iter().filter(|waiting| !waiting.is_resolved());
        unresolved.map(|waiting| waiting.resolve_by).min()
    }

    pub(super) fn take_if(&mut self, matches: impl Fn(&QueuedDial) -> bool) -> Vec<QueuedDial> {
        let all = std::mem::take(&mut self.waiting);
        let (taken, kept): (VecDeque<_>, VecDeque<_>) = all.into_iter().partition(matches);
        self.waiting = kept;
        Vec::from(taken)
    }
}

impl QueuedDial {
    pub(super) fn path_id(&self) -> Option<PathId> {
        self.path.as_ref().map(|path| path.id)
    }

    fn is_resolved(&self) -> bool {
        matches!(self.resolution, Resolution::Known(_))
    }
}

impl Dial {
    pub(super) fn path_id(&self) -> Option<PathId> {
        self.path.as_ref().map(|path| path.id)
    }

    /// The route, if it involves other members.
    pub(super) fn indirect_route(&self) -> Option<&Route> {
        self.path
            .as_ref()
            .map(|path| &path.route)
            .filter(|route| matches!(route, Route::Reversed | Route::Relay(_)))
    }

    pub(super) fn is_relayed(&self) -> bool {
        matches!(self.indirect_route(), Some(Route::Relay(_)))
    }

    pub(super) fn uplink(&self) -> Option<&Uplink> {
        if let Route::Direct { uplink, .. } = &self.path.as_ref()?.route {
            uplink.as_ref()
        } else {
            self.relay_uplink.as_ref()
        }
    }

    /// Drops the addresses whose packets would not leave through the uplink of the dial's path. Fails if none is left.
    pub(super) fn keep_usable_addresses(&mut self, uplinks: &[Uplink]) -> Result<(), RouteError> {
        if self.path.is_some() && self.indirect_route().is_none() && !uplinks.is_empty() {
            let remotes = self.addresses.iter().copied();
            self.addresses = usable_remotes(&Uplinks::read(uplinks), self.uplink(), remotes)?.into();
        }
        Ok(())
    }

    pub(super) fn note_failure(&mut self, address: SocketAddr, error: &impl Display) {
        let place = self.indirect_route().map_or_else(|| address.to_string(), describe_route);
        self.failures.push(format!("{place}: {error}"));
    }

    pub(super) fn note_route_failure(&mut self, reason: &str) {
        let failure = format!("{}: {reason}", self.indirect_route().map(describe_route).unwrap_or_default());
        if !self.failures.contains(&failure) {
            self.failures.push(failure);
        }
    }
}

impl DialFailure {
    pub(super) fn of_route(error: &RouteError) -> Self {
        if error.fault() == PathFault::NoUplink { Self::NoUplink } else { Self::NoRoute }
    }
}

/// The connector wakes up at least once a second, so a dial waits for at most a second longer.
const SLOW_LOOKUP: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Fingerprint;

    #[test]
    fn the_previous_addresses_stand_in_for_a_lookup_that_fails_or_is_slow() {
        let addresses = [SocketAddr::from(([127, 0, 0, 1], 1))];
        let (name, fingerprint) = (PeerName::from("peer"), Fingerprint([0; 32]));
        let peer = PeerEntry { name, fingerprint, address: "a.name:1".to_owned() };
        let mut queue = DialQueue::default();
        queue.lookups.extend([7, 8, 9].map(|id| (id, peer.address.clone())));
        let failure = || Err(io::ErrorKind::TimedOut.into());
        assert!(queue.remember(7, failure()).is_err());
        queue.remember(8, Ok(Arc::new(addresses))).unwrap();
        assert_eq!(*queue.remember(9, failure()).unwrap(), addresses);

        queue.push_auxiliary(peer, Goal::Signalling, None, Instant::now());
        assert!(queue.next(|_| true).is_none());
        queue.skip_slow_lookups(Instant::now() + SLOW_LOOKUP);
        assert_eq!(queue.next(|_| true).expect("a dial").addresses, addresses);
    }

    #[test]
    fn the_address_that_worked_last_is_tried_first() {
        let addresses = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (name, fingerprint) = (PeerName::from("peer"), Fingerprint([0; 32]));
        let peer = PeerEntry { name, fingerprint, address: "a.name:1".to_owned() };
        let mut queue = DialQueue::default();
        queue.prefer(&peer.address, addresses[1]);
        queue.push_auxiliary(peer, Goal::Signalling, None, Instant::now());
        queue.waiting[0].resolution = Resolution::Known(Arc::new(addresses));
        let dial = queue.next(|_| true).expect("a dial");
        assert_eq!(dial.addresses, [addresses[1], addresses[0], addresses[2]]);
    }
}
