//! `/health`, `/ready` and `/live`. The health response includes every form that existing probes expect.
use serde::{Deserialize, Serialize};

use crate::{PathText, Timestamp};

/// Response of `GET /health`: 200 while healthy or degraded, 503 when unhealthy.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Health {
    /// Health of the whole node.
    pub status: HealthStatus,
    /// Version of the configuration's dialect.
    pub version: String,
    /// Software version.
    pub build_version: String,
    /// Whether the configuration allows new transfers.
    pub enabled: bool,
    /// Seconds since control started.
    pub uptime_seconds: u64,
    /// Whether all enabled components are healthy.
    pub components_healthy: bool,
    /// Short names of the components that are not healthy.
    pub unhealthy_components: Vec<String>,
    /// Whether the node is trying to repair itself.
    pub recovery_in_progress: bool,
    /// The circuit breaker.
    pub circuit_breaker: BreakerState,
    /// Health of each component.
    pub components: Components,
    /// The failure; for a degraded node, its first problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Health of the store, the dataplane and each worker; only with `?verbose=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<Vec<PartHealth>>,
    /// Up to 20 recent errors; only with `?verbose=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recent_errors: Option<Vec<RecentError>>,
    /// Configuration status; only with `?verbose=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configuration: Option<ConfigurationStatus>,
    /// Performance summary; only with `?verbose=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub performance: Option<Performance>,
}

/// State of the whole node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum HealthStatus {
    /// Every enabled component works.
    Healthy,
    /// Transfers work, but an enabled component does not.
    Degraded,
    /// Transfers do not work.
    Unhealthy,
}

impl HealthStatus {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unhealthy => "unhealthy",
        }
    }
}

/// State of one component.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ComponentState {
    /// Works.
    Healthy,
    /// Works in part.
    Degraded,
    /// Does not work.
    Unhealthy,
    /// Is being repaired.
    Recovering,
    /// Has not finished starting.
    Starting,
    /// Turned off, or not part of this version.
    Disabled,
}

/// State of the circuit breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum BreakerState {
    /// Work proceeds normally.
    Closed,
    /// Only probes are allowed.
    HalfOpen,
    /// Work waits.
    Open,
}

impl BreakerState {
    /// The default for a daemon that does not report the state.
    pub(crate) fn usual() -> Self {
        Self::Closed
    }

    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::HalfOpen => "half-open",
            Self::Open => "open",
        }
    }
}

/// The health of every component, both in the short form that older probes read and in the long form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Components {
    /// Short form of `amst_transport`.
    pub transport: ComponentState,
    /// Short form of `hde_compression`.
    pub compression: ComponentState,
    /// The same as the top-level `circuit_breaker`.
    pub circuit_breaker: BreakerState,
    /// Lanes and sessions.
    pub amst_transport: ComponentHealth,
    /// Compression.
    pub hde_compression: ComponentHealth,
    /// Prediction.
    pub pba_prediction: ComponentHealth,
    /// State synchronisation.
    pub ass_sync: ComponentHealth,
    /// Consensus.
    pub acp_consensus: ComponentHealth,
    /// Placement.
    pub itp_placement: ComponentHealth,
}

/// One component in the long form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ComponentHealth {
    /// Its state.
    pub status: ComponentState,
    /// The reason for the state, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// A part of a component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartHealth {
    /// `store`, `dataplane`, `worker N`.
    pub name: String,
    /// Its state.
    pub status: ComponentState,
    /// The reason for the state, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// A recent error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RecentError {
    /// When it occurred.
    pub timestamp: Timestamp,
    /// The component in which it occurred.
    pub component: String,
    /// Kind of error.
    #[serde(rename = "type")]
    pub kind: String,
    /// Human-readable description.
    pub message: String,
}

/// Status of the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConfigurationStatus {
    /// The file; null when defaults are used.
    pub source: Option<PathText>,
    /// `canonical`, or `former` if keys use the names of another dialect, which `dwcp config migrate` converts.
    pub dialect: String,
    /// When it was loaded.
    pub loaded_at: Timestamp,
    /// Digest of its content in hexadecimal digits.
    pub hash: String,
    /// Problems that do not make the configuration invalid.
    pub warnings: Vec<String>,
    /// Keys whose new values take effect only after a restart.
    pub restart_required: Vec<String>,
}

/// A performance summary.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Performance {
    /// Bytes per second, both directions.
    pub throughput_bytes: u64,
    /// Latency of requests to control over the last five minutes, in milliseconds.
    pub latency_ms: LatencyMs,
    /// Fraction of finished transfers that failed, 0 to 1.
    pub error_rate: f64,
    /// Uncompressed bytes divided by wire bytes; null until known.
    pub compression_ratio: Option<f64>,
    /// Number of established lanes.
    pub active_streams: u32,
    /// CPU usage of both daemons, in percent of one core.
    pub cpu_percent: f64,
    /// Resident memory of both daemons.
    pub memory_bytes: u64,
}

/// Percentiles in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LatencyMs {
    /// Median.
    pub p50: f64,
    /// 95th percentile.
    pub p95: f64,
    /// 99th percentile.
    pub p99: f64,
}

/// Response of `GET /ready`: 200 when ready, else 503.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Ready {
    /// Whether work is accepted.
    pub ready: bool,
    /// Why the node is not ready; empty if it is.
    #[serde(default)]
    pub reasons: Vec<String>,
}

/// Response of `GET /live`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Live {
    /// Always true.
    pub live: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fields that existing probes read.
    const HEALTHY: &str = r#"{"status":"healthy","version":"2.0","build_version":"3.0.0","enabled":true,
        "uptime_seconds":3600,"components_healthy":true,"unhealthy_components":[],"recovery_in_progress":false,
        "circuit_breaker":"closed","components":{"transport":"healthy","compression":"healthy",
        "circuit_breaker":"closed","amst_transport":{"status":"healthy"},"hde_compression":{"status":"healthy"},
        "pba_prediction":{"status":"disabled"},"ass_sync":{"status":"disabled"},
        "acp_consensus":{"status":"disabled"},"itp_placement":{"status":"disabled"}}}"#;

    #[test]
    fn the_document_is_the_one_that_probes_know() {
        let known: serde_json::Value = serde_json::from_str(HEALTHY).unwrap();
        let health: Health = serde_json::from_str(HEALTHY).unwrap();
        assert_eq!(serde_json::to_value(&health).unwrap(), known);
        assert_eq!(serde_json::to_value(BreakerState::HalfOpen).unwrap(), "half-open");
    }
}
