//! Which paths and uplinks carry this node's data at present. The predictor keeps a history for each combination, and
//! the scheduler applies the limits of these uplinks.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_api::{PathFault, PathRoute, PathState};
use dwcp_config::{Transport, Uplink, WeekTime};

use super::path_list::PathList;

/// The paths and uplinks in use.
#[derive(Debug, Clone, Default)]
pub(crate) struct PathUsage {
    /// The peers that have a path which is not down.
    pub(crate) peers: BTreeMap<String, PeerUsage>,
    /// The names of the node's uplinks in use; empty if none is configured or all have failed.
    pub(crate) uplinks: BTreeSet<String>,
}

/// The paths in use to one peer.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerUsage {
    pub(crate) paths: BTreeSet<String>,
    /// Whether the peer has several paths, including those that are not in use.
    pub(crate) has_several: bool,
    /// The uplinks of `paths`.
    pub(crate) uplinks: BTreeSet<String>,
    /// Whether one of `paths` is known to pass through no uplink, as one on the LAN does.
    pub(crate) bypasses_uplinks: bool,
    /// The sum of the known capacities in bytes per second.
    pub(crate) capacity: f64,
    /// Whether a path's capacity is unknown.
    pub(crate) is_lower_bound: bool,
}

impl PathUsage {
    pub(super) fn new(uplinks: &[Uplink], lists: &[(&str, &PathList)]) -> Self {
        let peers = lists.iter().map(|(name, list)| ((*name).to_owned(), PeerUsage::new(list)));
        let peers = peers.filter(|(_, usage)| !usage.paths.is_empty()).collect();
        let states: Vec<PathState> = uplinks.iter().map(|uplink| uplink_state(uplink, lists)).collect();
        let named = |wanted: &[PathState]| -> BTreeSet<String> {
            let matching = uplinks.iter().zip(&states).filter(|(_, state)| wanted.contains(state));
            matching.map(|(uplink, _)| uplink.name.clone()).collect()
        };
        let preferred = named(&[PathState::Active, PathState::Idle]);
        Self { peers, uplinks: if preferred.is_empty() { named(&[PathState::Standby]) } else { preferred } }
    }

    /// The sum of the limits of the uplinks to `peer`, or of the node's uplinks if `peer` is `None`, in bytes per
    /// second. Returns `None` if there is no limit.
    pub(crate) fn limit(&self, transport: &Transport, peer: Option<&str>, time: WeekTime) -> Option<u64> {
        let names = peer.and_then(|peer| self.peers.get(peer)).map_or(&self.uplinks, |peer| &peer.uplinks);
        let is_used =
            |uplink: &&Uplink| if names.is_empty() { !uplink.standby } else { names.contains(&uplink.name) };
        let mut sum = 0_u64;
        for uplink in transport.uplinks.iter().filter(is_used) {
            sum = sum.saturating_add(transport.uplink_limit(uplink, time)?.bytes_per_s());
        }
        (sum > 0).then_some(sum)
    }

    /// Whether all data from `peer`, or from every peer if it is `None`, passes through this node's uplinks.
    pub(crate) fn is_behind_uplinks(&self, peer: Option<&str>) -> bool {
        match peer {
            Some(peer) => self.peers.get(peer).is_some_and(|usage| !usage.bypasses_uplinks),
            None => self.peers.values().all(|usage| !usage.bypasses_uplinks),
        }
    }
}

impl PeerUsage {
    fn new(list: &PathList) -> Self {
        let mut usage = Self { has_several: list.has_several(), ..Self::default() };
        let paths = list.in_use();
        // A path that yields to another one adds nothing, unless that one has failed.
        let all_yield = paths.iter().all(|path| path.shares_bottleneck);
        for path in paths {
            usage.paths.insert(path.name.clone());
            usage.uplinks.extend(path.uplink.clone());
            usage.bypasses_uplinks |= path.uplink.is_none() && path.route != PathRoute::Relayed;
            match path.capacity_bytes_per_s {
                None => usage.is_lower_bound = true,
                Some(rate) if all_yield => usage.capacity = usage.capacity.max(rate as f64),
                Some(_) if path.shares_bottleneck => {}
                Some(rate) => usage.capacity += rate as f64,
            }
        }
        usage
    }
}

/// Derives the state of an uplink from its paths to all peers.
fn uplink_state(uplink: &Uplink, lists: &[(&str, &PathList)]) -> PathState {
    let mut state = if uplink.standby { PathState::Standby } else { PathState::Idle };
    for (_, list) in lists {
        let is_peer_up = list.shown().any(|path| path.settled == PathState::Active);
        let paths = || list.shown().filter(|path| path.report.uplink.as_ref() == Some(&uplink.name));
        if paths().any(|path| path.settled == PathState::Active) {
            return PathState::Active;
        }
        // A failed peer, or one that this uplink has never reached, says nothing about the uplink.
        let is_at_fault = paths().any(|path| {
            path.report.fault == Some(PathFault::NoUplink) || (is_peer_up && path.report.failures > 0)
        });
        if is_at_fault && paths().all(|path| path.settled == PathState::Down) {
            state = PathState::Down;
        }
    }
    state
}
