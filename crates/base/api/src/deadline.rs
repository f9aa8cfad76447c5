//! A transfer's deadline.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{SchemaName, Timestamp};

documents!(TransferQuote = "dwcp.transfer-quote/1");

/// The response of `POST /api/v1/dwcp/transfers/quote`. It reserves nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransferQuote {
    /// `dwcp.transfer-quote/1`.
    pub schema: SchemaName,
    /// The verdict that the deadline would get now.
    pub deadline: TransferDeadline,
    /// The expected size on the wire, without any gain from deltas.
    pub bytes_wire: u64,
}

/// A transfer's deadline and its outlook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransferDeadline {
    /// When the transfer should have ended.
    pub at: Timestamp,
    /// Whether the deadline can be met, or was met.
    pub state: DeadlineState,
    /// Whether the node has reserved bandwidth for it. A later deadline cannot take that reservation.
    pub promised: bool,
    /// The earliest deadline that the node could promise; null if it is unknown or the outcome is decided.
    pub earliest_at: Option<Timestamp>,
    /// Why the state is `at_risk`, `infeasible` or `unknown`.
    pub reason: Option<String>,
}

/// The outlook or the outcome of a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DeadlineState {
    /// The transfer ends in time even at the low end of the bandwidth forecast.
    Feasible,
    /// The transfer ends in time only if the link does as well as expected, or if it speeds up.
    AtRisk,
    /// The transfer is expected to be late.
    Infeasible,
    /// The size of the transfer or the rate of the link is not known yet.
    Unknown,
    /// The transfer ended in time as `done` or `partial`.
    Met,
    /// The deadline has passed, or the transfer failed. A late transfer continues.
    Missed,
    /// The transfer was cancelled before its deadline.
    Cancelled,
}

impl DeadlineState {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Feasible => "feasible",
            Self::AtRisk => "at_risk",
            Self::Infeasible => "infeasible",
            Self::Unknown => "unknown",
            Self::Met => "met",
            Self::Missed => "missed",
            Self::Cancelled => "cancelled",
        }
    }
}
