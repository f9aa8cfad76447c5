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
    /// Number of unfinished transfers, which will be restarted.
    pub unfinished: u64,
    /// Whether the backup will be restored at the next start of control; false if it was only verified.
    pub waits_for_restart: bool,
}
