//! The inputs and outputs of the path table.
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use dwcp_abi::ipc::{PathFault, PathState};
use dwcp_abi::wire::PathLabel;

use crate::io::{LaneEnd, PathId, PeerId, Time};

/// How a path gets its connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// This node dials the peer.
    Direct {
        /// `host:port`.
        address: String,
        /// `None` if the routing table decides.
        uplink: Option<Uplink>,
    },
    /// The peer dials this node on request: the connection reversal of RFC 5128, section 2.3.
    Reversed,
    /// The member of this name joins a connection from this node to one with the peer.
    Relay(String),
    /// Only the peer dials.
    Inbound,
    /// The owner of a temporary node provides the connections, usually inside ssh.
    Attached,
}

/// A way out of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uplink {
    /// Its unique name.
    pub name: String,
    /// The interface to which its sockets are bound.
    pub interface: Option<String>,
    /// The address to which its sockets are bound.
    pub source: Option<IpAddr>,
    /// It carries data only while no other path works.
    pub is_standby: bool,
    /// Its rate limit in each direction; 0 means none.
    pub limit_bytes_per_s: u64,
}

/// What the configuration says about the paths to one peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerPlan {
    /// The peer's fingerprint; `None` if it is not configured.
    pub identity: Option<[u8; 32]>,
    /// The routes that this node can dial, in the order of preference.
    pub routes: Vec<Route>,
    /// The routes that this host's interfaces and routing tables rule out at present.
    pub faults: Vec<RouteFault>,
    /// All uplinks of this node.
    pub uplinks: Vec<Uplink>,
    /// Each active path has a lane for jobs at all times.
    pub stays_connected: bool,
    /// The limit on the lanes of jobs, on all paths together.
    pub lanes_max: u16,
}

/// A fault that is known without a dial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteFault {
    /// The route that cannot work.
    pub route: Route,
    /// What is wrong with it.
    pub kind: PathFault,
    /// The cause and the fix.
    pub text: String,
}

/// What a lane is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    /// Transfers. Each active path gets the requested lanes.
    Jobs,
    /// The home lanes of tunnels. They use one path.
    Tunnels,
    /// The stripe lanes of tunnels. They use the path of the home lanes.
    Stripes,
    /// The swarm link with this number. Its lanes are spread over the active paths, and are not replaced.
    Link(u64),
    /// One connection for the messages between members. It uses a direct path.
    Signalling,
    /// A handshake that only shows whether the path works.
    Probe,
}

/// Distinguishes the requests for one [`Usage`]. The highest one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requester {
    /// The engine of this worker.
    Engine(u16),
    /// This worker, on behalf of a peer that has started a job and cannot dial.
    Peer(u16),
    /// The only thread that has lanes of the usage.
    Owner,
}

/// A lane that the peer has dialled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arrival {
    /// The label in its `Hello`.
    pub label: Option<PathLabel>,
    /// The peer's process. Labels are valid only within one.
    pub instance: u64,
    /// The address that the lane comes from.
    pub remote: IpAddr,
    /// The uplink that the lane uses.
    pub uplink: Option<Uplink>,
    /// Whether an unbound socket would have the same local address.
    pub follows_routing_table: bool,
}

/// A lane's place in the table. Its holder must pass it to [`super::PathTable::handle_lane_down`] once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The lane's path.
    pub path: PathId,
    /// What it is for.
    pub usage: Usage,
    /// Which end this node is. An attached lane counts as accepted.
    pub end: LaneEnd,
    pub(super) epoch: u32,
}

/// What the holder of a lane must do with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaneDecision {
    /// Send data on it.
    Use,
    /// Keep it open, but send data on the lanes of other paths.
    Hold,
    /// Close it, because a better path works.
    Replaced,
    /// Close it, because its path is no longer configured.
    Removed,
    /// Abort it, because its path has failed while another one works.
    Failed,
}

/// How a lane has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// One side no longer needed it.
    Closed,
    /// It broke.
    Lost,
    /// It was closed at once, because one side is at its lane limit.
    Refused,
}

/// Dials that have failed together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedDials {
    /// Their path.
    pub path: PathId,
    /// What they were for.
    pub usage: Usage,
    /// Their number.
    pub lanes: u16,
    /// What is wrong with the path.
    pub fault: PathFault,
    /// The cause and the fix.
    pub text: String,
}

/// An action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's documentation covers its fields")]
pub enum PathOutput {
    /// Dial lanes, and report the result of each.
    Dial { path: PathId, route: Route, label: PathLabel, usage: Usage, lanes: u16 },
    /// Abandon all dials of a path, without reporting them.
    CancelDials { path: PathId },
    /// Forget what was measured on a path, because it was removed or has failed.
    Forget { path: PathId },
    /// No path provides a lane. `texts` has the reason of each, and is empty if this node has no way to dial the peer.
    /// `is_repeated` is set if the previous result was a failure too.
    NoLane { peer: PeerId, usage: Usage, texts: Vec<String>, is_repeated: bool },
    /// Log a change.
    Changed { path: PathId, route: Route, change: Change },
}

/// A change that an operator wants to know of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// One of several paths has failed, for this reason.
    Down(String),
    /// Such a path works again.
    Up,
    /// A standby path or a relay has its first lane.
    TookOver,
    /// A path works while lanes still pass through a relay.
    RelayReplaced,
    /// A dial has succeeded after [`PathOutput::NoLane`].
    Reachable,
}

/// The state of a path, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathSummary {
    /// The path.
    pub id: PathId,
    /// Its route.
    pub route: Route,
    /// The name of its uplink; may be empty.
    pub uplink: String,
    /// The remote address of its latest lane.
    pub remote: Option<IpAddr>,
    /// What it is doing.
    pub state: PathState,
    /// What is wrong with it.
    pub fault: PathFault,
    /// The cause and the fix.
    pub text: String,
    /// How often it has stopped working.
    pub failures: u32,
    /// Its lanes.
    pub lanes: u16,
    /// The latest RTT; 0 if it is unknown.
    pub rtt_ns: Time,
    /// The bytes that the peer has acknowledged.
    pub sent_bytes: u64,
    /// The bytes that have arrived.
    pub received_bytes: u64,
}
