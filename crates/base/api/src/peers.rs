//! The configured peers and their status.
pub(crate) mod network_path;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{BreakerState, SchemaName, Timestamp};

documents!(PeerList = "dwcp.peers/1");

/// Response of `GET /api/v1/dwcp/peers`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PeerList {
    /// `dwcp.peers/1`.
    pub schema: SchemaName,
    /// Sorted by name.
    pub peers: Vec<PeerStats>,
}

/// One peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = PeerFigures))]
pub struct PeerStats {
    /// Its name in the configuration.
    pub name: String,
    /// `host:port` to dial; null if the peer only dials this node.
    pub address: Option<String>,
    /// Its further addresses; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Configured SHA-256 fingerprint of its certificate.
    pub fingerprint: String,
    /// Connection state.
    pub state: PeerState,
    /// Its circuit breaker.
    #[serde(default = "BreakerState::usual")]
    pub circuit_breaker: BreakerState,
    /// Number of established lanes for transfers, tunnels and pings.
    pub lanes: u32,
    /// Whether the payload of its transfer lanes is encrypted; null if there are none.
    pub encrypted: Option<bool>,
    /// When a transfer lane last came up or went down; null if that has never happened.
    pub changed_at: Option<Timestamp>,
    /// The error that closed the last lane, unless it closed cleanly.
    pub last_error: Option<String>,
    /// Time of `last_error`. The error may have been resolved since.
    #[serde(default)]
    pub last_error_at: Option<Timestamp>,
    /// Measurements of all its paths together; null if nothing has been sent yet.
    #[serde(default)]
    pub path: Option<PeerPath>,
    /// Each path to the peer, except for relays that are not needed; absent if the dataplane has reported none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<crate::NetworkPath>,
    /// The forecast of the path's capacity towards the peer; absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forecast: Option<crate::RateForecast>,
}

/// The latest measurements of the network path to a peer, taken at this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PeerPath {
    /// Kind of path.
    pub mode: PathMode,
    /// The factor that limits its rate.
    pub limit: PathLimit,
    /// What this node waited for, if `limit` is `demand` or `short`; absent if it kept the lanes busy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender_limit: Option<SenderLimit>,
    /// Round-trip time of the busy lanes in microseconds; 0 if no lane was busy.
    pub rtt_us: u32,
    /// Minimum RTT in microseconds.
    pub rtt_min_us: u32,
    /// Fraction of bytes retransmitted.
    pub resent_share: f64,
    /// Bytes per second that the peer acknowledged.
    pub delivered_bytes_per_s: u64,
    /// Current rate limit for all lanes together; null if there is none.
    pub ceiling_bytes_per_s: Option<u64>,
    /// Configured rate limit for this peer's busy lanes; null if there is none.
    #[serde(default)]
    pub configured_bytes_per_s: Option<u64>,
    /// What enforces those rates; absent if the path is not paced, or if the node is older than 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pacing: Option<PacingMethod>,
    /// Congestion control of its lanes, by the kernel's name; null = unknown.
    #[serde(default)]
    pub congestion: Option<String>,
    /// Number of lanes with data to send.
    pub busy_lanes: u16,
    /// Number of times that the mode has changed.
    pub mode_transitions: u32,
    /// Time of the measurement.
    pub measured_at: Timestamp,
}

/// What enforces the rate of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum PacingMethod {
    /// Each lane's socket keeps to its share of the rate.
    Sockets,
    /// In addition, an eBPF program limits all lanes together.
    Ebpf,
}

/// Kind of network path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum PathMode {
    /// Low RTT: only the kernel's congestion control applies.
    Datacenter,
    /// High RTT: the lanes are paced together.
    Internet,
}

/// The factor that limits the rate on a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum PathLimit {
    /// Nothing was measured yet.
    Unknown,
    /// The path has a low RTT and is not paced.
    Short,
    /// No queue has built up yet, and the lanes' windows are still growing.
    Searching,
    /// The bottleneck is saturated, so the rate was lowered.
    Queue,
    /// Packet loss is higher than usual, so the rate was lowered.
    Loss,
    /// The bottleneck has headroom, so the rate is being raised.
    Room,
    /// The sender is app-limited: it does not always have data to send.
    Demand,
    /// A configured rate limit, for the path or for all transfers on it.
    Configured,
    /// The receiver cannot accept data any faster.
    Receiver,
    /// The lanes' send buffers are smaller than the bandwidth-delay product.
    Buffer,
    /// The lanes' congestion control treats random packet loss as congestion.
    Losses,
    /// There is data to send, but none is delivered.
    Silent,
}

impl PathLimit {
    /// An explanation for the operator.
    #[must_use]
    pub fn verdict(self) -> &'static str {
        match self {
            Self::Unknown => "nothing was measured yet: send something first",
            Self::Silent => "no data is delivered: the link is down, or the peer or its disk is stalled",
            Self::Short => "the path is short: only the kernel and the two hosts limit the rate",
            Self::Searching => {
                "no queue yet: the lanes' congestion windows are still growing; on a lossy path they may remain the limit"
            }
            Self::Queue => {
                "the link is full: a queue built up at its bottleneck, and the rate was lowered to the delivery rate"
            }
            Self::Loss => {
                "the link drops more packets than usual without queueing, as a policer does: the rate was lowered"
            }
            Self::Room => "the link is nearly full: the rate is being raised until a queue shows",
            Self::Demand => {
                "this node: it did not always have data to send; check its disk, its cores and the file sizes"
            }
            Self::Configured => {
                "a configured limit: that of the transfers (`dwcp limit`), `transport.pacing_rate`, \
                 `transport.bandwidth_limit`, the `bandwidth_limit` of the peer or of an uplink, or `classes.bulk.flow_rate`"
            }
            Self::Receiver => {
                "the receiver cannot keep up: check its disk and cores, and on a long path its \
                 `transport.recv_buffer_size` and `net.ipv4.tcp_rmem`"
            }
            Self::Buffer => {
                "the lanes' send buffers are too small for the path: see `transport.send_buffer_size` and \
                 `net.ipv4.tcp_wmem`"
            }
            Self::Losses => {
                "packet loss: the lanes' congestion control slows down at each loss, while BBR does not: run \
                 `modprobe tcp_bbr`, and set `transport.congestion_algorithm` to `auto` or `bbr`"
            }
        }
    }
}

/// The reason why the sending node did not keep a path's lanes busy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SenderLimit {
    /// Hashing, compression, delta encoding or encryption.
    Cpu,
    /// Reading large files.
    Storage,
    /// Too few send buffers for the lanes.
    BufferMemory,
    /// Scanning directories and reading small files, or the writer of a stream.
    Source,
    /// Too many files that the receiver has not confirmed.
    Confirmations,
    /// A reason that a later version added.
    #[serde(other)]
    Other,
}

impl SenderLimit {
    /// An explanation for the operator.
    #[must_use]
    pub fn explanation(self) -> &'static str {
        match self {
            Self::Cpu => {
                "this node's CPU: the lanes waited for chunks to be encoded and encrypted; see `dataplane.workers` \
                 and the compression settings"
            }
            Self::Storage => "this node's disk: the lanes waited for chunks to be read",
            Self::BufferMemory => {
                "this node's buffer memory: some lanes had no buffer to send from; raise `dataplane.buffer_memory`"
            }
            Self::Source => {
                "the source: the lanes waited for directories and small files to be read, or for a stream's writer"
            }
            Self::Confirmations => {
                "the receiver's confirmations: the limit of files in flight was reached; check the receiver's disk"
            }
            Self::Other => PathLimit::Demand.verdict(),
        }
    }
}

/// Connection state of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum PeerState {
    /// At least one lane is established.
    Up,
    /// No lane is established or needed.
    Idle,
    /// No lane is established, and the last dial or lane failed.
    Down,
}

impl PeerState {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Idle => "idle",
            Self::Down => "down",
        }
    }
}
