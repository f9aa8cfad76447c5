//! The answer to `dwcp confirm`.
use serde::{Deserialize, Serialize};

use crate::SchemaName;
use crate::schema::documents;

documents!(Confirmation = "dwcp.confirmation/1");

/// Response of `POST /api/v1/dwcp/confirmations/{token}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Confirmation {
    /// `dwcp.confirmation/1`.
    pub schema: SchemaName,
    /// A description of each change that has been accepted.
    pub changes: Vec<String>,
}
