//! The node's components, compression statistics, drain status and events.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{ComponentState, Mode, SchemaName, Timestamp, TransferId};

documents!(
    ComponentList = "dwcp.components/1",
    CompressionStats = "dwcp.compression-stats/1",
    DrainStatus = "dwcp.drain/1",
    EventList = "dwcp.events/1",
    LogLines = "dwcp.logs/1",
    ModeDocument = "dwcp.mode/1",
);

/// Response of `GET /api/v1/dwcp/components`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ComponentList {
    /// `dwcp.components/1`.
    pub schema: SchemaName,
    /// The six components, in a fixed order.
    pub components: Vec<ComponentStats>,
}

/// One component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = ComponentFigures))]
pub struct ComponentStats {
    /// amst, hde, pba, ass, acp or itp. Its metric names start with `dwcp_` and this ID.
    pub id: String,
    /// The name that the ID abbreviates.
    pub name: String,
    /// What the component does.
    pub function: String,
    /// Its state.
    pub state: ComponentState,
    /// The reason for the state, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// Response of `GET /api/v1/dwcp/hde/stats`: compression of outgoing chunks since the dataplane started.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CompressionStats {
    /// `dwcp.compression-stats/1`.
    pub schema: SchemaName,
    /// Whether compression is enabled.
    pub enabled: bool,
    /// The configured codec.
    pub algorithm: String,
    /// Original bytes divided by compressed bytes over five minutes; null until 1 MiB was compressed.
    pub ratio: Option<f64>,
    /// Percent saved over five minutes; null until 1 MiB was compressed.
    pub savings_percent: Option<f64>,
    /// Input bytes of the codecs.
    pub bytes_original: u64,
    /// Output bytes of the codecs, including deltas.
    pub bytes_compressed: u64,
    /// Original size of the chunks that were sent as deltas.
    pub delta_bytes_original: u64,
    /// Size of those deltas.
    pub delta_bytes_sent: u64,
    /// Fraction of files for which both the receiver and this node had a previous version; null before the first file.
    pub delta_hit_rate: Option<f64>,
    /// Delta chunks that this node could not decode and requested again in full.
    pub delta_chunks_unmade: u64,
    /// Number of baselines. A baseline is a stored version of a sent file that a receiver also has.
    pub baselines_synced: u64,
    /// Total size of the baselines.
    pub baseline_bytes: u64,
    /// Bytes of memory for dictionaries of small files.
    #[serde(default)]
    pub dictionary_size_bytes: u64,
    /// Statistics of chunks and packs by algorithm: raw, lz4, snappy, zstd, zstd-dictionary, delta or reference. Unused
    /// algorithms are omitted.
    #[serde(default)]
    pub algorithms: BTreeMap<String, AlgorithmStats>,
}

/// Statistics of one algorithm.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = AlgorithmFigures))]
pub struct AlgorithmStats {
    /// Number of chunks and packs.
    pub blocks: u64,
    /// Input bytes.
    pub bytes_in: u64,
    /// Output bytes.
    pub bytes_out: u64,
    /// Input bytes divided by output bytes.
    pub ratio: f64,
    /// CPU nanoseconds per input byte, including codec selection.
    pub ns_per_byte: f64,
}

/// Response of the drain routes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DrainStatus {
    /// `dwcp.drain/1`.
    pub schema: SchemaName,
    /// Whether the node neither accepts nor starts transfers.
    pub draining: bool,
    /// Whether the node is draining and nothing is still active.
    pub drained: bool,
    /// Number of active transfers that this node started.
    pub under_way: u64,
    /// Number of active transfers that peers started. Peers may start more.
    #[serde(default)]
    pub peer_transfers: u64,
    /// Number of open tunnel connections.
    #[serde(default)]
    pub connections: u64,
    /// Up to ten of the oldest active transfers.
    #[serde(default)]
    pub transfers: Vec<ActiveTransfer>,
    /// The peers that have lanes, listed while incoming transfers or tunnel connections are active. The peers that own
    /// those transfers and connections are among them.
    #[serde(default)]
    pub peers: Vec<String>,
    /// Number of transfers that wait until the drain is cancelled or the node starts again.
    pub waiting: u64,
    /// Whether a pending restore was cancelled because the node accepts transfers again.
    #[serde(default)]
    pub restore_given_up: bool,
}

/// A transfer that a draining node waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = TransferUnderWay))]
pub struct ActiveTransfer {
    /// Transfer ID.
    pub id: TransferId,
    /// Name of the peer.
    pub peer: String,
}

/// Request and response body of `/api/v1/dwcp/mode`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ModeDocument {
    /// `dwcp.mode/1`; optional in a request.
    #[serde(default = "ModeDocument::schema_name")]
    pub schema: SchemaName,
    /// The mode.
    pub mode: Mode,
}

impl ModeDocument {
    fn schema_name() -> SchemaName {
        Self::SCHEMA
    }
}

/// Response of `GET /api/v1/dwcp/events`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EventList {
    /// `dwcp.events/1`.
    pub schema: SchemaName,
    /// Oldest first. Only the last 1,000 are kept, and none survive a restart of control.
    pub events: Vec<NodeEvent>,
}

/// An event or log line.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeEvent {
    /// Increases with each event, even across restarts of control. Pass it as `after` to get later events.
    pub number: u64,
    /// When it occurred.
    pub timestamp: Timestamp,
    /// info, warn or error.
    pub level: String,
    /// The component that reported it.
    pub component: String,
    /// Human-readable description.
    pub message: String,
    /// The file and line of DWCP's source code that wrote the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// Structured details.
    pub fields: BTreeMap<String, serde_json::Value>,
}

/// Query of `GET /api/v1/dwcp/events` and `GET /api/v1/dwcp/logs`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct EventQuery {
    /// Only events with a higher number, oldest first. Use the last number of a response to get the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// Maximum number of events; the default is 100. Without `after`, the newest are returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(minimum = 1, maximum = 1000))]
    pub limit: Option<u16>,
    /// Only events of this component.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub component: Option<String>,
    /// Wait up to this many seconds for an event newer than `after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(minimum = 1, maximum = 25))]
    pub wait: Option<u16>,
}

impl EventQuery {
    /// Maximum of `limit`.
    pub const LIMIT_MAX: u16 = 1000;
    /// Default of `limit`.
    pub const LIMIT_DEFAULT: u16 = 100;
    /// Longest wait in seconds.
    pub const WAIT_MAX: u16 = 25;
}

/// Response of `GET /api/v1/dwcp/logs`: control's complete log. [`EventList`] has only the events that operators act
/// on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LogLines {
    /// `dwcp.logs/1`.
    pub schema: SchemaName,
    /// Oldest first. Only the last 2,000 are kept, and none survive a restart of control.
    pub lines: Vec<NodeEvent>,
}
