//! The node summary that `dwcp status` prints.
use serde::{Deserialize, Serialize};

use crate::SchemaName;
use crate::schema::documents;

documents!(Status = "dwcp.status/1");

/// Response of `GET /api/v1/dwcp/status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Status {
    /// `dwcp.status/1`.
    pub schema: SchemaName,
    /// Whether the configuration allows new transfers.
    pub enabled: bool,
    /// Version of the configuration's dialect.
    pub version: String,
    /// `phase1`: the node transfers data. `phase3`: it also runs consensus in a cluster. `phase2` is not used,
    /// because every node predicts bandwidth.
    pub phase: String,
    /// The mode in use.
    pub mode: Mode,
    /// Name of the node.
    pub node_id: String,
    /// The node's name in its cluster, if that differs from `node_id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_name: Option<String>,
    /// SHA-256 of the node's certificate, which peers list as its identity; null until the dataplane reports it.
    pub fingerprint: Option<String>,
    /// production, staging or development.
    pub environment: String,
    /// Software version.
    pub build_version: String,
    /// Control's state directory; null if the daemon is too old to report it.
    pub state_directory: Option<String>,
    /// Seconds since control started.
    pub uptime_seconds: u64,
    /// The share of this node's transfers on which learned models may act, 0 to 100.
    pub rollout_percentage: u8,
    /// Whether the node accepts no new work and has none left.
    pub drained: bool,
    /// Peer counts.
    pub peers: PeersTotal,
    /// Status of the dataplane.
    pub dataplane: DataplaneStatus,
    /// Number of established lanes, across all workers and peers.
    pub streams: u32,
    /// Transfers that this node started and that have not ended.
    pub transfers_active: u64,
    /// Transfers that peers started on this node and that have not ended.
    #[serde(default)]
    pub incoming_active: u64,
    /// The work that cannot advance. Work that only waits for its turn, or that an operator has paused, is not listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked: Vec<crate::WorkReport>,
    /// The failures since control started, the latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<crate::WorkReport>,
    /// Per worker, in order.
    pub cores: Vec<CoreStatus>,
}

/// The type of network that the node assumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Short, clean links.
    Datacenter,
    /// Long, lossy links.
    Internet,
    /// The type is chosen for each peer by measuring its path.
    Hybrid,
}

impl Mode {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Datacenter => "datacenter",
            Self::Internet => "internet",
            Self::Hybrid => "hybrid",
        }
    }
}

/// Peer counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PeersTotal {
    /// Configured.
    pub total: u32,
    /// With at least one lane.
    pub up: u32,
}

/// The dataplane as control sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataplaneStatus {
    /// Whether control is attached to the dataplane's shared-memory rings.
    pub connected: bool,
    /// Its process id; null when it is not connected.
    pub pid: Option<u32>,
    /// Number of restarts observed since control started.
    pub restarts: u64,
    /// Number of workers.
    pub workers: u16,
    /// Results of the run-time feature probe.
    pub features: Vec<Feature>,
}

/// An optional host feature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Feature {
    /// Such as `io_uring` or `hugepages`.
    pub name: String,
    /// Whether it is used.
    pub state: FeatureState,
    /// How it is used, or why it is not.
    pub reason: String,
}

/// Whether a feature is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum FeatureState {
    /// In use.
    On,
    /// Turned off by the configuration.
    Off,
    /// The host lacks or forbids it.
    Unavailable,
}

impl FeatureState {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Unavailable => "unavailable",
        }
    }
}

/// Current status of one worker.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = CoreFigures))]
pub struct CoreStatus {
    /// Number of the worker, from 0.
    pub worker: u16,
    /// The core that it is pinned to; null if it is not pinned.
    pub cpu: Option<u32>,
    /// Lanes that it carries.
    pub lanes: u32,
    /// Bytes sent since the dataplane started.
    pub bytes_sent: u64,
    /// Bytes received since the dataplane started.
    pub bytes_received: u64,
    /// Sent per second, over the last few seconds.
    pub send_rate_bytes_per_s: u64,
    /// Received per second, over the last few seconds.
    pub receive_rate_bytes_per_s: u64,
    /// Share of time that the worker did not sleep, 0 to 1; null until known.
    pub busy_ratio: Option<f64>,
}
