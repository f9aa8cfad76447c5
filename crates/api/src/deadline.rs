//! A transfer's deadline, and the statistics of the allocator that serves deadlines.
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::schema::documents;
use crate::{SchemaName, Timestamp, TransferId};

documents!(PlacementStats = "dwcp.placement/1");

/// A transfer's deadline and its outlook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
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

/// Response of `GET /api/v1/dwcp/stats/placement`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PlacementStats {
    /// `dwcp.placement/1`.
    pub schema: SchemaName,
    /// The value of `ml.allocator.mode`.
    pub mode: String,
    /// What ranks the transfers: `heuristic` or `model`.
    pub source: String,
    /// The deadlines of the transfers that have ended since control started.
    pub deadlines: DeadlineCounts,
    /// Unfinished transfers whose deadline is `at_risk` or `infeasible`.
    pub at_risk: u64,
    /// The share of promised deadlines that were met; null until 100 were decided.
    pub sla_compliance_ratio: Option<f64>,
    /// The gain in deadlines met over fair sharing, in replays of this node's transfers; null until 100 deadlines were
    /// replayed.
    pub optimization_ratio: Option<f64>,
    /// The peers that are known to be behind a common bottleneck.
    pub shared_bottleneck: Vec<String>,
    /// The transfers that are being sent.
    pub transfers: Vec<TransferAllocation>,
}

/// Counts of decided deadlines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeadlineCounts {
    /// Deadlines that were met.
    pub met: u64,
    /// Deadlines that were missed.
    pub missed: u64,
    /// Promised deadlines that were met.
    pub promises_kept: u64,
    /// Promised deadlines that were missed.
    pub promises_broken: u64,
}

/// What the allocator applies to one transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferAllocation {
    /// Transfer ID.
    pub id: TransferId,
    /// Name of the peer.
    pub peer: String,
    /// Its weight among the transfers to that peer; null if its priority sets the weight.
    pub weight: Option<u8>,
    /// The cap on its rate on the wire; null if there is none.
    pub cap_bytes_per_s: Option<u64>,
}
