//! What other nodes may reach on this node.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{PeerInvitation, SchemaName};

documents!(AccessList = "dwcp.access/1",);

/// Response of `GET /api/v1/dwcp/access`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AccessList {
    /// `dwcp.access/1`.
    pub schema: SchemaName,
    /// Every peer, and every other member of the cluster.
    pub nodes: Vec<NodeAccess>,
    /// The invitations that a node can still accept.
    pub invitations: Vec<PeerInvitation>,
}

/// The rights of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeAccess {
    /// Its name on this node.
    pub name: String,
    /// Its fingerprint.
    pub identity: String,
    /// Whether it is a configured peer.
    pub peer: bool,
    /// Its name in the cluster, if it is a member.
    pub member: Option<String>,
    /// What it may use.
    pub rights: Vec<AccessRight>,
}

/// One thing that a node may use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AccessRight {
    /// `export`, `pool` or `tunnel`. `orders` is an export that `within` closes to the node's own transfers.
    pub kind: String,
    /// The name of the export or pool, or the entry of `tunnels.allow`.
    pub name: String,
    /// `read`, `write` or `read-write`; `store` for a pool, and `connect` for a tunnel.
    pub access: String,
    /// The directory of the export or pool.
    pub path: Option<String>,
    /// Whether the export is privileged.
    pub privileged: bool,
    /// Why the node has the right: `name`, `all-peers` or `members`.
    pub basis: String,
    /// How the operator ends the right.
    pub removal: String,
}
