//! The path table: the ways to reach each peer, their lanes, their dials and their health. A node has one, which
//! transfers, orders and tunnels share. docs/design/paths.md explains its rules.
//!
//! Callers state how many lanes they want, and the table asks its driver for the dials that are missing. The holder of
//! a lane reports what TCP has delivered, and asks for the lane's [`LaneDecision`]. Which lane carries which bytes is not
//! decided here.
mod backoff;
mod dialling;
mod health;
mod indirect;
mod io;
mod liveness;
mod path;
mod peer;
mod set;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::net::IpAddr;

use dwcp_abi::wire::PathLabel;

use crate::io::{LaneEnd, PathId, PeerId, Time};
pub use backoff::Backoff;
pub use io::{
    Arrival, Change, Ending, FailedDials, LaneDecision, PathOutput, PathSummary, PeerPlan, Requester, Route,
    RouteFault, Ticket, Uplink, Usage,
};
pub use liveness::{LaneCounters, LaneWatch, Observation};
use path::Path;
use peer::Peer;

/// The paths to all peers. After each change, call [`Self::poll_output`] until it is empty.
#[derive(Debug, Default)]
pub struct PathTable {
    peers: BTreeMap<PeerId, Peer>,
    outputs: Outputs,
}

type Outputs = VecDeque<PathOutput>;

impl PathTable {
    /// Replaces the plans of all peers.
    pub fn configure(&mut self, now: Time, mut plans: BTreeMap<PeerId, PeerPlan>) {
        for &id in plans.keys() {
            self.peer(id);
        }
        for (id, peer) in &mut self.peers {
            let plan = plans.remove(id).unwrap_or_default();
            peer.demand
                .retain(|(_, requester), _| plan.stays_connected || !matches!(requester, Requester::Peer(_)));
            peer.configure(now, plan, &mut self.outputs);
        }
        self.handle_time(now);
    }

    /// Replaces the plan of one peer, because this host's routes have changed. Returns whether the plan differs.
    pub fn replan(&mut self, now: Time, id: PeerId, plan: PeerPlan) -> bool {
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.set.plan != plan) else { return false };
        peer.configure(now, plan, &mut self.outputs);
        self.dial(now, id);
        true
    }

    /// Whether a dial on this route has succeeded since the node has had these uplinks.
    #[must_use]
    pub fn has_worked(&self, peer: PeerId, route: &Route, uplinks: &[Uplink]) -> bool {
        let has_worked = |path: &Path| path.route == *route && path.remote.is_some();
        self.peers
            .get(&peer)
            .is_some_and(|peer| peer.set.plan.uplinks == uplinks && peer.set.paths.iter().any(has_worked))
    }

    /// Sets the number of lanes that a requester wants, until it sets another.
    pub fn want(&mut self, now: Time, id: PeerId, usage: Usage, requester: Requester, lanes: u16) {
        let peer = self.peer(id);
        if lanes == 0 {
            peer.demand.remove(&(usage, requester));
            return;
        }
        let previous = peer.demand.insert((usage, requester), lanes);
        if previous.is_none() {
            peer.end_backoff(now);
        }
        if previous != Some(lanes) {
            self.dial(now, id);
        }
    }

    /// Tries the peer's unused direct paths now, because an operator wants to know their state.
    pub fn check(&mut self, now: Time, id: PeerId) {
        let peer = self.peer(id);
        peer.end_backoff(now);
        for path in &mut peer.set.paths {
            path.is_check_requested = path.is_direct();
            path.lanes.entry(Usage::Tunnels).or_default().full.end(now);
        }
        self.dial(now, id);
        self.peer(id).set.paths.iter_mut().for_each(|path| path.is_check_requested = false);
    }

    /// A dial has succeeded, and the peer has answered with `label`. Returns `None` if the lane must be closed,
    /// because its path no longer exists, or is on standby and has only been quicker than a better one.
    pub fn handle_dialled(
        &mut self,
        now: Time,
        path: PathId,
        usage: Usage,
        remote: IpAddr,
        label: Option<PathLabel>,
    ) -> Option<Ticket> {
        let ticket = self.peers.get_mut(&path.peer)?.handle_dialled(
            now,
            (path, usage),
            remote,
            label,
            &mut self.outputs,
        );
        self.dial(now, path.peer);
        ticket
    }

    /// Dials have failed.
    pub fn handle_failed(&mut self, now: Time, failed: FailedDials) {
        let id = failed.path.peer;
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.handle_failed(now, failed, &mut self.outputs);
            self.dial(now, id);
        }
    }

    /// A pending dial has received a packet from the peer, so its path may be slow, but it is not silent.
    pub fn handle_dial_progress(&mut self, now: Time, id: PathId, rtt_ns: Time) {
        if let Some(path) = self.path_mut(id).filter(|path| path.is_direct()) {
            path.record_dial_progress(now, rtt_ns);
        }
    }

    /// A dial has a TCP connection, but its handshake is overdue. Returns whether another path has working lanes.
    #[must_use]
    pub fn handle_unanswered(&self, id: PathId) -> bool {
        self.paths(id.peer).iter().any(|path| path.id != id && path.is_alive())
    }

    /// The peer has dialled a lane. Returns `None` if the lane must be closed, because the peer has too many paths.
    pub fn handle_accepted(
        &mut self,
        now: Time,
        peer: PeerId,
        usage: Usage,
        arrival: &Arrival,
    ) -> Option<Ticket> {
        let path = self.peer(peer).set.of_arrival(arrival)?;
        // A firewall may let only the peer dial.
        if !path.health.is_dial_fault {
            path.health.record_success(now);
        }
        Some(path.add_lane(now, usage, LaneEnd::Accepted))
    }

    /// The owner of a temporary node has provided a lane for jobs.
    pub fn handle_attached(&mut self, now: Time, peer: PeerId) -> Ticket {
        self.peer(peer).set.attached().add_lane(now, Usage::Jobs, LaneEnd::Accepted)
    }

    /// Records the uplink that a dialled lane uses. It matters if the route names none, as that of a relay does not.
    pub fn set_uplink(&mut self, ticket: Ticket, uplink: Option<Uplink>) {
        if let Some(path) = self.path_of(ticket).filter(|path| !path.is_direct()) {
            path.uplink = uplink;
        }
    }

    /// A lane's packets now leave through another uplink. The lanes of its path are given up, because they have the
    /// wrong limit, and the peer learns only from a handshake whether a lane is on standby.
    pub fn handle_rerouted(&mut self, now: Time, ticket: Ticket) {
        let Some(path) = self.path_of(ticket) else { return };
        path.give_up_lanes();
        path.ended_at = now;
        if !path.is_direct() {
            path.uplink = None;
        }
        let path = ticket.path;
        self.outputs.extend([PathOutput::CancelDials { path }, PathOutput::Forget { path }]);
    }

    /// A lane has closed.
    pub fn handle_lane_down(&mut self, now: Time, ticket: Ticket, ending: Ending) {
        if let Some(path) = self.path_of(ticket) {
            path.remove_lane(now, ticket, ending);
        }
    }

    /// Records what has happened on a lane. While [`Self::has_several`], it should be called every 100 to 200 ms.
    pub fn handle_observation(&mut self, now: Time, ticket: Ticket, observation: &Observation) {
        if let Some(path) = self.path_of(ticket) {
            path.liveness.record(now, observation, path.precedes_standby);
        }
    }

    /// Records the number of lanes that a path's rate controller wants.
    pub fn set_target_lanes(&mut self, path: PathId, lanes: Option<u16>) {
        if let Some(path) = self.path_mut(path) {
            path.target_lanes = lanes;
        }
    }

    /// Runs the timers. It should be called every 100 ms.
    pub fn handle_time(&mut self, now: Time) {
        let mut pending: usize = self.peers.values().map(Peer::dialling).sum();
        for peer in self.peers.values_mut() {
            pending -= peer.dialling();
            peer.handle_time(now, &mut self.outputs);
            peer.dial(now, pending > CROWDED_DIALS, &mut self.outputs);
            pending += peer.dialling();
        }
    }

    /// Whether the driver has something to do.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Returns the next action for the driver.
    pub fn poll_output(&mut self) -> Option<PathOutput> {
        self.outputs.pop_front()
    }

    /// What the holder of a lane must do with it.
    #[must_use]
    pub fn decision(&self, now: Time, ticket: Ticket) -> LaneDecision {
        self.peers.get(&ticket.path.peer).map_or(LaneDecision::Removed, |peer| peer.set.decision(now, ticket))
    }

    /// Whether this worker sends the keepalives of a path. The first worker with a lane does, until it has none.
    pub fn claim_keepalives(&mut self, path: PathId, worker: u16) -> bool {
        self.path_mut(path).is_some_and(|path| *path.keepalive_worker.get_or_insert(worker) == worker)
    }

    /// A worker has closed its last lane of a path.
    pub fn release_keepalives(&mut self, path: PathId, worker: u16) {
        if let Some(path) = self.path_mut(path) {
            path.keepalive_worker.take_if(|claimed| *claimed == worker);
        }
    }

    /// Whether a ping would tell something about the path. A failure shows only while data is unacknowledged, and is
    /// confirmed only by an answer on another path. `is_awaited` means that work depends on the path.
    #[must_use]
    pub fn needs_ping(&self, now: Time, id: PathId, is_awaited: bool) -> bool {
        let paths = self.paths(id.peer);
        let Some(path) = paths.iter().find(|path| path.id == id && paths.len() > 1) else { return false };
        let is_quiet = now >= path.liveness.delivered_at + QUIET && path.route != Route::Attached;
        let is_suspected = |path: &Path| path.health.suspicion.is_some();
        is_awaited && is_quiet || !is_suspected(path) && paths.iter().any(is_suspected)
    }

    /// Whether the peer has more than one path, so that a failure is worth detecting quickly.
    #[must_use]
    pub fn has_several(&self, peer: PeerId) -> bool {
        self.paths(peer).len() > 1
    }

    /// The peer's lanes of one usage, on all paths.
    #[must_use]
    pub fn lanes(&self, peer: PeerId, usage: Usage) -> u16 {
        self.paths(peer).iter().map(|path| path.of(usage).open).sum()
    }

    /// Whether a lane of this usage is open or being dialled.
    #[must_use]
    pub fn is_open_or_dialling(&self, peer: PeerId, usage: Usage) -> bool {
        self.paths(peer).iter().any(|path| path.of(usage).open + path.of(usage).dialling > 0)
    }

    /// The first path that leads through the same uplink of the peer, and that uplink's limit. The paths to one address
    /// lead through the same uplink.
    #[must_use]
    pub fn limit_at_peer(&self, id: PathId) -> Option<(PathId, u64)> {
        let paths = self.paths(id.peer);
        let path = paths.iter().find(|path| path.id == id && path.limit_at_peer_bytes_per_s > 0)?;
        let limit = path.limit_at_peer_bytes_per_s;
        let first = paths
            .iter()
            .find(|other| other.remote == path.remote && other.limit_at_peer_bytes_per_s == limit)?;
        Some((first.id, limit))
    }

    /// The uplink that a path uses.
    #[must_use]
    pub fn uplink(&self, path: PathId) -> Option<&Uplink> {
        self.peers.get(&path.peer)?.set.get(path)?.uplink.as_ref()
    }

    /// The number of peers to which this node has dialled lanes through a relay that are still open.
    #[must_use]
    pub fn relayed_peers(&self) -> usize {
        let is_relayed = |path: &Path| path.is_relayed() && path.open() > 0;
        self.peers.values().filter(|peer| peer.set.paths.iter().any(is_relayed)).count()
    }

    /// All peers that the table knows.
    pub fn peers(&self) -> impl Iterator<Item = PeerId> {
        self.peers.keys().copied()
    }

    /// The state of each path to a peer.
    #[must_use]
    pub fn summaries(&self, now: Time, peer: PeerId) -> Vec<PathSummary> {
        let paths = self.paths(peer);
        let class_in_use = paths.iter().filter(|path| path.is_alive()).map(Path::class).min();
        paths.iter().map(|path| path.summary(now, class_in_use)).collect()
    }

    fn dial(&mut self, now: Time, id: PeerId) {
        let others = self.peers.iter().filter(|(other, _)| **other != id);
        let pending: usize = others.map(|(_, peer)| peer.dialling()).sum();
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.dial(now, pending > CROWDED_DIALS, &mut self.outputs);
        }
    }

    fn peer(&mut self, id: PeerId) -> &mut Peer {
        self.peers.entry(id).or_insert_with(|| Peer::new(id))
    }

    fn paths(&self, peer: PeerId) -> &[Path] {
        self.peers.get(&peer).map_or(&[], |peer| &peer.set.paths)
    }

    fn path_mut(&mut self, id: PathId) -> Option<&mut Path> {
        self.peers.get_mut(&id.peer)?.set.get_mut(id)
    }

    /// The path of a lane, unless it was removed or has given the lane up.
    fn path_of(&mut self, ticket: Ticket) -> Option<&mut Path> {
        self.path_mut(ticket.path).filter(|path| path.epoch == ticket.epoch)
    }
}

const MS: Time = 1_000_000;
const SECOND: Time = 1000 * MS;
/// With more dials to other peers, a swarm link dials one lane at a time.
const CROWDED_DIALS: usize = 16;
/// A path that has delivered nothing for this long is pinged.
const QUIET: Time = 150 * MS;
