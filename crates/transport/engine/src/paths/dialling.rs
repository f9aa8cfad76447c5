//! Decides how many lanes to dial on each path to a peer. These are pure functions of the paths and the demand.
use alloc::vec::Vec;

use dwcp_abi::wire::swarm::LINK_LANES_MAX;

use super::SECOND;
use super::io::Usage;
use super::path::{Class, Path};
use super::set::PathSet;
use crate::io::{PathId, Time};

/// The lanes that are wanted for one usage.
#[derive(Debug, Clone, Copy)]
pub(super) struct Need {
    pub(super) usage: Usage,
    pub(super) lanes: u16,
    /// A job cannot progress without a lane, so its first one is dialled even if the peer has refused others.
    pub(super) is_urgent: bool,
    /// So many dials to other peers are pending that a full set could leave no slot to jobs and tunnels.
    pub(super) is_crowded: bool,
}

/// The dials that would meet a need, by path.
pub(super) fn dials(set: &PathSet, now: Time, need: Need) -> Vec<(PathId, u16)> {
    // The peer may have provided lanes on a better path than any that this node can dial.
    let class_max = set.class_in_use(need.usage).unwrap_or(Class::Attached);
    let candidates = candidates(set, now).filter(|path| path.class() <= class_max);
    // The other routes depend on signalling.
    let candidates = candidates.filter(|path| need.usage != Usage::Signalling || path.is_direct());
    let count = candidates.clone().filter(|path| !path.is_impaired(now)).count().max(1) as u16;
    let missing = |path: &Path| {
        let lanes = path.of(need.usage);
        match need.usage {
            Usage::Jobs => {
                job_lanes(set, path, need.lanes, count).saturating_sub(lanes.open + lanes.dialling)
            }
            Usage::Link(_) => {
                link_lanes(set, path, need.lanes).saturating_sub(lanes.established + lanes.dialling)
            }
            Usage::Tunnels | Usage::Stripes | Usage::Signalling => {
                let is_chosen = tunnel_path(candidates.clone(), now).is_none_or(|chosen| chosen == path.id);
                let wanted = if is_chosen { need.lanes } else { 0 };
                wanted.saturating_sub(tunnel_lanes(set, path, need.usage) + lanes.dialling)
            }
            Usage::Probe => 0,
        }
    };
    let slots =
        |path: &Path| (PEER_DIALS_MAX / count).clamp(1, PATH_DIALS_MAX).saturating_sub(path.dialling());
    let of_path = |path: &Path| missing(path).min(slots(path)).min(allowance(set, path, now, need));
    candidates.clone().map(|path| (path.id, of_path(path))).filter(|&(_, lanes)| lanes > 0).collect()
}

/// A path whose state no lane will reveal, and that is due for a probe. `is_in_use` describes the peer.
pub(super) fn next_probe(set: &PathSet, now: Time, is_in_use: bool) -> Option<PathId> {
    let is_due = |path: &Path| {
        let health = &path.health;
        let age = health.checked_at.map_or(Time::MAX, |at| now.saturating_sub(at));
        // A handshake costs several kilobytes, and the link may be metered.
        let interval =
            if path.class() == Class::Active { IDLE_PROBE_INTERVAL } else { STANDBY_PROBE_INTERVAL };
        if path.is_check_requested {
            return path.class() == Class::Active || health.fault.is_some() || age >= interval;
        }
        if health.backoff.is_active(now) || health.is_resting(now) || !set.has_alternative(path.id, now) {
            return false;
        }
        if is_in_use && candidates(set, now).any(|candidate| candidate.id == path.id) {
            return health.fault.is_some() || health.checked_at.is_none();
        }
        // Without this, a fault would be reported forever, and a path would stay on standby after the peer has changed that.
        let carries_data = is_in_use && set.paths.iter().any(Path::has_data_lanes);
        (health.fault.is_some() || path.is_standby_at_peer && carries_data) && age >= interval
    };
    // Relays take turns, so none is better than the one in use.
    let idle = set.ranked().map(|(_, path)| path).filter(|path| !path.is_relayed() && path.dialling() == 0);
    let mut unknown = idle.filter(|path| path.open() == 0 || path.health.fault.is_some());
    unknown.find(|path| is_due(path)).map(|path| path.id)
}

/// The paths of the best rank that has an unimpaired one, and all better ones, which are retried.
fn candidates(set: &PathSet, now: Time) -> impl Iterator<Item = &Path> + Clone {
    let best = set.ranked().filter(|(_, path)| !path.is_impaired(now)).map(|(rank, _)| rank).min();
    set.ranked().filter(move |&(rank, _)| best.is_none_or(|best| rank <= best)).map(|(_, path)| path)
}

/// The engine requests what its fastest path needs. `paths` is the number that are in use.
fn job_lanes(set: &PathSet, path: &Path, wanted: u16, paths: u16) -> u16 {
    if paths == 1 {
        return wanted;
    }
    let of_path = path.target_lanes.map_or(u16::MAX, |target| target.max(PATH_DIALS_MAX));
    wanted.min(of_path).min((set.plan.lanes_max / paths).max(1))
}

/// A link has few lanes, and a path that is down keeps its share of them for when it returns.
fn link_lanes(set: &PathSet, path: &Path, wanted: u16) -> u16 {
    let rank = set.ranked().find(|(_, other)| other.id == path.id).map(|(rank, _)| rank);
    let equals = set.ranked().filter(|&(other, _)| Some(other) == rank).count();
    wanted.min((LINK_LANES_MAX / equals.max(1)).max(1) as u16)
}

/// The path for new tunnel lanes; `None` if all are impaired.
fn tunnel_path<'a>(candidates: impl Iterator<Item = &'a Path>, now: Time) -> Option<PathId> {
    // Connections stay on their path, because a move costs a retransmission. Otherwise the first path that is known to
    // work is chosen.
    let preference = |path: &&Path| (path.of(Usage::Tunnels).open == 0, !path.is_proven(now));
    candidates.filter(|path| !path.is_impaired(now)).min_by_key(preference).map(|path| path.id)
}

/// The existing lanes that are as good as new ones on `path`.
fn tunnel_lanes(set: &PathSet, path: &Path, usage: Usage) -> u16 {
    let others = set.paths.iter().filter(|other| other.id != path.id && other.class() <= path.class());
    path.of(usage).open + others.map(|other| other.alive(usage)).sum::<u16>()
}

/// The number of dials that the path's recent failures permit now.
fn allowance(set: &PathSet, path: &Path, now: Time, need: Need) -> u16 {
    let lanes = path.of(need.usage);
    let is_resting = path.health.is_resting(now) && set.has_alternative(path.id, now);
    if is_resting || path.health.backoff.is_active(now) || now < lanes.replace_at {
        return 0;
    }
    if lanes.full.is_active(now) {
        return u16::from(need.is_urgent && lanes.open + lanes.dialling == 0);
    }
    if path.health.fault.is_some() {
        // One dial shows whether the path is back. The kernel repeats its SYN ever more rarely, so a job adds others.
        return u16::from(lanes.dialling == 0 || need.is_urgent && now >= lanes.dialled_at + RETRY_INTERVAL);
    }
    // Several members may be dead without having failed yet.
    if need.is_crowded && matches!(need.usage, Usage::Link(_)) {
        return u16::from(lanes.dialling == 0);
    }
    u16::MAX
}

/// The handshakes that a peer of any release accepts from one address.
const PATH_DIALS_MAX: u16 = 16;
/// The same for a peer that supports several paths, which may all start at one address.
const PEER_DIALS_MAX: u16 = 32;
const RETRY_INTERVAL: Time = 2 * SECOND;
const IDLE_PROBE_INTERVAL: Time = 60 * SECOND;
const STANDBY_PROBE_INTERVAL: Time = 300 * SECOND;
