//! The paths of reversed and relayed lanes. The node that opens such a lane's TCP connection does so for another node,
//! so these connections meet no demand of its own.
use core::net::IpAddr;

use dwcp_abi::wire::PathLabel;

use super::io::{PathOutput, Route, Ticket, Uplink, Usage};
use super::path::{Class, Path};
use super::{PathTable, SECOND};
use crate::io::{LaneEnd, PathId, PeerId, Time};

impl PathTable {
    /// Chooses the direct path for a connection that another member has requested. The request has arrived on
    /// `working`, so that uplink is known to work.
    pub fn choose_direct(
        &mut self,
        now: Time,
        peer: PeerId,
        working: Option<&Uplink>,
    ) -> Option<(PathId, Route)> {
        let set = &mut self.peers.get_mut(&peer)?.set;
        let preference = |path: &Path| {
            let delivered_at = path.liveness.delivered_at;
            let has_delivered = delivered_at > 0 && now < delivered_at + DELIVERY_LIFETIME;
            let is_known_to_work = has_delivered || working.is_some() && path.uplink.as_ref() == working;
            // If all paths have failed, they take turns.
            let failed_at = path.is_impaired(now).then_some(path.ended_at);
            (failed_at, !is_known_to_work, path.class())
        };
        let chosen = set.paths.iter().filter(|path| path.is_direct()).min_by_key(|path| preference(path))?;
        let (id, route, class) = (chosen.id, chosen.route.clone(), chosen.class());
        // A better path must pass a new probe before it replaces the lane, because its last success may precede the
        // outage that has moved the request to a standby uplink.
        for path in set.paths.iter_mut().filter(|path| path.class() < class && !path.is_impaired(now)) {
            path.health.checked_at = None;
        }
        Some((id, route))
    }

    /// The peer has opened a reversed lane on a connection from [`Self::choose_direct`]. This node has chosen the path,
    /// so it also replaces the lane if a better path returns. Returns `None` if there was no choice.
    pub fn handle_answered(
        &mut self,
        now: Time,
        id: PathId,
        usage: Usage,
        remote: IpAddr,
        label: Option<PathLabel>,
    ) -> Option<Ticket> {
        let set = &mut self.peers.get_mut(&id.peer)?.set;
        let has_choice = set.direct_paths() > 1;
        let path = set.get_mut(id).filter(|path| has_choice && path.is_direct())?;
        path.remote = Some(remote);
        path.apply_label(label);
        path.health.record_success(now);
        path.health.checked_at = Some(now);
        Some(path.add_lane(now, usage, LaneEnd::Dialled))
    }

    /// Gives up the reversed lanes to a peer that has lost an uplink. They share one path here, whichever uplink they
    /// use at the peer, so no other path could confirm their failure.
    pub fn abandon_reversed(&mut self, peer: PeerId) {
        self.abandon(|path| path.id.peer == peer && path.route == Route::Reversed);
    }

    /// Gives up the lanes through the relay at this address, because this node now reaches the relay on another path.
    pub fn abandon_relayed(&mut self, relay: IpAddr) {
        // The caller labels a relayed lane as standby.
        self.abandon(|path| {
            !path.is_direct() && path.class() == Class::Standby && path.remote == Some(relay)
        });
    }

    fn abandon(&mut self, matches: impl Fn(&Path) -> bool) {
        let paths = self.peers.values_mut().flat_map(|peer| &mut peer.set.paths);
        for path in paths.filter(|path| path.open() > 0 && matches(path)) {
            path.give_up_lanes();
            let path = path.id;
            self.outputs.extend([PathOutput::CancelDials { path }, PathOutput::Forget { path }]);
        }
    }
}

/// This covers the time from a successful probe to the request for the lane that it has caused to be replaced.
const DELIVERY_LIFETIME: Time = 5 * SECOND;
