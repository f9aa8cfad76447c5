//! The proofs of delivery that a node keeps.
use serde::{Deserialize, Serialize};

use crate::SchemaName;
use crate::schema::documents;

documents!(ProofList = "dwcp.proofs/1");

/// Response of `GET /api/v1/dwcp/proofs`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ProofList {
    /// `dwcp.proofs/1`.
    pub schema: SchemaName,
    /// The public key with which this node signs, in OpenSSH's format.
    pub ssh_key: String,
    /// The names of the proofs, oldest first: `TIME_to_PEER_ID` for a transfer of this node, and `TIME_from_PEER_ID` for one
    /// of a peer. `ID` is that of the transfer at its sender.
    pub proofs: Vec<String>,
}
