//! Chooses the routes that a dial tries, and remembers which ones work. docs/design/routes.md explains them. This module
//! opens no sockets; [`super::indirect`] follows its choice.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use dwcp_abi::ipc::MemberRoles;

use super::config::{PeerConfig, PeerEntry};
use crate::identity::Fingerprint;
use crate::network::peer::PeerName;

/// A way to get a TCP connection to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Route {
    /// This node dials the peer's address.
    Direct,
    /// The peer dials this node on request: the connection reversal of RFC 5128, section 2.3.
    Reversed,
    /// This member joins a connection from this node to one with the peer.
    Relay(PeerName),
}

/// The use of one relay for the lanes to one peer. Each such lane holds a reference. The flags guard no other data, so
/// relaxed ordering is enough.
#[derive(Debug)]
pub struct Detour {
    /// The relay.
    pub relay: PeerName,
    has_failed: AtomicBool,
    is_obsolete: AtomicBool,
}

/// The results of earlier dials.
#[derive(Debug, Default)]
pub(super) struct RouteHistory {
    /// The peers whose last lane without a relay was reversed.
    reversed: BTreeSet<PeerName>,
    relayed: BTreeMap<PeerName, Relayed>,
}

#[derive(Debug)]
struct Relayed {
    /// The last one is that of the latest lane.
    detours: Vec<Arc<Detour>>,
    probe_at: Instant,
}

impl Detour {
    /// Makes the next dial prefer another relay, because a lane through this one was lost.
    pub fn record_failure(&self) {
        self.has_failed.store(true, Relaxed);
    }

    /// Whether the peer can be reached without a relay again. The lane should then be closed.
    #[must_use]
    pub fn is_obsolete(&self) -> bool {
        self.is_obsolete.load(Relaxed)
    }
}

impl RouteHistory {
    /// The routes for a lane, in the order in which they are tried. `own` is this node's fingerprint.
    pub(super) fn routes(&self, config: &PeerConfig, own: &Fingerprint, peer: &PeerEntry) -> VecDeque<Route> {
        let without_relay = self.routes_without_relay(config, own, peer);
        let mut relays: Vec<PeerName> = config.intermediaries(own, peer, |roles| roles.is_relay);
        let relayed = self.relayed.get(&peer.name);
        if let Some(latest) = relayed.and_then(|relayed| relayed.detours.last())
            && let Some(position) = relays.iter().position(|relay| *relay == latest.relay)
        {
            // A relay that drops or alters data still completes handshakes, so only rotation gets past it.
            let is_working = is_held(latest) && !latest.has_failed.load(Relaxed);
            relays.rotate_left(position + usize::from(!is_working));
        }
        let relays = relays.into_iter().map(Route::Relay);
        if relayed.is_some_and(Relayed::has_lanes) {
            // The lanes to a peer share one rate controller, so they should also share one route.
            relays.chain(without_relay).collect()
        } else {
            without_relay.into_iter().chain(relays).collect()
        }
    }

    pub(super) fn routes_without_relay(
        &self,
        config: &PeerConfig,
        own: &Fingerprint,
        peer: &PeerEntry,
    ) -> VecDeque<Route> {
        let mut routes = VecDeque::new();
        if !peer.address.is_empty() {
            routes.push_back(Route::Direct);
        }
        let has_address = config.routing.roles(own).is_some_and(|roles| !roles.dials_out);
        if has_address && config.routing.dials_out(&peer.fingerprint) {
            let position = if self.reversed.contains(&peer.name) { 0 } else { routes.len() };
            routes.insert(position, Route::Reversed);
        }
        routes
    }

    /// Records that a route works. For a relay, it returns the value that the lane must hold.
    pub(super) fn record_success(
        &mut self,
        peer: &PeerName,
        route: &Route,
        now: Instant,
    ) -> Option<Arc<Detour>> {
        match route {
            Route::Relay(relay) => return Some(self.detour(peer, relay, now)),
            Route::Direct => self.reversed.remove(peer),
            Route::Reversed => self.reversed.insert(peer.clone()),
        };
        if let Some(relayed) = self.relayed.remove(peer) {
            tracing::info!(%peer, "the peer is reached without a relay again");
            relayed.detours.iter().for_each(|detour| detour.is_obsolete.store(true, Relaxed));
        }
        None
    }

    fn detour(&mut self, peer: &PeerName, relay: &PeerName, now: Instant) -> Arc<Detour> {
        let new = || Relayed { detours: Vec::new(), probe_at: now + PROBE_INTERVAL };
        let detours = &mut self.relayed.entry(peer.clone()).or_insert_with(new).detours;
        match detours.last().filter(|latest| latest.relay == *relay) {
            Some(latest) if !latest.has_failed.load(Relaxed) => return Arc::clone(latest),
            Some(_) => {}
            None => tracing::info!(%peer, %relay, "the peer is reached through a relay"),
        }
        detours.retain(is_held);
        let detour =
            Arc::new(Detour { relay: relay.clone(), has_failed: false.into(), is_obsolete: false.into() });
        detours.push(Arc::clone(&detour));
        detour
    }

    /// The peers with relayed lanes whose other routes should be tried again now.
    pub(super) fn poll_probes(&mut self, now: Instant) -> Vec<PeerName> {
        let mut due = Vec::new();
        for (peer, relayed) in &mut self.relayed {
            if relayed.has_lanes() && now >= relayed.probe_at {
                relayed.probe_at = now + PROBE_INTERVAL;
                due.push(peer.clone());
            }
        }
        due
    }

    /// The number of peers to which this node has dialled lanes through a relay that are still open.
    pub(super) fn relayed_peers(&self) -> usize {
        self.relayed.values().filter(|relayed| relayed.has_lanes()).count()
    }

    pub(super) fn forget_removed_peers(&mut self, config: &PeerConfig) {
        self.reversed.retain(|peer| config.by_name(peer).is_some());
        self.relayed.retain(|peer, _| config.by_name(peer).is_some());
    }
}

impl Relayed {
    fn has_lanes(&self) -> bool {
        self.detours.iter().any(is_held)
    }
}

fn is_held(detour: &Arc<Detour>) -> bool {
    Arc::strong_count(detour) > 1
}

impl PeerConfig {
    /// The third members with a role that can help this node to reach `peer`. Only members get such help.
    pub(super) fn intermediaries(
        &self,
        own: &Fingerprint,
        peer: &PeerEntry,
        has_role: impl Fn(&MemberRoles) -> bool,
    ) -> Vec<PeerName> {
        if self.routing.roles(&peer.fingerprint).is_none() {
            return Vec::new();
        }
        let members = self.routing.members.iter().filter(|roles| has_role(roles));
        let third = members.filter(|roles| ![own.0, peer.fingerprint.0].contains(&roles.fingerprint));
        let entries = third.filter_map(|roles| self.by_fingerprint(&Fingerprint(roles.fingerprint)));
        entries.map(|entry| entry.name.clone()).collect()
    }
}

impl Route {
    /// The time after which the next route is tried.
    pub(super) const fn timeout(&self) -> Duration {
        match self {
            // It covers one retransmission of the SYN (RFC 6298, section 2.1).
            Self::Direct => Duration::from_secs(2),
            // These take up to six and twelve RTTs. The sum of the first two leaves a swarm link time for a relay.
            Self::Reversed => Duration::from_secs(3),
            Self::Relay(_) => Duration::from_secs(4),
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Direct => f.write_str("at its address"),
            Self::Reversed => f.write_str("by asking it to dial this node"),
            Self::Relay(relay) => write!(f, "through the relay `{relay}`"),
        }
    }
}

/// How often a node with relayed lanes checks whether it still needs the relay.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
