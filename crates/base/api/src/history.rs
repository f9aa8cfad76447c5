//! History of the node's performance and of its rate and lane allocations.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{SchemaName, Timestamp};

documents!(
    PerformanceHistory = "dwcp.history.performance/1",
    AllocationHistory = "dwcp.history.allocations/1",
    RateHistory = "dwcp.history.rates/1"
);

/// Response of `GET /api/v1/dwcp/history/rates`: the traffic of transfers and orders on the wire. Each list has one
/// value per second, oldest first, for the last five minutes or since control started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RateHistory {
    /// `dwcp.history.rates/1`.
    pub schema: SchemaName,
    /// The send rates.
    pub sent_bytes_per_s: Vec<u64>,
    /// The receive rates.
    pub received_bytes_per_s: Vec<u64>,
}

/// Query of `GET /api/v1/dwcp/history/performance`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct PerformanceQuery {
    /// How far back to go, in seconds; the default is one day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(minimum = 60, maximum = 31622400))]
    pub seconds: Option<u32>,
    /// Maximum number of points; the default is 48. Each point covers at least a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(minimum = 1, maximum = 1440))]
    pub points: Option<u16>,
}

impl PerformanceQuery {
    /// Default of `seconds`.
    pub const SECONDS_DEFAULT: u32 = 86_400;
    /// Valid range of `seconds`: a minute to a year.
    pub const SECONDS: std::ops::RangeInclusive<u32> = 60..=31_622_400;
    /// Default of `points`.
    pub const POINTS_DEFAULT: u16 = 48;
    /// Valid range of `points`: up to one per minute of a day.
    pub const POINTS: std::ops::RangeInclusive<u16> = 1..=1440;
}

/// Response of `GET /api/v1/dwcp/history/performance`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PerformanceHistory {
    /// `dwcp.history.performance/1`.
    pub schema: SchemaName,
    /// Oldest first. A gap means that control was not running.
    pub points: Vec<PerformancePoint>,
}

/// The node's performance during one interval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PerformancePoint {
    /// Start of the interval.
    pub timestamp: Timestamp,
    /// Seconds of the interval during which control was running.
    pub seconds: f64,
    /// Uncompressed bytes per second that receivers acknowledged.
    pub sent_bytes_per_s: u64,
    /// Uncompressed bytes per second that were received and written.
    pub received_bytes_per_s: u64,
    /// Finished transfers, successful or not, excluding cancelled ones.
    pub requests: u64,
    /// Transfers that failed, wholly or in part.
    pub errors: u64,
    /// Original bytes divided by compressed bytes; null if nothing was compressed.
    pub compression_ratio: Option<f64>,
    /// Peak number of lanes.
    pub lanes: u64,
    /// Median time from queueing a send to its completion, as the upper bound of its histogram bucket; null if there
    /// were no sends.
    pub latency_p50_ms: Option<f64>,
    /// 99th percentile of the same.
    pub latency_p99_ms: Option<f64>,
}

/// Query of `GET /api/v1/dwcp/history/allocations`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct AllocationQuery {
    /// How far back to go, in seconds; the default is 30 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(minimum = 60, maximum = 31622400))]
    pub seconds: Option<u32>,
}

impl AllocationQuery {
    /// Default of `seconds`.
    pub const SECONDS_DEFAULT: u32 = 30 * 86_400;
    /// Maximum number of changes in one response.
    pub const LIMIT: u16 = 1000;
}

/// Response of `GET /api/v1/dwcp/history/allocations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AllocationHistory {
    /// `dwcp.history.allocations/1`.
    pub schema: SchemaName,
    /// Newest first, at most 1000.
    pub changes: Vec<AllocationChange>,
}

/// A change to an allocation. Rates are in bytes per second, and null means no limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AllocationChange {
    /// When it took effect.
    pub timestamp: Timestamp,
    /// `node`, `peer` or `class`.
    pub scope: String,
    /// Name of the peer or class; empty for the node.
    pub name: String,
    /// False if the allocation was removed.
    pub given: bool,
    /// Aggregate rate limit. Depending on `scope`, it covers all lanes, all lanes to the peer, or all packets of the
    /// class to one address.
    pub rate_bytes_per_s: Option<u64>,
    /// Rate limit for each connection of the class.
    pub flow_rate_bytes_per_s: Option<u64>,
    /// Minimum number of lanes under load.
    pub lanes_min: Option<u64>,
    /// Maximum number of lanes.
    pub lanes_max: Option<u64>,
}
