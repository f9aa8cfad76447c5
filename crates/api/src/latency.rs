//! Chunk latency by stage, measured on a sample of chunks.
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::SchemaName;
use crate::schema::documents;

documents!(LatencyReport = "dwcp.latency/1");

/// Query of `GET /api/v1/dwcp/debug/latency`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct LatencyQuery {
    /// Only chunks of this transfer of this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<u64>,
    /// Only chunks to and from this peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
}

/// Response of `GET /api/v1/dwcp/debug/latency`: the newest timed chunks of each worker, at most 128.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LatencyReport {
    /// `dwcp.latency/1`.
    pub schema: SchemaName,
    /// From the read at this node to the peer's acknowledgement.
    pub sent: LatencyBreakdown,
    /// From the announcement of a chunk to its write at this node.
    pub received: LatencyBreakdown,
}

/// The chunks of one direction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LatencyBreakdown {
    /// Number of chunks timed.
    pub chunks: u64,
    /// Stages in the order that a chunk passes them. Their sums add up to the sum of `total`.
    pub stages: Vec<StageTimes>,
    /// From the start of the first stage to the end of the last.
    pub total: StageTimes,
    /// Up to 16 recent chunks, newest first.
    pub latest: Vec<ChunkTimes>,
}

/// Latency of one stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StageTimes {
    /// read, hash, queue, code, socket, acknowledgement; buffer, receive, check, decode, place, hash, write; total.
    pub stage: String,
    /// Median in nanoseconds; 0 without chunks.
    pub p50_ns: u64,
    /// 99th percentile in nanoseconds.
    pub p99_ns: u64,
    /// Sum over all chunks.
    pub sum_ns: u64,
}

/// One chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChunkTimes {
    /// The worker that handled it.
    pub worker: u16,
    /// The peer; null if it is no longer configured.
    pub peer: Option<String>,
    /// Transfer ID; null if the peer started the transfer.
    pub job: Option<u64>,
    /// Plain bytes.
    pub bytes: u64,
    /// Milliseconds since its last stage ended.
    pub age_ms: u64,
    /// Nanoseconds of each stage.
    pub stages_ns: Vec<u64>,
    /// Their sum.
    pub total_ns: u64,
}
