//! The work of a node that is blocked or has failed.
use serde::{Deserialize, Serialize};

use crate::{Cause, Timestamp};

/// All work of one kind that is blocked, or has failed, for one kind of cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkReport {
    /// The kind of work, such as `transfer`. The runbook lists the kinds; later versions add more.
    pub kind: String,
    /// The kind of the cause.
    pub cause: Cause,
    /// The number of blocked items, or of failures since control started.
    pub count: u64,
    /// Describes one of the blocked items, or the last failure.
    pub message: String,
    /// The time of the last failure; absent for blocked work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_at: Option<Timestamp>,
}
