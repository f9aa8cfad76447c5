//! The individual network paths to a peer.
use serde::{Deserialize, Serialize};

use crate::PathLimit;

/// One way to reach a peer: a route, an uplink of this node and an address of the peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NetworkPath {
    /// Unique among the peer's paths, and the `path` label of the metrics.
    pub name: String,
    /// How its connections are established.
    pub route: PathRoute,
    /// The name of its uplink; null if the routing table decides.
    pub uplink: Option<String>,
    /// The address that this node dials, the IP address from which the peer dials, or the relay's name.
    pub remote: Option<String>,
    /// What it is doing.
    pub state: PathState,
    /// What is wrong with it; null if nothing is.
    pub fault: Option<PathFault>,
    /// The cause of the fault and the fix.
    pub error: Option<String>,
    /// How often it has stopped working.
    pub failures: u32,
    /// Its lanes, for all purposes.
    pub lanes: u16,
    /// The latest RTT in microseconds; null if it was not measured.
    pub rtt_us: Option<u32>,
    /// The bytes that the peer has acknowledged.
    pub sent_bytes: u64,
    /// The bytes that have arrived.
    pub received_bytes: u64,
    /// The recent rate of `sent_bytes`.
    pub send_bytes_per_s: u64,
    /// The recent rate of `received_bytes`.
    pub receive_bytes_per_s: u64,
    /// The rate at which it can send, as last measured and within the configured limits; null if it is unknown.
    pub capacity_bytes_per_s: Option<u64>,
    /// The factor that limited its rate when it was last in use.
    pub limit: PathLimit,
    /// The fraction of bytes retransmitted at that time.
    pub resent_share: f64,
    /// Whether it has the same bottleneck as another path, and yields to that one.
    pub shares_bottleneck: bool,
}

/// How the connections of a path are established.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PathRoute {
    /// This node dials an address of the peer.
    Direct,
    /// The peer dials this node.
    DialledIn,
    /// A third member joins a connection from each end.
    Relayed,
    /// The lanes run inside ssh.
    Ssh,
    /// A route that a later version added.
    #[serde(other)]
    Other,
}

/// What is wrong with a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PathFault {
    /// Dials fail for a reason that has no code of its own.
    Unreachable,
    /// The address leads to another node.
    WrongNode,
    /// The uplink's interface or source address does not exist, or is down.
    NoUplink,
    /// Nothing that is sent is acknowledged.
    Silent,
    /// Small packets arrive, but large ones do not.
    SmallPackets,
    /// The path has failed several times in a short period. It may be working now.
    Flapping,
    /// This host's routes do not lead to the address through the path's uplink.
    NoRoute,
    /// A fault that a later version added.
    #[serde(other)]
    Other,
}

/// What a path is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PathState {
    /// It has no lane, and no fault is known.
    Idle,
    /// It has no lane, and one is being dialled.
    Connecting,
    /// It has lanes, which may carry data.
    Active,
    /// It is used only if the other paths fail.
    Standby,
    /// It has a fault, and is not used.
    Down,
    /// A state that a later version added.
    #[serde(other)]
    Other,
}

impl PathState {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Connecting => "connecting",
            Self::Active => "active",
            Self::Standby => "standby",
            Self::Down => "down",
            Self::Other => "other",
        }
    }
}
