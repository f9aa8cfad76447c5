//! Baselines: stored versions of sent files, against which later versions are sent as deltas.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{PathText, SchemaName, Timestamp};

documents!(BaselineList = "dwcp.baselines/1");

/// Response of `GET` and `DELETE /api/v1/dwcp/hde/baselines`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BaselineList {
    /// `dwcp.baselines/1`.
    pub schema: SchemaName,
    /// One entry per file, most recently used first.
    pub objects: Vec<BaselineObject>,
    /// Total number of versions.
    pub versions: u64,
    /// Their size on disk.
    pub bytes: u64,
    /// Number of versions that this request deleted.
    pub deleted_versions: u64,
    /// Size of the deleted versions.
    pub deleted_bytes: u64,
}

/// The stored versions of one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BaselineObject {
    /// Source path; null for the group of versions whose path is unknown.
    pub path: Option<PathText>,
    /// Number of versions.
    pub versions: u32,
    /// Number of versions stored as a delta against a newer one.
    pub packed: u32,
    /// Their size on disk.
    pub bytes: u64,
    /// When the newest version was stored.
    pub kept: Timestamp,
    /// When a version was last used.
    pub used: Timestamp,
}

/// Query of `DELETE /api/v1/dwcp/hde/baselines`. Versions that match all conditions are deleted, least recently used
/// first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct BaselineQuery {
    /// Total size of the versions that may remain; the default is 0.
    pub keep_bytes: Option<u64>,
    /// Only versions unused for this many seconds.
    pub unused_seconds: Option<u64>,
    /// Only versions of this file, or of files under this directory. Write the path as the baseline list shows it.
    pub path: Option<String>,
}
