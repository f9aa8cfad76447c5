//! Chunk latency by stage, measured on a sample of chunks.
use serde::{Deserialize, Serialize};

use crate::SchemaName;
use crate::schema::documents;

documents!(LatencyReport = "dwcp.latency/1");

/// Query of `GET /api/v1/dwcp/debug/latency`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct LatencyQuery {
    /// Only chunks of the transfer with this ID. The transfer must have been started by this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<u64>,
    /// Only chunks to and from this peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
}

/// Response of `GET /api/v1/dwcp/debug/latency`: the latency of each worker's most recently sampled chunks, at most 128
/// per worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LatencyReport {
    /// `dwcp.latency/1`.
    pub schema: SchemaName,
    /// Sent chunks, timed from the read at this node to the peer's acknowledgement.
    pub sent: LatencyBreakdown,
    /// Received chunks, timed from their announcement to their write at this node.
    pub received: LatencyBreakdown,
}

/// The chunks of one direction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LatencyBreakdown {
    /// Number of chunks timed.
    pub chunks: u64,
    /// The stages, in the order in which a chunk passes through them. Their `sum_ns` values add up to that of `total`.
    pub stages: Vec<StageTimes>,
    /// From the start of the first stage to the end of the last.
    pub total: StageTimes,
    /// Up to 16 recent chunks, newest first.
    pub latest: Vec<ChunkTimes>,
}

/// Latency of one stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StageTimes {
    /// Name of the stage, or `total`. Sent chunks pass through read, hash, queue, code (compression), socket and
    /// acknowledgement. Received chunks pass through buffer, receive, check, decode, place, hash and write.
    pub stage: String,
    /// Median in nanoseconds; 0 without chunks.
    pub p50_ns: u64,
    /// 99th percentile in nanoseconds.
    pub p99_ns: u64,
    /// Sum over all chunks.
    pub sum_ns: u64,
}

/// One chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ChunkTimes {
    /// The worker that handled it.
    pub worker: u16,
    /// The peer; null if it is no longer configured.
    pub peer: Option<String>,
    /// Transfer ID; null if the peer started the transfer.
    pub job: Option<u64>,
    /// Uncompressed size in bytes.
    pub bytes: u64,
    /// Milliseconds since its last stage ended.
    pub age_ms: u64,
    /// Nanoseconds of each stage.
    pub stages_ns: Vec<u64>,
    /// Their sum.
    pub total_ns: u64,
}
