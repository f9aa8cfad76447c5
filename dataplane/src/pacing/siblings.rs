//! Compares and sums the paths to one peer.
use std::time::Instant;

use dwcp_abi::ipc::PathLimit;
use dwcp_compression::FAST_PATH_BYTES_PER_S;
use dwcp_engine::{PathId, PathMode, PathRole, PeerId};

use super::{FlowId, Path, PathStatus, Paths, STALE};

/// How a path compares with the peer's other paths that are in use.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// What it contributes.
    pub role: PathRole,
    /// Whether it represents the peer if only one path can.
    pub is_fastest: bool,
    /// The rate that it sustains; `None` until it has been full.
    pub capacity_bytes_per_s: Option<u64>,
    /// The sum of the other paths' rates.
    pub others_bytes_per_s: u64,
}

/// What rate control adds to the report of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathOutlook {
    /// The rate that it sustains, within all configured limits.
    pub capacity_bytes_per_s: Option<u64>,
    /// What limited it when it was last in use.
    pub limit: PathLimit,
    /// Its retransmission ratio at that time.
    pub resent_millionths: u32,
    /// It yields to another path behind the same bottleneck.
    pub shares_bottleneck: bool,
}

impl Paths {
    /// Records whether the path table keeps jobs off a path, and compares the path with the others.
    pub fn standing(&mut self, id: PathId, is_held: bool, now: Instant) -> Standing {
        let Some(path) = self.paths.get_mut(&id) else { return Standing::default() };
        path.is_held = is_held;
        let path = &self.paths[&id];
        // A path without lanes for jobs cannot take them over.
        let can_replace = |other: &Path| {
            !other.is_held
                && other.established(now) > 0
                && (other.has_job_lanes(now) || !path.has_job_lanes(now))
        };
        let others =
            self.siblings(id).filter(|(_, other)| can_replace(other)).map(|(id, other)| (other.speed(), *id));
        let fastest = others.clone().max();
        let capacity_bytes_per_s = path.capacity();
        let is_minor =
            capacity_bytes_per_s.zip(fastest).is_some_and(|(own, (rate, _))| own < rate / MINOR_DIVISOR);
        let role = if is_held {
            PathRole::Held
        } else if is_minor {
            PathRole::Minor
        } else {
            PathRole::Main
        };
        Standing {
            role,
            is_fastest: !is_held && Some((path.speed(), id)) > fastest,
            capacity_bytes_per_s,
            others_bytes_per_s: others.map(|(rate, _)| rate).sum(),
        }
    }

    /// Whether the paths to a peer together reach [`FAST_PATH_BYTES_PER_S`].
    #[must_use]
    pub fn is_fast(&self, peer: PeerId) -> bool {
        let paths = self.paths.range(PathId { peer, number: 0 }..=PathId { peer, number: u32::MAX });
        let paths = paths.map(|(_, path)| path).filter(|path| !path.is_held);
        let limit = paths.clone().flat_map(|path| [path.limits.total, path.limits.peer]).flatten().min();
        let rate_of = |path: &Path| match path.decision().peak_bytes_per_s {
            // As for the choice of a codec, a path that has never been full is assumed to reach a configured limit.
            None => limit.unwrap_or_else(|| path.speed()),
            Some(_) => path.speed(),
        };
        paths.map(rate_of).fold(0, u64::saturating_add).min(limit.unwrap_or(u64::MAX))
            >= FAST_PATH_BYTES_PER_S
    }

    /// Describes a path for operators.
    #[must_use]
    pub fn outlook(&self, id: PathId, now: Instant) -> PathOutlook {
        let path = self.paths.get(&id);
        let evidence = path.and_then(|path| path.last_status).map(|(status, _)| status.evidence);
        let limits = path.into_iter().flat_map(|path| [path.limits.total, path.limits.peer]).flatten();
        PathOutlook {
            capacity_bytes_per_s: path.and_then(Path::capacity).map(|rate| limits.fold(rate, u64::min)),
            // Only the workers know the congestion control, and they report a limit that it causes for the whole peer.
            limit: evidence.map_or(PathLimit::Unknown, |evidence| evidence.limit(b"bbr")),
            resent_millionths: evidence.map_or(0, |evidence| evidence.resent_millionths),
            shares_bottleneck: self.yields(id, now),
        }
    }

    /// Adds the rates of the peer's other paths to the status of its fastest one. Returns `None` for any other.
    pub(super) fn status_of_peer(
        &mut self,
        id: PathId,
        mut status: PathStatus,
        now: Instant,
    ) -> Option<PathStatus> {
        self.paths.get_mut(&id)?.last_status = Some((status, now));
        for (&other_id, other) in self.siblings(id).filter(|(_, other)| other.established(now) > 0) {
            let Some((other, _)) =
                other.last_status.filter(|(_, at)| now.saturating_duration_since(*at) < STALE)
            else {
                continue;
            };
            if (other.evidence.delivered, other_id) > (status.evidence.delivered, id) {
                return None;
            }
            status.others.add(&other);
        }
        Some(status)
    }

    /// The other paths to the same peer.
    pub(super) fn siblings(&self, id: PathId) -> impl Iterator<Item = (&PathId, &Path)> + Clone {
        self.paths
            .range(PathId { number: 0, ..id }..=PathId { number: u32::MAX, ..id })
            .filter(move |(other, _)| **other != id)
    }
}

impl Path {
    fn capacity(&self) -> Option<u64> {
        let is_paced = self.control.decision().mode == PathMode::Internet;
        let measured = if is_paced { self.bottleneck_rate() } else { self.backlogged_peak.max() };
        measured.into_iter().chain(self.limits.uplink_bytes_per_s()).min()
    }

    /// A rate that the path is known to reach.
    fn speed(&self) -> u64 {
        self.peak.max().unwrap_or(0).min(self.capacity().unwrap_or(u64::MAX))
    }

    fn has_job_lanes(&self, now: Instant) -> bool {
        self.flows.summaries(now).any(|flow| flow.lanes.id == FlowId::Jobs && flow.lanes.established > 0)
    }
}

/// A path is minor if another is this many times as fast.
const MINOR_DIVISOR: u64 = 4;
