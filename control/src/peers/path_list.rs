//! The paths to one peer, as the dataplane last reported them. The reports are untrusted, so their number and their
//! texts are bounded here.
use dwcp_abi::ipc::{self, PEER_PATHS_MAX, PathReport};
use dwcp_api::{NetworkPath, PathFault, PathRoute, PathState};

use crate::util::clean;

/// The last complete list of a peer's paths.
#[derive(Default)]
pub(crate) struct PathList {
    paths: Vec<KnownPath>,
    /// The beginning of the next list. A partial list would look like a change of the paths.
    pending: Vec<KnownPath>,
}

/// One path.
pub(crate) struct KnownPath {
    pub(crate) report: NetworkPath,
    /// The last state other than `Connecting`. A probe does not put a failed or standby path into use.
    pub(crate) settled: PathState,
}

impl PathList {
    pub(crate) fn handle_report(&mut self, report: &PathReport<'_>) {
        let count = usize::from(report.count).min(PEER_PATHS_MAX);
        if report.index == 0 {
            self.pending.clear();
        }
        // After a lost report, the previous list stays until the next complete one.
        if usize::from(report.index) != self.pending.len() {
            return;
        }
        if self.pending.len() < count {
            self.push(convert(report));
        }
        if self.pending.len() == count {
            self.paths = std::mem::take(&mut self.pending);
        }
    }

    fn push(&mut self, mut report: NetworkPath) {
        // A peer behind NAT can dial several paths from one address.
        while self.pending.iter().any(|other| other.report.name == report.name) {
            report.name = format!("{} #{}", report.name, self.pending.len() + 1);
        }
        let previous = self.paths.iter().find(|path| path.report.name == report.name);
        let settled = match report.state {
            PathState::Connecting => previous.map_or(PathState::Idle, |path| path.settled),
            state => state,
        };
        self.pending.push(KnownPath { report, settled });
    }

    /// The paths without the relays that are not needed.
    pub(crate) fn shown(&self) -> impl Iterator<Item = &KnownPath> {
        self.paths.iter().filter(|path| !path.is_unused_relay())
    }

    pub(crate) fn has_several(&self) -> bool {
        self.shown().count() > 1
    }

    /// Whether the peer may still be reachable, although a dial or a lane has failed.
    pub(super) fn has_alternative(&self) -> bool {
        let is_taking_over =
            |path: &KnownPath| path.report.state == PathState::Connecting && path.settled != PathState::Down;
        self.has_several() && self.shown().any(|path| path.is_preferred() || is_taking_over(path))
    }

    /// Whether a path that used to work is down, while another one is not.
    pub(crate) fn has_lost_one(&self) -> bool {
        self.has_alternative()
            && self.shown().any(|path| path.settled == PathState::Down && path.report.failures > 0)
    }

    /// The paths that a transfer would use now.
    pub(super) fn in_use(&self) -> Vec<&NetworkPath> {
        let has_preferred = self.shown().any(KnownPath::is_preferred);
        let is_used = |path: &&KnownPath| {
            if has_preferred { path.is_preferred() } else { path.settled != PathState::Down }
        };
        self.shown().filter(is_used).map(|path| &path.report).collect()
    }
}

impl KnownPath {
    fn is_unused_relay(&self) -> bool {
        self.report.route == PathRoute::Relayed && self.settled == PathState::Standby
    }

    /// Whether the path has lanes, or gets some as soon as this node needs them.
    fn is_preferred(&self) -> bool {
        self.settled == PathState::Active
            || (self.settled == PathState::Idle && self.report.route == PathRoute::Direct)
    }
}

fn convert(report: &PathReport<'_>) -> NetworkPath {
    let text = |bytes| Some(clean(bytes)).filter(|text| !text.is_empty());
    let (route, preposition) = match report.route {
        ipc::PathRoute::Direct => (PathRoute::Direct, "to"),
        ipc::PathRoute::DialledIn => (PathRoute::DialledIn, "from"),
        ipc::PathRoute::Relayed => (PathRoute::Relayed, "via"),
        ipc::PathRoute::Attached => (PathRoute::Ssh, "ssh to"),
    };
    let uplink = text(report.uplink);
    let remote = text(report.remote);
    let name =
        format!("{} {preposition} {}", uplink.as_deref().unwrap_or(""), remote.as_deref().unwrap_or("peer"));
    NetworkPath {
        name: name.trim_start().to_owned(),
        route,
        uplink,
        remote,
        state: match report.state {
            ipc::PathState::Idle => PathState::Idle,
            ipc::PathState::Connecting => PathState::Connecting,
            ipc::PathState::Active => PathState::Active,
            ipc::PathState::Standby => PathState::Standby,
            ipc::PathState::Down => PathState::Down,
        },
        fault: match report.fault {
            ipc::PathFault::None => None,
            ipc::PathFault::Unreachable => Some(PathFault::Unreachable),
            ipc::PathFault::WrongNode => Some(PathFault::WrongNode),
            ipc::PathFault::NoUplink => Some(PathFault::NoUplink),
            ipc::PathFault::NoRoute => Some(PathFault::NoRoute),
            ipc::PathFault::Silent => Some(PathFault::Silent),
            ipc::PathFault::SmallPackets => Some(PathFault::SmallPackets),
            ipc::PathFault::Flapping => Some(PathFault::Flapping),
        },
        error: text(report.text),
        failures: report.failures,
        lanes: report.lanes,
        rtt_us: Some(report.rtt_us).filter(|&rtt_us| rtt_us > 0),
        sent_bytes: report.sent_bytes,
        received_bytes: report.received_bytes,
        send_bytes_per_s: report.send_bytes_per_s,
        receive_bytes_per_s: report.receive_bytes_per_s,
        capacity_bytes_per_s: Some(report.capacity_bytes_per_s).filter(|&rate| rate > 0),
        limit: super::path_status::limit(report.limit),
        resent_share: (f64::from(report.resent_millionths) / 1e6).min(1.0),
        shares_bottleneck: report.shares_bottleneck,
    }
}
