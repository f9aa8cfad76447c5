//! Circuit breakers: one for the node and one for each peer.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{BreakerState, SchemaName};

documents!(CircuitBreakers = "dwcp.circuit-breakers/1", BreakerReset = "dwcp.circuit-breaker-reset/1");

/// Response of `GET /api/v1/dwcp/circuit-breakers`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CircuitBreakers {
    /// `dwcp.circuit-breakers/1`.
    pub schema: SchemaName,
    /// The node's breaker, which applies to every transfer. It opens if the dataplane fails repeatedly.
    pub node: BreakerStats,
    /// The peers' breakers, sorted by name. Each opens if attempts to its peer are interrupted repeatedly.
    pub peers: Vec<PeerBreaker>,
}

/// One circuit breaker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = BreakerFigures))]
pub struct BreakerStats {
    /// Its state.
    pub state: BreakerState,
    /// Failures since control started.
    pub failures: u64,
    /// Seconds until a probe is allowed; null unless the breaker is open.
    pub probes_in_seconds: Option<u64>,
}

/// The circuit breaker of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PeerBreaker {
    /// Name of the peer.
    pub peer: String,
    /// Its breaker.
    #[serde(flatten)]
    pub breaker: BreakerStats,
}

/// Query of `POST /circuit-breaker/reset`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct BreakerResetQuery {
    /// Reset only this peer's breaker. If absent, all are reset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
}

/// Response of `POST /circuit-breaker/reset`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BreakerReset {
    /// `dwcp.circuit-breaker-reset/1`.
    pub schema: SchemaName,
    /// State of the given peer's breaker before the reset. If no peer was given, that of the node's breaker.
    pub previous: BreakerState,
    /// Current state.
    pub state: BreakerState,
}
