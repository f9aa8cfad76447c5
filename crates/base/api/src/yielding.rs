//! Work that gives way to the deadline of another member of its site.
use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// Work of this node that gives way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct YieldingWork {
    /// `transfer`, `order`, or `fetch` for a transfer that a peer has started.
    pub kind: String,
    /// Its ID on this node.
    pub id: u64,
    /// The deadline, and the rate that is left.
    pub yields: Yield,
}

/// The deadline of another member of the site, to which some work gives way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Yield {
    /// Name of that member.
    pub member: String,
    /// What has the deadline: `transfer`, `order`, or `fetch` for a transfer that a peer has started.
    pub kind: String,
    /// Its ID on that member.
    pub id: u64,
    /// The deadline.
    pub deadline: Timestamp,
    /// Whether the deadline is promised.
    pub promised: bool,
    /// The cap on the wire for all work that yields on the same path.
    pub cap_bytes_per_s: u64,
    /// Who chose the cap: `model`, `heuristic`, or `shield` if a promise has fallen behind.
    pub chosen_by: String,
}
