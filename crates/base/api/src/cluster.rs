//! Clusters: membership, replicated values, gossip and consensus status.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{BreakerState, HealthStatus, SchemaName, Timestamp};

documents!(
    ClusterState = "dwcp.cluster-state/1",
    ClusterMembers = "dwcp.cluster-members/1",
    ClusterToken = "dwcp.cluster-token/1",
    ClusterValue = "dwcp.cluster-value/1",
    ConsensusStatus = "dwcp.consensus/1",
    ConsensusSuspects = "dwcp.consensus-byzantine/1",
);

/// Response of `GET /api/v1/dwcp/cluster/members`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterMembers {
    /// `dwcp.cluster-members/1`.
    pub schema: SchemaName,
    /// Cluster ID, 64 hexadecimal digits.
    pub cluster: String,
    /// Replica number of this node.
    pub replica: u16,
    /// Whether this node was removed from the cluster while it was unreachable. It must leave and join again.
    #[serde(default)]
    pub let_go: bool,
    /// Current epoch. Each change of membership or protocol starts a new one.
    pub epoch: u64,
    /// `raft`, `pbft`, `bullshark`, `tpbft` or `probft`.
    pub algorithm: String,
    /// Sorted by replica number.
    pub members: Vec<ClusterMember>,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterMember {
    /// Its replica number.
    pub replica: u16,
    /// Its name.
    pub name: String,
    /// Address at which its control daemon accepts other members.
    pub address: String,
    /// Its region.
    pub region: String,
    /// SHA-256 of its certificate.
    pub identity: String,
    /// Whether it votes in this epoch.
    pub votes: bool,
    /// Its share of the total trust, from 0 to 1; null if the algorithm does not use trust.
    pub trust: Option<f64>,
    /// Whether it is proven Byzantine.
    pub suspect: bool,
    /// Whether this node is connected to it; null for this node itself, and just after a membership change.
    pub reached: Option<bool>,
}

/// Body of `POST /api/v1/dwcp/cluster/members`: a request for this node to join a cluster.
// The last three fields repeat `ClusterNode`, because with `flatten` serde would accept unknown fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterJoinRequest {
    /// `host:port` of the member that issued a `dwcp1-` token. It is ignored for an invitation, which lists members.
    #[serde(default)]
    pub peer: String,
    /// The invitation or token that `dwcp cluster token` printed.
    pub token: String,
    /// This node's name; the default is the configured one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// `host:port` to advertise; the default is `consensus.address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// This node's region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

/// A node's details as a member. Body of `POST /api/v1/dwcp/cluster`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterNode {
    /// Its name; the default is the configured one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// `host:port` to advertise; the default is `consensus.address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Its region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

/// Query of `DELETE /api/v1/dwcp/cluster/members`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct ClusterLeaveQuery {
    /// Name of the member to remove; the default is this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Leave without consensus, for when the cluster has no quorum. The others count this node as a member until they
    /// remove it. With `node`, remove that member even if it holds the last copy of a data set.
    #[serde(default)]
    pub force: bool,
}

/// Response of `POST /api/v1/dwcp/cluster/token`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterToken {
    /// `dwcp.cluster-token/1`.
    pub schema: SchemaName,
    /// The token. It lets one node join through this member, and is valid until it expires.
    pub token: String,
    /// Address of the member that accepts it.
    pub peer: String,
    /// Seconds until it expires.
    pub expires_in_seconds: u64,
}

/// Response of `GET /api/v1/dwcp/cluster/state`: the state that members have exchanged by gossip.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterState {
    /// `dwcp.cluster-state/1`.
    pub schema: SchemaName,
    /// Whether gossip is enabled on this node (`sync.enabled`).
    pub enabled: bool,
    /// Uncompressed bytes that all nodes have sent, according to the gossiped records.
    pub carried_bytes: u64,
    /// Gossip statistics; null if gossip is disabled.
    pub exchange: Option<ExchangeStats>,
    /// Every member.
    pub nodes: Vec<ClusterNodeState>,
}

/// Statistics of gossip requests to other members since gossip started on this node.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = ExchangeFigures))]
pub struct ExchangeStats {
    /// Interval between requests.
    pub interval_seconds: f64,
    /// Median time from a request to its complete response, over the last 512 requests; null before the first response.
    pub latency_seconds_p50: Option<f64>,
    /// 99th percentile of the same.
    pub latency_seconds_p99: Option<f64>,
    /// Requests answered in full.
    pub answered: u64,
    /// Requests that were still unanswered when the next request was sent.
    pub unanswered: u64,
    /// Full state comparisons with a node, caused by a checksum mismatch.
    pub compared: u64,
    /// Messages rejected.
    pub refused: u64,
    /// Number of keys stored.
    pub entries: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// The gossiped state of one member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterNodeState {
    /// Its name.
    pub name: String,
    /// Its replica number.
    pub replica: u16,
    /// Address at which its control daemon accepts other members.
    pub address: String,
    /// Whether its state is recent.
    pub freshness: NodeFreshness,
    /// Seconds since its last update; null before the first.
    pub age_seconds: Option<f64>,
    /// Its static details; null before its first update.
    pub presence: Option<NodePresence>,
    /// Its current status; null before its first update.
    pub report: Option<NodeReport>,
    /// Content IDs of its 64 newest baselines.
    pub baseline_names: Vec<String>,
}

/// Whether a member's state is recent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum NodeFreshness {
    /// Updated within `sync.max_staleness`.
    Fresh,
    /// Not updated within `sync.max_staleness`.
    Stale,
    /// No update has been received yet.
    Unheard,
}

/// The details that a node announces once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodePresence {
    /// Version of its control daemon.
    pub version: String,
    /// When it started to gossip.
    pub since: Timestamp,
}

/// The status that a node announces periodically.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeReport {
    /// Its health.
    pub health: HealthStatus,
    /// Its circuit breaker.
    pub circuit_breaker: BreakerState,
    /// Number of its lanes.
    pub streams: u64,
    /// Number of unfinished transfers.
    pub transfers: u64,
    /// Uncompressed bytes per second in both directions, over a minute; null while idle.
    pub throughput_bytes_per_s: Option<f64>,
    /// Number of its baselines.
    pub baselines: u64,
    /// Total size of its baselines.
    pub baseline_bytes: u64,
}

/// Body of `PUT /api/v1/dwcp/cluster/values/{key}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterPut {
    /// The value.
    pub value: String,
    /// Set the value only if its current version equals this number. With 0, set it only if the key is unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_version: Option<u64>,
}

/// Response of `GET`, `PUT` and `DELETE /api/v1/dwcp/cluster/values/{key}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterValue {
    /// `dwcp.cluster-value/1`.
    pub schema: SchemaName,
    /// Its key.
    pub key: String,
    /// The value; null if the key is unset.
    pub value: Option<String>,
    /// Log position of the last write; null if it is no longer known.
    pub version: Option<u64>,
    /// Whether the same request had been applied before.
    pub repeated: bool,
}

/// Body of `PUT /api/v1/dwcp/consensus/{group}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ConsensusChange {
    /// `raft`, `pbft`, `bullshark`, `tpbft` or `probft`.
    pub algorithm: String,
}

/// Response of `GET /api/v1/dwcp/consensus/{group}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConsensusStatus {
    /// `dwcp.consensus/1`.
    pub schema: SchemaName,
    /// The group: `cluster`.
    pub group: String,
    /// Current epoch.
    pub epoch: u64,
    /// `raft`, `pbft`, `bullshark`, `tpbft` or `probft`.
    pub algorithm: String,
    /// Whether a command was committed recently.
    pub deciding: bool,
    /// Whether this node has the epoch's initial state.
    pub running: bool,
    /// Last log position applied on this node.
    pub position: u64,
    /// Last position whose state a quorum has signed.
    pub stable: u64,
    /// Progress within the protocol: the current view or round.
    pub mark: u64,
    /// Replica numbers of the voting members.
    pub committee: Vec<u16>,
    /// How many voting members may be faulty.
    pub faulty_max: usize,
    /// Number of other members that this node is connected to.
    pub reached: u64,
    /// Message counters.
    pub messages: ConsensusMessages,
    /// Number of times that this node gave up on a leader.
    pub leaders_given_up: u64,
    /// State transfers received from other members.
    pub transfers: u64,
    /// Conflicting certificates, which mean that more members are faulty than the protocol tolerates.
    pub conflicts: u64,
    /// Number of slots or rounds that this node holds.
    pub log_length: usize,
    /// Number of batches that this node holds.
    pub batches: usize,
    /// Number of replicated values.
    pub values: usize,
    /// Pending commands of this node.
    pub waiting: usize,
    /// Median time from submitting a command to applying it on this node, as the upper bound of its histogram bucket;
    /// null before the first command.
    pub latency_ms_p50: Option<f64>,
    /// 99th percentile of the same.
    pub latency_ms_p99: Option<f64>,
    /// Why this node is not participating; null if it is.
    pub trouble: Option<String>,
}

/// Counters of consensus messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConsensusMessages {
    /// Sent to other members.
    pub sent: u64,
    /// Received from other members.
    pub received: u64,
    /// Dropped because a queue was full.
    pub dropped: u64,
    /// Rejected for a wrong epoch, a bad signature or an exceeded limit.
    pub refused: u64,
}

/// Response of `GET /api/v1/dwcp/consensus/{group}/byzantine`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConsensusSuspects {
    /// `dwcp.consensus-byzantine/1`.
    pub schema: SchemaName,
    /// Members proven to have signed two conflicting statements since control started.
    pub suspects: Vec<ClusterMember>,
}
