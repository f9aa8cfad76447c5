//! The queue of dial requests that wait for name resolution or a free slot, and the state of one dial across a peer's
//! addresses. Used by [`super::event_loop`]; this module opens no sockets.
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use super::Purpose;
use super::config::PeerEntry;
use super::resolve::{Resolved, Resolver};
use crate::peer::PeerName;

/// A request with lanes that have not been started.
#[derive(Debug)]
pub(super) struct QueuedDial {
    id: u64,
    pub(super) peer: Arc<PeerEntry>,
    pub(super) token: u64,
    pub(super) purpose: Purpose,
    pub(super) lanes: u16,
    resolution: Resolution,
    resolve_by: Instant,
}

#[derive(Debug)]
enum Resolution {
    Needed,
    Running,
    Known(Arc<[SocketAddr]>),
}

/// One lane that is being dialled.
#[derive(Debug)]
pub(super) struct Dial {
    pub(super) peer: Arc<PeerEntry>,
    pub(super) token: u64,
    pub(super) purpose: Purpose,
    /// Addresses not yet tried.
    pub(super) addresses: VecDeque<SocketAddr>,
    /// The error of each address that failed.
    pub(super) failures: Vec<String>,
}

/// A FIFO queue of requests, subject to the per-peer limit.
#[derive(Debug, Default)]
pub(super) struct DialQueue {
    waiting: VecDeque<QueuedDial>,
    next_id: u64,
    /// The address of the latest successful dial to each peer.
    preferred: BTreeMap<PeerName, SocketAddr>,
}

impl DialQueue {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn push(&mut self, peer: PeerEntry, lanes: u16, request: (u64, Purpose), resolve_by: Instant) {
        let (token, purpose) = request;
        let id = self.next_id;
        self.next_id += 1;
        let resolution = match peer.address.parse() {
            Ok(address) => Resolution::Known(Arc::new([address])),
            Err(_) => Resolution::Needed,
        };
        let peer = Arc::new(peer);
        self.waiting.push_back(QueuedDial { id, peer, token, purpose, lanes, resolution, resolve_by });
    }

    /// Starts DNS lookups and collects their results. Returns the requests whose lookup failed.
    pub(super) fn resolve(&mut self, resolver: &mut Resolver) -> Vec<(QueuedDial, io::Error)> {
        let mut failed = Vec::new();
        while let Some(Resolved { request: id, addresses }) = resolver.take() {
            let Some(at) = self.waiting.iter().position(|waiting| waiting.id == id) else { continue };
            match addresses {
                Ok(addresses) => self.waiting[at].resolution = Resolution::Known(addresses),
                Err(error) => failed.extend(self.waiting.remove(at).map(|waiting| (waiting, error))),
            }
        }
        for waiting in &mut self.waiting {
            if !matches!(waiting.resolution, Resolution::Needed) || !resolver.has_capacity() {
                continue;
            }
            match resolver.start(waiting.id, waiting.peer.address.clone()) {
                Ok(()) => waiting.resolution = Resolution::Running,
                // The lookup is retried in the next iteration, until the request times out.
                Err(error) => tracing::warn!(%error, "cannot start a thread for a DNS lookup"),
            }
        }
        failed
    }

    /// Returns the next lane to start, for a peer with fewer than `per_peer_max` dials in progress.
    pub(super) fn next(
        &mut self,
        in_progress: &BTreeMap<PeerName, usize>,
        per_peer_max: usize,
    ) -> Option<Dial> {
        let at = self.waiting.iter().position(|waiting| {
            let busy = in_progress.get(&waiting.peer.name).copied().unwrap_or(0);
            matches!(waiting.resolution, Resolution::Known(_)) && busy < per_peer_max
        })?;
        let waiting = &mut self.waiting[at];
        let Resolution::Known(addresses) = &waiting.resolution else { return None };
        let mut addresses = addresses.to_vec();
        let preferred = self.preferred.get(&waiting.peer.name);
        if let Some(at) = addresses.iter().position(|address| Some(address) == preferred) {
            addresses[..=at].rotate_right(1);
        }
        let dial = Dial {
            peer: Arc::clone(&waiting.peer),
            token: waiting.token,
            purpose: waiting.purpose,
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
    pub(super) fn prefer(&mut self, peer: &PeerName, address: SocketAddr) {
        if self.preferred.get(peer) != Some(&address) {
            self.preferred.insert(peer.clone(), address);
        }
    }

    /// Removes the requests whose lookup timed out.
    pub(super) fn take_overdue(&mut self, now: Instant) -> Vec<QueuedDial> {
        self.take_if(|waiting| !waiting.is_resolved() && waiting.resolve_by <= now)
    }

    /// Removes all requests for a peer that proved unreachable.
    pub(super) fn take_of_peer(&mut self, peer: &PeerName) -> Vec<QueuedDial> {
        self.take_if(|waiting| waiting.peer.name == *peer)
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

    fn take_if(&mut self, matches: impl Fn(&QueuedDial) -> bool) -> Vec<QueuedDial> {
        let all = std::mem::take(&mut self.waiting);
        let (taken, kept): (VecDeque<_>, VecDeque<_>) = all.into_iter().partition(matches);
        self.waiting = kept;
        Vec::from(taken)
    }
}

impl QueuedDial {
    fn is_resolved(&self) -> bool {
        matches!(self.resolution, Resolution::Known(_))
    }
}

impl Dial {
    pub(super) fn note_failure(&mut self, address: SocketAddr, error: &impl Display) {
        self.failures.push(format!("{address}: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Fingerprint;

    #[test]
    fn the_address_that_worked_last_is_tried_first() {
        let addresses = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (name, fingerprint) = (PeerName::from("peer"), Fingerprint([0; 32]));
        let peer = PeerEntry { name, fingerprint, address: "a.name:1".to_owned() };
        let mut queue = DialQueue::default();
        queue.prefer(&peer.name, addresses[1]);
        queue.push(peer, 1, (0, Purpose::Jobs), Instant::now());
        queue.waiting[0].resolution = Resolution::Known(Arc::new(addresses));
        let dial = queue.next(&BTreeMap::new(), 1).expect("a dial");
        assert_eq!(dial.addresses, [addresses[1], addresses[0], addresses[2]]);
    }
}
