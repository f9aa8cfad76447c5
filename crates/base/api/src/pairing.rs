//! Invitations that pair two nodes, and the export that an invitation to a cluster asks for.
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{SchemaName, Timestamp};

documents!(
    PeerInvitation = "dwcp.peer-invitation/1",
    PeerInvitationList = "dwcp.peer-invitations/1",
    Pairing = "dwcp.pairing/1",
    ClusterInvitationTerms = "dwcp.cluster-invitation-terms/1",
);

/// Body of `POST /api/v1/dwcp/invitations`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PeerInvitationRequest {
    /// Absolute path of the directory.
    pub path: String,
    /// Name of the export. The default is the directory's name.
    pub export: Option<String>,
    /// `read`, `write` or `read-write`, which is the default.
    pub access: Option<String>,
    /// The name that the invited node gets. The default is its own name and the invitation's ID.
    pub peer: Option<String>,
    /// Up to 4 `host:port` addresses of this node's peer port. The default is the host's own addresses.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// Lifetime, from 1 second to 30 days. The default is an hour.
    pub expires_in_seconds: Option<u64>,
}

/// Query of `POST /api/v1/dwcp/invitations`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
#[non_exhaustive]
pub struct PeerInvitationQuery {
    /// Makes the export append-only: the invited node may add and read snapshots, which stay at least this long.
    pub append_only_seconds: Option<u64>,
}

/// An invitation that this node has issued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PeerInvitation {
    /// `dwcp.peer-invitation/1`.
    pub schema: SchemaName,
    /// Four hexadecimal digits.
    pub id: String,
    /// Whether it can still be accepted.
    pub state: PeerInvitationState,
    /// Name of the export.
    pub export: String,
    /// The export's directory.
    pub path: String,
    /// `read`, `write` or `read-write`.
    pub access: String,
    /// The addresses of this node that the invitation lists.
    pub addresses: Vec<String>,
    /// The end of its validity. An accepted invitation's access does not end then.
    pub expires_at: Timestamp,
    /// The name of the node that has accepted it, or the name that this node will get.
    pub peer: Option<String>,
    /// The fingerprint of the node that has accepted it.
    pub identity: Option<String>,
    /// The IP address from which it was accepted.
    pub accepted_from: Option<String>,
    /// When it was accepted.
    pub accepted_at: Option<Timestamp>,
    /// The text for the invited node. Only the response that creates the invitation has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<InvitationText>,
}

/// The state of an invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum PeerInvitationState {
    /// One node can accept it.
    Open,
    /// A node has accepted it, and has the access.
    Accepted,
    /// No node has accepted it in time.
    Expired,
    /// It was revoked, or its access was removed from the configuration.
    Revoked,
}

impl PeerInvitationState {
    /// The name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Accepted => "accepted",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
        }
    }
}

/// A list of invitations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PeerInvitationList {
    /// `dwcp.peer-invitations/1`.
    pub schema: SchemaName,
    /// The oldest first.
    pub invitations: Vec<PeerInvitation>,
}

/// Body of `POST /api/v1/dwcp/pairings`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PairingRequest {
    /// The invitation.
    pub token: InvitationText,
    /// The name that the inviter gets on this node. The default is its own name.
    pub peer: Option<String>,
    /// The `host:port` of the inviter's peer port, instead of the addresses in the invitation.
    pub address: Option<String>,
}

/// The result of accepting an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Pairing {
    /// `dwcp.pairing/1`.
    pub schema: SchemaName,
    /// The inviter's name on this node.
    pub peer: String,
    /// The inviter's fingerprint.
    pub identity: String,
    /// The address at which the inviter has answered.
    pub address: String,
    /// The export that this node may use.
    pub export: String,
    /// `read`, `write` or `read-write`.
    pub access: String,
    /// This node's name at the inviter.
    pub known_as: String,
}

/// Body of `POST /api/v1/dwcp/cluster/invitation-terms`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterInvitationQuery {
    /// An invitation to a cluster.
    pub token: InvitationText,
    /// The directory for its export. The request fails if that would open the node's own files.
    pub directory: Option<String>,
}

/// What an invitation to a cluster asks of the joining node. The cluster verifies these terms during the join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterInvitationTerms {
    /// `dwcp.cluster-invitation-terms/1`.
    pub schema: SchemaName,
    /// The export that the node should create, if there is one.
    pub export: Option<RequestedExport>,
}

/// An export to which one member may write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RequestedExport {
    /// Name of the export.
    pub name: String,
    /// Name of the member.
    pub writer: String,
}

impl RequestedExport {
    /// The label of an invitation that holds [`Self::name`]. As a label, it is signed with the owner key.
    pub const NAME_LABEL: &str = "dwcp.export";
    /// The label of an invitation that holds [`Self::writer`].
    pub const WRITER_LABEL: &str = "dwcp.export-writer";
}

/// The text of an invitation. It is a secret, so `Debug` omits it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct InvitationText(pub String);

impl fmt::Debug for InvitationText {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("InvitationText(..)")
    }
}
