//! The cluster's roster, and the requests that use its owner key.
//!
//! In each request, `owner_key` is the content of a key file. Without it, the node uses the key in its state directory.
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{ClusterToken, SchemaName};

documents!(
    ClusterRoster = "dwcp.cluster-roster/1",
    ClusterInvitations = "dwcp.cluster-invitations/1",
    ClusterContact = "dwcp.cluster-contact/1",
    ClusterAdmission = "dwcp.cluster-admission/1",
    ClusterOwnerKey = "dwcp.cluster-owner-key/1",
    ClusterPurge = "dwcp.cluster-purge/1",
    ClusterRestore = "dwcp.cluster-restore/1",
);

/// Response of `GET /api/v1/dwcp/cluster/roster`. It needs no quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterRoster {
    /// `dwcp.cluster-roster/1`.
    pub schema: SchemaName,
    /// Cluster ID, 64 hexadecimal digits.
    pub cluster: String,
    /// Replica number of this node.
    pub replica: u16,
    /// Whether the cluster decided this node's last probe. If it did not, the roster may be out of date.
    pub deciding: bool,
    /// The public owner key; null if the cluster has none.
    pub owner_key: Option<String>,
    /// The file in which this node stores the secret owner key; null if it does not have it.
    pub owner_key_file: Option<String>,
    /// Whether every member's replica refuses admissions and removals that the owner key has not signed.
    #[serde(default)]
    pub membership_restricted: bool,
    /// The number of records that belong to former members.
    pub former_member_records: u64,
    /// Sorted by replica number.
    pub members: Vec<ClusterRosterMember>,
    /// The faults that only an operator can fix, worst first.
    #[serde(default)]
    pub findings: Vec<ClusterFinding>,
}

/// A fault of the cluster, and its fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterFinding {
    /// `outdated`, `possibly_outdated`, `incomplete_restore` or `duplicate`. Later releases may add others.
    pub id: String,
    /// What is wrong.
    pub detail: String,
    /// What the operator should do.
    pub fix: String,
}

/// One member of the roster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterRosterMember {
    /// Its replica number.
    pub replica: u16,
    /// Its name.
    pub name: String,
    /// SHA-256 of its certificate.
    pub identity: String,
    /// Address at which its control daemon accepts other members.
    pub address: String,
    /// Address of its dataplane; null until it has published one.
    pub data_address: Option<String>,
    /// Its site; the default is its name.
    pub site: String,
    /// Its region; may be empty.
    pub region: String,
    /// Whether the member stated its region itself. Such a region matches no selector.
    #[serde(default)]
    pub region_unconfirmed: bool,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Whether it follows the voters instead of taking part in consensus.
    #[serde(default)]
    pub non_voter: bool,
    /// Whether it offers to relay connections between other members.
    #[serde(default)]
    pub relay: bool,
    /// Whether it has announced that it understands orders and data sets.
    pub supports_fleet: bool,
    /// Whether it runs a version before 0.6.0. Its parts of orders and releases then wait for its upgrade.
    #[serde(default)]
    pub needs_upgrade: bool,
    /// Whether this node is connected to it; null for this node itself.
    pub reached: Option<bool>,
    /// Whether several machines run with its identity.
    #[serde(default)]
    pub duplicate: bool,
    /// The standing orders in force of which it is the author or the source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standing_orders: Vec<u64>,
}

/// The site, region and labels that a node gets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ClusterAttributes {
    /// Nodes behind one uplink share a site. If it is empty, the node is a site by itself.
    pub site: String,
    /// The region.
    pub region: String,
    /// At most 16 labels. In an invitation, the label `dwcp.role` sets the role: `voter` or `non-voter`.
    pub labels: BTreeMap<String, String>,
}

/// The content of an owner key's file. Its `Debug` output omits the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct OwnerKeySecret(pub String);

impl fmt::Debug for OwnerKeySecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("OwnerKeySecret(..)")
    }
}

/// Body of `POST /api/v1/dwcp/cluster/roster`: creates a cluster, or joins one with its owner key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ClusterEntryRequest {
    /// Cluster address of a member that has held the owner key. Without it, the node creates a cluster.
    pub peer: Option<String>,
    /// This node's name; the default is the configured one.
    pub node_id: Option<String>,
    /// `host:port` to advertise; the default is `consensus.address`.
    pub address: Option<String>,
    /// This node's attributes.
    pub attributes: ClusterAttributes,
    /// The owner key, which the node does not store. Without it, a new cluster gets a generated key.
    pub owner_key: Option<OwnerKeySecret>,
}

/// Body of `POST /api/v1/dwcp/cluster/bootstrap`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterBootstrapRequest {
    /// The `consensus.address` of each seed. The seeds vote. If there are at least three, other nodes do not.
    pub seeds: Vec<String>,
    /// The owner key, which the node does not store.
    pub owner_key: OwnerKeySecret,
}

/// Body of `PATCH /api/v1/dwcp/cluster/roster/{name}`. Omitted attributes stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ClusterMemberChange {
    /// The new site; an empty one makes the member a site by itself.
    pub site: Option<String>,
    /// The new region.
    pub region: Option<String>,
    /// Labels to set; null removes a label.
    pub labels: BTreeMap<String, Option<String>>,
    /// The owner key.
    pub owner_key: Option<OwnerKeySecret>,
}

/// Body of `POST /api/v1/dwcp/cluster/removals`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterRemovalRequest {
    /// Name of another member.
    pub node: String,
    /// The owner key.
    #[serde(default)]
    pub owner_key: Option<OwnerKeySecret>,
}

/// Query of `POST /api/v1/dwcp/cluster/removals`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct ClusterRemovalQuery {
    /// Remove the member even if it holds the last copy of a data set.
    #[serde(default)]
    pub force: bool,
}

/// Body of `POST /api/v1/dwcp/cluster/roles`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterRoleChange {
    /// Name of the member.
    pub node: String,
    /// Whether it becomes a voter instead of a non-voter.
    pub votes: bool,
    /// The owner key.
    #[serde(default)]
    pub owner_key: Option<OwnerKeySecret>,
}

/// Body of `POST /api/v1/dwcp/cluster/invitations`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ClusterInvitationRequest {
    /// The number of invitations, from 1 to 127; the default is 1.
    pub count: Option<u16>,
    /// Their lifetime, up to 30 days; the default is one hour.
    pub expires_in_seconds: Option<u64>,
    /// The attributes of the invited nodes. If the region is empty, each node states its own.
    pub attributes: ClusterAttributes,
    /// The owner key.
    pub owner_key: Option<OwnerKeySecret>,
}

/// Response of `POST /api/v1/dwcp/cluster/invitations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterInvitations {
    /// `dwcp.cluster-invitations/1`.
    pub schema: SchemaName,
    /// Each admits one node.
    pub invitations: Vec<ClusterToken>,
}

/// Response of `GET /api/v1/dwcp/cluster/contact`, which needs no authentication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterContact {
    /// `dwcp.cluster-contact/1`.
    pub schema: SchemaName,
    /// SHA-256 of the node's certificate.
    pub identity: String,
    /// The port of its cluster listener.
    pub port: u16,
    /// Its cluster address, if the configuration determines one.
    pub address: Option<String>,
    /// Whether it is in no cluster and has `fleet.expect` set.
    pub expects_invitation: bool,
}

/// Body of `POST /api/v1/dwcp/cluster/admissions`: a request for a member to bring another node into the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterAdmissionRequest {
    /// `host:port` of the new node's plain HTTP listener.
    pub address: String,
    /// The new node's fingerprint. Without it, the member only reports the fingerprint that it finds.
    #[serde(default)]
    pub identity: Option<String>,
    /// The new node's name; the default is its configured one.
    #[serde(default)]
    pub node_id: Option<String>,
    /// The new node's attributes.
    #[serde(default)]
    pub attributes: ClusterAttributes,
    /// The owner key.
    #[serde(default)]
    pub owner_key: Option<OwnerKeySecret>,
}

/// Response of `POST /api/v1/dwcp/cluster/admissions`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterAdmission {
    /// `dwcp.cluster-admission/1`.
    pub schema: SchemaName,
    /// The new node's fingerprint.
    pub identity: String,
    /// Whether the node is a member now.
    pub joined: bool,
    /// An invitation that only this node can use, if it did not join by itself.
    pub invitation: Option<String>,
    /// Why it did not join by itself.
    pub reason: Option<String>,
}

/// Body of `POST /api/v1/dwcp/cluster/owner-key`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ClusterOwnerKeyRequest {
    /// A public key that another member has created, to approve it. Without it, this node creates a key.
    pub approve: Option<String>,
    /// Whether a created key may replace an existing one.
    pub replace: bool,
    /// The current owner key. With it, a replacement needs no approvals.
    pub owner_key: Option<OwnerKeySecret>,
}

/// Response of `POST /api/v1/dwcp/cluster/owner-key`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterOwnerKey {
    /// `dwcp.cluster-owner-key/1`.
    pub schema: SchemaName,
    /// The public key.
    pub owner_key: String,
    /// The file in which this node stores the secret key; null if it does not have it.
    pub owner_key_file: Option<String>,
    /// The number of other members that must still approve it; 0 once the cluster uses it.
    pub missing_approvals: u64,
}

/// Body of `POST /api/v1/dwcp/cluster/restore`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ClusterRestoreRequest {
    /// The longest wait for members, from 1 to 540; the default is 30.
    pub wait_seconds: Option<u64>,
    /// The member whose records are restored, even if others may have newer ones.
    pub from: Option<String>,
    /// The owner key.
    pub owner_key: Option<OwnerKeySecret>,
}

/// Response of `POST /api/v1/dwcp/cluster/restore`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterRestore {
    /// `dwcp.cluster-restore/1`.
    pub schema: SchemaName,
    /// The member whose records were restored.
    pub source: String,
    /// The other members that have answered.
    pub answered: Vec<String>,
    /// The members that have not answered. They follow when they return.
    pub absent: Vec<String>,
    /// The standing orders that are in force.
    pub standing_orders: Vec<u64>,
    /// The IDs that name different orders on different members. Such orders must be submitted again.
    pub reused_orders: Vec<u64>,
    /// The orders that the restore has paused, because they would mirror whatever this node's sources now hold.
    #[serde(default)]
    pub paused_orders: Vec<u64>,
}

/// Body of `POST /api/v1/dwcp/cluster/purge`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ClusterPurgeRequest {
    /// Whether the records of data sets are deleted too.
    pub datasets: bool,
    /// The owner key.
    pub owner_key: Option<OwnerKeySecret>,
}

/// Response of `POST /api/v1/dwcp/cluster/purge`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterPurge {
    /// `dwcp.cluster-purge/1`.
    pub schema: SchemaName,
    /// The number of deleted records.
    pub deleted: u64,
    /// The number of records of former members that remain.
    pub remaining: u64,
}
