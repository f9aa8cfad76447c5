//! Backups of the state database.
use serde::{Deserialize, Serialize};

use crate::SchemaName;
use crate::schema::documents;

documents!(BackupCheck = "dwcp.backup-verdict/1");

/// Response of `POST /api/v1/dwcp/restore`: the backup is intact and compatible with this version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = BackupVerdict))]
pub struct BackupCheck {
    /// `dwcp.backup-verdict/1`.
    pub schema: SchemaName,
    /// Version of the backup's database schema.
    pub layout: u64,
    /// Number of transfers in it.
    pub transfers: u64,
    /// Number of unfinished transfers.
    pub unfinished: u64,
    /// Whether the backup will be restored at the next start of control; false if it was only verified.
    pub waits_for_restart: bool,
    /// The transfers that a restore pauses, unless the node knows that they have ended since the backup.
    #[serde(default)]
    pub paused_transfers: Vec<PausedWork>,
    /// The watches that a restore pauses.
    #[serde(default)]
    pub paused_watches: Vec<PausedWork>,
}

/// A transfer or a watch in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PausedWork {
    /// The ID with which it is resumed.
    pub id: u64,
    /// Its direction and paths, for display.
    pub summary: String,
}
