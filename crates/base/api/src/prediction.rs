//! Bandwidth forecasts, their scores, and the ETA of a transfer.
use serde::{Deserialize, Serialize};

use crate::SchemaName;
use crate::schema::documents;

documents!(PredictionStats = "dwcp.prediction/1", RateTraceList = "dwcp.rate-traces/1");

/// The remaining time of a running transfer, counted from the time of the response.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransferEta {
    /// The median.
    pub seconds: f64,
    /// The earliest time in the interval.
    pub low_seconds: f64,
    /// The latest time in the interval.
    pub high_seconds: f64,
    /// The share of transfers that should end within their interval.
    pub confidence: f64,
    /// The rate that the ETA assumes.
    pub basis: EtaBasis,
}

/// The rate that an ETA assumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum EtaBasis {
    /// The forecast of the link, which is the bottleneck.
    Forecast,
    /// The rate of the last seconds, because the link is not the bottleneck or has too little history.
    RecentRate,
}

/// A forecast of a link's mean capacity over a horizon, in bytes on the wire. Configured limits are not applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RateForecast {
    /// The median.
    pub bytes_per_s: u64,
    /// The lower end of the interval.
    pub low_bytes_per_s: u64,
    /// The upper end of the interval.
    pub high_bytes_per_s: u64,
    /// The share of outcomes that the interval should contain.
    pub confidence: f64,
    /// The period that the forecast covers, starting now.
    pub horizon_seconds: u64,
    /// Whether the link was never seen full, so that its capacity may be far higher.
    pub lower_bound: bool,
    /// The time since the last measurement behind the forecast.
    pub age_seconds: u64,
    /// `heuristic` or `model`.
    pub source: String,
    /// The ID of the model, if it made the forecast.
    pub model: Option<String>,
    /// Why the heuristic made the forecast in the model's place: `missing`, `not_finite`, `out_of_range` or `overrun`.
    pub fallback: Option<String>,
}

/// Response of `GET /api/v1/dwcp/stats/prediction`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PredictionStats {
    /// `dwcp.prediction/1`.
    pub schema: SchemaName,
    /// The rule that makes forecasts now: `heuristic` or `model`.
    pub source: String,
    /// The ID of the model that runs, even if only in shadow mode.
    pub model: Option<String>,
    /// Forecasts for datacenter paths since control started. A link gets one after each bin in which it was measured.
    pub datacenter_predictions: u64,
    /// The same for all other links.
    pub internet_predictions: u64,
    /// Lasting shifts of a rate or an RTT since control started.
    pub drifts: u64,
    /// The heuristic's scores; null until 100 forecasts were scored.
    pub heuristic_scores: Option<ForecastScores>,
    /// The model's scores; null until 100 forecasts were scored, or if no model runs.
    pub model_scores: Option<ForecastScores>,
    /// Finished transfers since control started, of which one ETA each was compared with the outcome.
    pub etas_scored: u64,
    /// How many of them ended within the interval.
    pub etas_covered: u64,
    /// All links that have carried a transfer.
    pub links: Vec<LinkForecast>,
}

/// The scores of the last 1,000 forecasts on all links.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ForecastScores {
    /// One minus the mean relative error, with each error capped at 1.
    pub accuracy: f64,
    /// The share of the last value's error that the forecasts avoided, from -1 to 1.
    pub skill: f64,
    /// The share of outcomes inside their interval.
    pub coverage: f64,
    /// The number of forecasts behind these scores.
    pub forecasts: u64,
}

/// The measurement and the forecast of one link.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LinkForecast {
    /// `uplink`, `downlink`, `to-PEER` or `from-PEER`.
    pub name: String,
    /// Bytes on the wire per second over about the last 20 seconds; null while the link is idle.
    pub measured_bytes_per_s: Option<u64>,
    /// The number of stored bins in which its capacity was measured.
    pub bins: u64,
    /// The forecast; null if the capacity is unknown.
    pub forecast: Option<RateForecast>,
}

/// Response of `GET /api/v1/dwcp/prediction/traces`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RateTraceList {
    /// `dwcp.rate-traces/1`.
    pub schema: SchemaName,
    /// One trace for each link whose capacity was measured in at least two bins.
    pub traces: Vec<RateTrace>,
}

/// The stored capacities of one link, in a format that `dwcp ml eval` and `dwcp ml retrain` read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RateTrace {
    /// The name of the link.
    pub name: String,
    /// Lines of `seconds Mbit/s`, with the time in seconds since the Unix epoch.
    pub text: String,
}

impl RateTrace {
    /// A file name for the trace. It never contains a path separator, whatever the daemon has sent.
    #[must_use]
    pub fn file_name(&self) -> String {
        let is_unsafe = |c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c);
        format!("{}.txt", self.name.replace(is_unsafe, "_"))
    }
}
