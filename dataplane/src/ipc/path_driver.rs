//! Drives the path table on the connector's thread. It turns the table's outputs into dials, enters their results, and
//! passes each new lane to the thread that runs it.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::PathFault;
use dwcp_engine::paths::{Arrival, Change, FailedDials, PathOutput, PeerPlan, Route, Ticket, Uplink, Usage};
use dwcp_engine::{PathId, PeerId};
use dwcp_uplinks::{Destination, DirectRoutes, Endpoints, Uplinks};
use nix::sys::eventfd::EventFd;

use super::config_builder::for_connector;
use super::route_watch::{LaneRoute, RouteWatch};
use crate::connector::{
    DialCommand, DialFailed, DialFailure, DialPath, DialRequest, Direction, LaneReady, LaneSink, PeerEntry,
    Purpose, RelayLegs, describe_route, no_address, no_peer, no_route, on_all_paths,
};
use crate::network::paths::SharedPaths;
use crate::network::peer::PeerName;
use crate::network::tcp_control::lane_counters;
use crate::runtime_config::{Peer, RuntimeConfig};
use crate::shared::{Inbox, RoundRobin, SharedState, TunnelMessage, Tunnels};
use crate::swarm::Swarms;

pub(super) struct PathDriver {
    node: Arc<SharedState>,
    round_robin: RoundRobin,
    tunnels: Tunnels,
    swarms: Swarms,
    /// Signalled when a new peer address is seen.
    new_address: Arc<EventFd>,
    routes: RouteWatch,
}

/// The paths that a configuration provides on this host.
pub(super) fn plans(node: &SharedState, config: &RuntimeConfig) -> BTreeMap<PeerId, PeerPlan> {
    let addresses: BTreeSet<_> = config.peers.iter().flat_map(Peer::addresses).collect();
    node.paths.retain_names(|name| addresses.contains(name));
    plans_of(node, config, |_| true)
}

fn plans_of(
    node: &SharedState,
    config: &RuntimeConfig,
    is_wanted: impl Fn(&PeerName) -> bool,
) -> BTreeMap<PeerId, PeerPlan> {
    let dialling = for_connector(config);
    let uplinks = Uplinks::read(&dialling.uplinks);
    let peers = config.peers.iter().zip(&dialling.peers).filter(|(peer, _)| is_wanted(&peer.name));
    let plans = peers.map(|(peer, entry)| {
        let direct = direct_routes(node, peer, &uplinks);
        let plan = PeerPlan {
            identity: Some(peer.fingerprint.0),
            routes: dialling.routes(&node.own, entry, direct.routes),
            faults: direct.faults,
            uplinks: dialling.uplinks.clone(),
            stays_connected: peer.stay_connected,
            lanes_max: config.transport.max_streams,
        };
        (node.peer_id(&peer.name), plan)
    });
    plans.collect()
}

fn direct_routes(node: &SharedState, peer: &Peer, uplinks: &Uplinks<'_>) -> DirectRoutes {
    let id = node.peer_id(&peer.name);
    let destinations = peer.addresses().filter(|address| !address.is_empty()).map(|address| {
        let route = Route::Direct { address: address.to_owned(), uplink: None };
        let has_used_table = node.paths.with(|table, _| table.has_worked(id, &route, uplinks.configured));
        Destination { address, remotes: node.paths.remotes(address), has_used_table }
    });
    DirectRoutes::new(uplinks, &destinations.collect::<Vec<_>>())
}

impl PathDriver {
    pub(super) fn new(
        node: Arc<SharedState>,
        tunnels: Tunnels,
        swarms: Swarms,
        new_address: Arc<EventFd>,
    ) -> Self {
        Self {
            node,
            round_robin: RoundRobin::default(),
            tunnels,
            swarms,
            new_address,
            routes: RouteWatch::new(),
        }
    }

    /// Derives the paths again if a route may have changed, and gives up the lanes that have moved to another uplink.
    fn follow_routes(&mut self) {
        let config = self.node.config();
        if config.uplinks.is_empty() || !self.routes.is_due(config.generation) {
            return;
        }
        let started = Instant::now();
        let uplinks = Uplinks::read(&config.uplinks);
        if !uplinks.is_unknown() {
            // The faults come first, so that the lanes are not replaced on a path that cannot work.
            self.replan(&config, |_| true);
            for ticket in self.routes.take_rerouted(&uplinks) {
                let peer = self.node.peer_name(ticket.path.peer);
                tracing::debug!(%peer, "a lane has moved to another uplink");
                self.node.paths.with(|table, now| table.handle_rerouted(now, ticket));
            }
        }
        self.routes.record_check(config.generation, started);
    }

    /// Returns whether the paths to one of the peers have changed.
    fn replan(&self, config: &RuntimeConfig, is_wanted: impl Fn(&PeerName) -> bool) -> bool {
        let plans = plans_of(&self.node, config, is_wanted);
        self.node.paths.with(|table, now| {
            let mut has_changed = false;
            // A newer configuration has brought its own plans.
            if self.node.config_generation() == config.generation {
                plans.into_iter().for_each(|(id, plan)| has_changed |= table.replan(now, id, plan));
            }
            has_changed
        })
    }

    fn perform(&mut self, output: PathOutput) -> Option<DialCommand> {
        match output {
            PathOutput::Dial { path, route, label, usage, lanes } => {
                let (purpose, token) = on_wire(usage);
                let peer = self.node.peer_name(path.peer);
                let path = Some(DialPath { id: path, route, label });
                return Some(DialCommand::Start(DialRequest { peer, lanes, token, purpose, path }));
            }
            PathOutput::CancelDials { path } => return Some(DialCommand::Cancel(path)),
            PathOutput::Forget { path } => {
                self.node.pacing().forget(path);
                self.round_robin.forget(path);
                self.tunnels.post(TunnelMessage::PathsChanged);
                (0..self.node.worker_count()).for_each(|worker| self.node.post(worker, Inbox::PathsChanged));
            }
            PathOutput::NoLane { peer: id, usage, texts, is_repeated } => {
                let peer = self.node.peer_name(id);
                let reason = self.reason(&peer, &texts);
                // Dials are retried indefinitely, so warn only once until the peer is back.
                if is_repeated || !matches!(usage, Usage::Jobs | Usage::Tunnels) {
                    tracing::debug!(%peer, ?usage, reason, "dial failed again");
                } else {
                    tracing::warn!(%peer, reason, "dial failed");
                }
                match usage {
                    Usage::Jobs => self.fail_jobs(&peer, &reason.into()),
                    Usage::Tunnels => self.tunnels.post(TunnelMessage::NoLane { peer, reason }),
                    Usage::Link(link) => self.fail_link(id, link, reason),
                    // Bulk connections continue on the lanes that exist.
                    Usage::Stripes | Usage::Signalling | Usage::Probe => {}
                }
            }
            PathOutput::Changed { path, route, change } => {
                log(&self.node.peer_name(path.peer), &route, &change)
            }
        }
        None
    }

    fn reason(&self, name: &PeerName, texts: &[String]) -> String {
        let config = self.node.config();
        match config.peer(name) {
            None => no_peer(name),
            Some(_) if !texts.is_empty() => on_all_paths(name, texts),
            Some(peer) if config.can_dial(peer) => no_route(name),
            Some(_) => no_address(name),
        }
    }

    fn fail_jobs(&self, peer: &PeerName, text: &Arc<str>) {
        for worker in 0..self.node.worker_count() {
            self.node.post(worker, Inbox::DialFailed { peer: peer.clone(), text: Arc::clone(text) });
        }
    }

    fn fail_link(&self, peer: PeerId, link: u64, reason: String) {
        // The swarm thread only dials again. Control must learn the reason, because gossip does not show a faulty relay.
        let paths = self.node.paths.with(|table, now| table.summaries(now, peer));
        if paths.iter().any(|path| matches!(path.route, Route::Relay(_))) {
            self.report_unanswered(peer, &reason);
        }
        self.swarms.dial_failed(link, reason);
    }

    fn report_unanswered(&self, id: PeerId, text: &str) {
        let peer = self.node.peer_name(id);
        let lanes = self.node.paths.with(|table, _| table.lanes(id, Usage::Jobs));
        tracing::debug!(%peer, lanes, text, "a dial is not answered yet");
        if lanes == 0 {
            self.node.post(0, Inbox::Unanswered { peer, text: text.to_owned() });
        }
    }

    /// Asks the kernel which uplink a lane uses. Returns `None` for an attached lane.
    fn route_of(&self, lane: &LaneReady) -> Option<LaneRoute> {
        let (is_incoming, intended) = match lane.path.as_ref().map(|path| &path.route) {
            Some(Route::Direct { uplink, .. }) => (false, uplink.clone()),
            Some(Route::Relay(_)) => (false, None),
            Some(Route::Reversed | Route::Inbound | Route::Attached) | None => (true, None),
        };
        let route = LaneRoute { endpoints: lane.endpoints.clone()?, is_incoming, uplink: intended };
        let uplink = route.current_uplink(&Uplinks::read(&self.node.config().uplinks)).cloned();
        Some(LaneRoute { uplink, ..route })
    }

    /// Enters a lane in the table. Returns `None` if it has no path there.
    fn admit(&self, lane: &LaneReady, uplink: Option<Uplink>) -> Option<Ticket> {
        let paths = &self.node.paths;
        let peer = self.node.peer_id(&lane.peer);
        let usage = usage_of(lane.purpose, lane.token);
        let remote = lane.remote.ip().to_canonical();
        if lane.is_attached {
            return Some(paths.with(|table, now| table.handle_attached(now, peer)));
        }
        // The connection of a relayed lane leads to the relay, so its path is not one to the peer.
        let path = lane.path.as_ref().filter(|path| path.id.peer == peer);
        let (Some(path), Direction::Dialled) = (path, lane.direction) else {
            let arrival = Arrival {
                label: lane.label,
                instance: lane.instance,
                remote,
                uplink,
                follows_routing_table: lane.endpoints.as_ref().is_some_and(Endpoints::follows_routing_table),
            };
            return paths.with(|table, now| {
                let answered =
                    path.and_then(|path| table.handle_answered(now, path.id, usage, remote, lane.label));
                answered.or_else(|| table.handle_accepted(now, peer, usage, &arrival))
            });
        };
        // The route has changed during the handshake, or depends on the port.
        if matches!(&path.route, Route::Direct { uplink: intended, .. } if *intended != uplink) {
            let text = format!(
                "a connection {} has left through another interface. Check `ip rule` and `ip route get {remote}`",
                describe_route(&path.route)
            );
            let failed = FailedDials { path: path.id, usage, lanes: 1, fault: PathFault::NoRoute, text };
            paths.with(|table, now| table.handle_failed(now, failed));
            return None;
        }
        paths.with(|table, now| {
            let ticket = table.handle_dialled(now, path.id, usage, remote, lane.label)?;
            table.set_uplink(ticket, uplink);
            Some(ticket)
        })
    }
}

impl LaneSink for PathDriver {
    fn take_dial_commands(&mut self) -> Vec<DialCommand> {
        self.follow_routes();
        let outputs: Vec<_> =
            self.node.paths.with(|table, _| std::iter::from_fn(|| table.poll_output()).collect());
        outputs.into_iter().filter_map(|output| self.perform(output)).collect()
    }

    fn paths_to(&self, peer: &PeerName) -> Option<(Arc<SharedPaths>, PeerId)> {
        Some((Arc::clone(&self.node.paths), self.node.peer_id(peer)))
    }

    fn dialling(&mut self, remote: SocketAddr) {
        if self.node.add_peer_address(remote.ip()) {
            // This fails only if the counter is full, and then the reader wakes up anyway.
            let _ = self.new_address.write(1);
        }
    }

    fn lane_ready(&mut self, lane: LaneReady) {
        self.dialling(lane.remote);
        let route = self.route_of(&lane);
        let uplink = route.as_ref().and_then(|route| route.uplink.clone());
        let Some(ticket) = self.admit(&lane, uplink) else {
            return tracing::debug!(peer = %lane.peer, "closed a lane that has no path");
        };
        let lease = self.node.paths.lease(ticket, lane_counters(&lane.fd).unwrap_or_default());
        if let Some(route) = route {
            self.routes.add(route, ticket, Arc::downgrade(&lease.lifetime));
        }
        match ticket.usage {
            Usage::Jobs | Usage::Link(_) => {
                let worker = self.round_robin.take(ticket.path, self.node.worker_count());
                self.node.post(worker, Inbox::Lane(Box::new(lane), lease));
            }
            Usage::Tunnels | Usage::Stripes => self.tunnels.post(TunnelMessage::Lane(Box::new(lane), lease)),
            Usage::Signalling | Usage::Probe => {}
        }
    }

    fn dial_failed(&mut self, failed: DialFailed) {
        let DialFailed { path: Some(path), purpose, token, lanes, failure, reason: text, .. } = failed else {
            return;
        };
        let fault = match failure {
            DialFailure::WrongIdentity => PathFault::WrongNode,
            DialFailure::NoUplink => PathFault::NoUplink,
            DialFailure::NoRoute => PathFault::NoRoute,
            DialFailure::NoPeer
            | DialFailure::Unresolved
            | DialFailure::Unreachable
            | DialFailure::TimedOut
            | DialFailure::NotAccepted
            | DialFailure::Version
            | DialFailure::Cloned
            | DialFailure::Broken
            | DialFailure::Busy => PathFault::Unreachable,
        };
        let failed = FailedDials { path, usage: usage_of(purpose, token), lanes, fault, text };
        self.node.paths.with(|table, now| table.handle_failed(now, failed));
    }

    fn dial_progressed(&mut self, path: PathId, rtt: Duration) {
        self.node.paths.with(|table, now| table.handle_dial_progress(now, path, rtt.as_nanos() as u64));
    }

    fn resolved(&mut self, peer: &PeerEntry, remotes: &[SocketAddr]) -> bool {
        let config = self.node.config();
        let is_new = self.node.paths.record_lookup(&peer.address, remotes);
        is_new && !config.uplinks.is_empty() && self.replan(&config, |name| *name == peer.name)
    }

    fn dial_unanswered(&mut self, path: PathId, text: &str) {
        let has_alternative = self.node.paths.with(|table, _| table.handle_unanswered(path));
        if !has_alternative {
            self.report_unanswered(path.peer, text);
        }
    }

    fn relay_ready(&mut self, legs: RelayLegs) {
        self.tunnels.post(TunnelMessage::Relay(legs));
    }

    fn member_lost_path(&mut self, member: &PeerName) {
        self.tunnels.post(TunnelMessage::CloseRelayed(member.clone()));
    }

    fn peer_outdated(&mut self, peer: &PeerName, text: &str) {
        self.node.post(0, Inbox::PeerOutdated { peer: peer.clone(), text: text.to_owned() });
    }

    fn peer_cloned(&mut self, peer: &PeerName, text: &str) {
        // One worker is enough to notify control.
        self.node.post(0, Inbox::DialFailed { peer: peer.clone(), text: text.into() });
    }
}

/// The purpose and the token in the handshake. A probe is a stripe lane, because such a lane may close quietly.
const fn on_wire(usage: Usage) -> (Purpose, u64) {
    match usage {
        Usage::Jobs => (Purpose::Jobs, 0),
        Usage::Tunnels => (Purpose::Tunnels, 0),
        Usage::Stripes => (Purpose::Stripes, 0),
        Usage::Link(link) => (Purpose::Swarm, link),
        Usage::Signalling => (Purpose::Signalling, 0),
        Usage::Probe => (Purpose::Stripes, PROBE_TOKEN),
    }
}

const fn usage_of(purpose: Purpose, token: u64) -> Usage {
    match purpose {
        Purpose::Jobs => Usage::Jobs,
        Purpose::Tunnels => Usage::Tunnels,
        Purpose::Swarm => Usage::Link(token),
        Purpose::Stripes if token != PROBE_TOKEN => Usage::Stripes,
        Purpose::Stripes => Usage::Probe,
        Purpose::Signalling => Usage::Signalling,
    }
}

fn log(peer: &PeerName, route: &Route, change: &Change) {
    let path = describe_route(route);
    match (change, route) {
        (Change::Down(reason), _) => tracing::warn!(%peer, path, reason, "a path is down"),
        (Change::Up, _) => tracing::info!(%peer, path, "a path works again"),
        (Change::TookOver, Route::Relay(relay)) => {
            tracing::info!(%peer, relay, "the peer is reached through a relay")
        }
        (Change::TookOver, _) => tracing::info!(%peer, path, "a standby path takes over"),
        (Change::RelayReplaced, _) => tracing::info!(%peer, "the peer is reached without a relay again"),
        (Change::Reachable, _) => tracing::info!(%peer, "the peer is reachable again"),
    }
}

const PROBE_TOKEN: u64 = 1;
