//! The statistics of the allocator that serves deadlines, and of the placement of copies.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{SchemaName, TransferId, YieldingWork};

documents!(PlacementStats = "dwcp.placement/1");

/// Response of `GET /api/v1/dwcp/stats/placement`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlacementStats {
    /// `dwcp.placement/1`.
    pub schema: SchemaName,
    /// The value of `ml.allocator.mode`.
    pub mode: String,
    /// What decides how much a path yields: `heuristic` or `model`.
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
    /// The copies of data sets.
    #[serde(default)]
    pub copies: crate::CopyStats,
    /// The other members of this site that have reported what they send in the last seconds.
    #[serde(default)]
    pub neighbours: Vec<String>,
    /// The work that gives way to their deadlines.
    #[serde(default)]
    pub yielding: Vec<YieldingWork>,
}

/// Counts of decided deadlines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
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
