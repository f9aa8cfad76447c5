//! The paths to one peer: which ones exist, which one an incoming lane belongs to, and which ones are preferred.
use alloc::vec::Vec;
use core::net::SocketAddr;

use dwcp_abi::wire::PathLabel;

use super::io::{Arrival, LaneDecision, PathOutput, PeerPlan, Route, Ticket, Usage};
use super::path::{Class, Path, Rank};
use super::{Outputs, SECOND};
use crate::io::{LaneEnd, PathId, PeerId, Time};

#[derive(Debug)]
pub(super) struct PathSet {
    pub(super) peer: PeerId,
    pub(super) plan: PeerPlan,
    /// The planned paths in their order, and then the others.
    pub(super) paths: Vec<Path>,
    /// The peer cannot tell paths apart, so it gets one at a time.
    pub(super) is_single_path: bool,
    /// The peer's process that has assigned the paths' labels.
    instance: u64,
    last_number: u32,
}

impl PathSet {
    pub(super) fn new(peer: PeerId) -> Self {
        Self {
            peer,
            plan: PeerPlan::default(),
            paths: Vec::new(),
            is_single_path: false,
            instance: 0,
            last_number: 0,
        }
    }

    pub(super) fn get(&self, id: PathId) -> Option<&Path> {
        self.paths.iter().find(|path| path.id == id)
    }

    pub(super) fn get_mut(&mut self, id: PathId) -> Option<&mut Path> {
        self.paths.iter_mut().find(|path| path.id == id)
    }

    /// Applies a new plan. A new address gets a new path, so that the failures of the previous one cannot delay it.
    pub(super) fn configure(&mut self, plan: PeerPlan, outputs: &mut Outputs) {
        let was_configured = self.plan.identity.is_some();
        let is_same_peer = !was_configured || self.plan.identity == plan.identity;
        // The peer learns only from a handshake which uplinks are on standby or limited.
        let has_same_uplinks = !was_configured || self.plan.uplinks == plan.uplinks;
        let keeps_accepted_lanes = is_same_peer && has_same_uplinks;
        let mut previous = core::mem::take(&mut self.paths);
        for route in &plan.routes {
            // An indirect route does not name its uplink, so any change of the uplinks may concern it.
            let is_kept =
                if matches!(route, Route::Direct { .. }) { is_same_peer } else { keeps_accepted_lanes };
            match previous.iter().position(|path| is_kept && path.route == *route) {
                Some(position) => self.paths.push(previous.remove(position)),
                None => drop(self.add(route.clone())),
            }
        }
        for mut path in previous {
            let was_planned = path.can_dial();
            if was_planned {
                outputs.push_back(PathOutput::CancelDials { path: path.id });
                path.forget_dials();
                path.route = Route::Inbound;
                path.label = None;
            }
            // The lanes that the peer has dialled do not depend on its address.
            let serves_accepted_lanes = !was_planned || path.open() > path.dialled;
            if keeps_accepted_lanes && serves_accepted_lanes {
                self.paths.push(path);
            } else {
                outputs.push_back(PathOutput::Forget { path: path.id });
            }
        }
        self.plan = plan;
    }

    fn add(&mut self, route: Route) -> usize {
        self.last_number += 1;
        self.paths.push(Path::new(PathId { peer: self.peer, number: self.last_number }, route));
        self.paths.len() - 1
    }

    pub(super) fn attached(&mut self) -> &mut Path {
        let known = self.paths.iter().position(|path| path.route == Route::Attached);
        let position = known.unwrap_or_else(|| self.add(Route::Attached));
        &mut self.paths[position]
    }

    /// The path of a lane that the peer has dialled; `None` if the peer has opened too many.
    ///
    /// If both nodes dial over the same link, their lanes must share one path, and thus one rate controller.
    pub(super) fn of_arrival(&mut self, arrival: &Arrival) -> Option<&mut Path> {
        if self.instance != arrival.instance {
            // A restarted peer numbers its paths again.
            self.instance = arrival.instance;
            self.paths.iter_mut().for_each(|path| path.label = None);
        }
        let label = arrival.label.unwrap_or_default();
        let position = match self.find_for_arrival(arrival, label) {
            Some(position) => position,
            None if self.paths.len() >= self.plan.routes.len() + INBOUND_MAX => return None,
            None => self.add(Route::Inbound),
        };
        let path = &mut self.paths[position];
        path.label = Some(label.number);
        if !path.is_direct() {
            path.remote = Some(arrival.remote);
            path.uplink.clone_from(&arrival.uplink);
        }
        path.apply_label(arrival.label);
        Some(path)
    }

    /// The position of the existing path that an incoming lane belongs to.
    fn find_for_arrival(&self, arrival: &Arrival, label: PathLabel) -> Option<usize> {
        // If each node has only one way to reach the other, both use the same link, even if a NAT changes the addresses.
        let is_only_link = label.number == 0 && self.direct_paths() <= 1;
        if is_only_link {
            let is_own_way =
                |path: &Path| path.can_dial() && !path.is_relayed() && accepts_uplink(path, arrival);
            if let Some(position) = self.paths.iter().rposition(is_own_way) {
                return Some(position);
            }
        }
        // The peer gives the same label to all lanes of a path, so a lane follows the earlier ones.
        let has_label = |path: &Path| path.label == Some(label.number) && accepts_uplink(path, arrival);
        if let Some(position) = self.paths.iter().position(has_label) {
            return Some(position);
        }
        // The first lane with a label can be recognised only by its addresses.
        self.paths.iter().position(|path| is_same_link(path, arrival, label))
    }

    /// Removes one path on which the peer no longer dials.
    pub(super) fn expire(&mut self, now: Time, outputs: &mut Outputs) {
        // The only path stays, because the peer will probably return on the same link.
        if self.paths.len() <= 1 {
            return;
        }
        let has_expired = |path: &Path| {
            let is_old = path.label.is_none() || now >= path.ended_at + INBOUND_LIFETIME;
            path.route == Route::Inbound && path.open() == 0 && is_old
        };
        if let Some(position) = self.paths.iter().position(has_expired) {
            outputs.push_back(PathOutput::Forget { path: self.paths.remove(position).id });
        }
    }

    pub(super) fn direct_paths(&self) -> usize {
        self.paths.iter().filter(|path| path.is_direct()).count()
    }

    pub(super) fn label(&self, path: &Path) -> PathLabel {
        let is_one_of_several = path.is_direct() && self.direct_paths() != 1;
        let is_only_link = !path.is_relayed() && !is_one_of_several;
        PathLabel {
            number: if is_only_link { 0 } else { path.id.number },
            is_standby: path.is_standby_here(),
            limit_bytes_per_s: path.uplink.as_ref().map_or(0, |uplink| uplink.limit_bytes_per_s),
        }
    }

    /// The paths that can be dialled, with their ranks.
    pub(super) fn ranked(&self) -> impl Iterator<Item = (Rank, &Path)> + Clone {
        self.paths.iter().enumerate().filter_map(|(position, path)| {
            // Paths of equal rank are used together, so a peer that takes only one needs distinct ranks.
            let tie_breaker = if self.is_single_path { position } else { 0 };
            let rank = match path.route {
                Route::Direct { .. } if path.class() == Class::Active => {
                    Rank::Active { position: tie_breaker }
                }
                Route::Direct { .. } => Rank::Standby { position: tie_breaker },
                Route::Reversed => Rank::Reversed,
                Route::Relay(_) => Rank::Relay { ended_at: path.ended_at, position },
                Route::Inbound | Route::Attached => return None,
            };
            Some((rank, path))
        })
    }

    pub(super) fn mark_paths_before_standby(&mut self) {
        let has_standby = self.paths.iter().any(Path::has_standby_uplink);
        for path in &mut self.paths {
            path.precedes_standby = has_standby && path.class() == Class::Active;
        }
    }

    /// Whether no active path has lanes of a usage yet, although one shows no sign of a fault.
    pub(super) fn awaits_active_path(&self, now: Time, usage: Usage) -> bool {
        let is_expected =
            |path: &Path| path.is_direct() && path.class() == Class::Active && !path.is_impaired(now);
        self.class_in_use(usage) != Some(Class::Active) && self.paths.iter().any(is_expected)
    }

    /// The earliest class that has working lanes of a usage.
    pub(super) fn class_in_use(&self, usage: Usage) -> Option<Class> {
        self.paths.iter().filter(|path| path.alive(usage) > 0).map(Path::class).min()
    }

    /// Whether a path other than `id` works, as far as is known.
    pub(super) fn has_alternative(&self, id: PathId, now: Time) -> bool {
        self.paths.iter().any(|path| path.id != id && (path.is_alive() || path.is_proven(now)))
    }

    pub(super) fn decision(&self, now: Time, ticket: Ticket) -> LaneDecision {
        let Some(path) = self.get(ticket.path) else { return LaneDecision::Removed };
        if ticket.epoch != path.epoch {
            return LaneDecision::Failed;
        }
        // Only the dialler closes a lane, because the acceptor may not have noticed yet why the lane is needed.
        if ticket.end == LaneEnd::Dialled {
            let Some((rank, _)) = self.ranked().find(|(_, other)| other.id == path.id) else {
                return LaneDecision::Removed;
            };
            if self.ranked().any(|(better, other)| better < rank && other.is_proven(now)) {
                return LaneDecision::Replaced;
            }
        }
        // If no path works, holding this lane back would not move its data to a better one.
        let Some(class_in_use) = self.class_in_use(ticket.usage) else { return LaneDecision::Use };
        let has_better_path = class_in_use < path.class() || !path.is_alive();
        if has_better_path { LaneDecision::Hold } else { LaneDecision::Use }
    }
}

/// Whether `path` may take a lane on the arrival's uplink. A path has the rate limit and the standby setting of one local
/// uplink, so lanes on different uplinks need different paths, even if the peer gives them the same label.
fn accepts_uplink(path: &Path, arrival: &Arrival) -> bool {
    // A direct path's uplink is configured. Any other path adopts the uplink of its first lane.
    let can_change_uplink = !path.is_direct() && path.open() == 0;
    path.uplink == arrival.uplink || can_change_uplink
}

/// Whether this node's dials on `path` have the same two addresses as the arrival.
fn is_same_link(path: &Path, arrival: &Arrival, label: PathLabel) -> bool {
    let Route::Direct { address, uplink } = &path.route else { return false };
    let remote = address.parse().map(|address: SocketAddr| address.ip()).ok().or(path.remote);
    let is_same_local = *uplink == arrival.uplink && (uplink.is_some() || arrival.follows_routing_table);
    // Behind a NAT, different paths and a relay may all appear to come from one address.
    let is_unclaimed = path.label.is_none() || path.open() == path.dialled;
    let is_same_class = !label.is_standby || path.class() == Class::Standby;
    remote == Some(arrival.remote) && is_same_local && is_unclaimed && is_same_class
}

/// The limit on the paths that a peer can add by dialling.
const INBOUND_MAX: usize = 20;
const INBOUND_LIFETIME: Time = 120 * SECOND;
