//! Data sets, the pools that hold their copies, and rebalancing.
use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{Priority, Problem, SchemaName, Timestamp};

documents!(
    Dataset = "dwcp.dataset/1",
    DatasetList = "dwcp.datasets/1",
    DatasetVerification = "dwcp.dataset-verification/1",
    PoolList = "dwcp.pools/1",
    PoolRescan = "dwcp.pool-rescan/1",
    Rebalance = "dwcp.rebalance/1"
);

impl Problem {
    /// A member cannot leave yet, because other holders are still verifying their copies. Repeat the request within a
    /// minute to continue.
    pub const VERIFYING: &'static str = "urn:dwcp:problem:verifying";
}

/// A request to store, without options. It converts into an [`crate::ExtendedStoreRequest`], which has them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct StoreRequest {
    /// Absolute path of a file or directory on this node.
    pub path: String,
    /// Name of the new data set: up to 64 letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// Selector of the members that may hold copies; by default those that have a pool now.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    pub holders: Option<String>,
    /// Number of copies, from 1 to 16; by default 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u8>,
    /// What must differ between the holders.
    #[serde(default)]
    pub spread: Spread,
    /// Selector of the members that may fetch it, in addition to this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readers: Option<String>,
    /// Seconds after which all copies are deleted; by default never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime_s: Option<u64>,
    /// The deadline of the first copies, as for an order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Store it even if the deadline cannot be promised.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub best_effort: bool,
    /// Priority of the first copies.
    #[serde(default)]
    pub priority: Priority,
}

/// A request to fetch, without options. It converts into an [`crate::ExtendedDatasetFetch`], which has them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DatasetFetch {
    /// Absolute path of the destination on this node.
    pub into: String,
    /// Priority relative to other orders and transfers.
    #[serde(default)]
    pub priority: Priority,
}

/// Body of `POST /api/v1/dwcp/datasets/{name}/remove`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DatasetRemoval {
    /// The text of the cluster's owner key, to remove a data set that another member stored. By default, this node's
    /// own key file is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_key: Option<String>,
}

/// The failure domain of which each may hold only one of the required copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Spread {
    /// Different members.
    #[default]
    Node,
    /// Different sites.
    Site,
    /// Different regions.
    Region,
}

/// Response of `GET /api/v1/dwcp/datasets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DatasetList {
    /// `dwcp.datasets/1`.
    pub schema: SchemaName,
    /// At most 1,000 data sets: those that lack copies first, then by name.
    pub datasets: Vec<Dataset>,
    /// The number of data sets that are not listed.
    pub omitted: u64,
    /// The seconds for which this node has had no quorum; null if it has one.
    pub stale_s: Option<u64>,
}

/// A named, immutable tree whose copies the cluster maintains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Dataset {
    /// `dwcp.dataset/1`.
    pub schema: SchemaName,
    /// Its name.
    pub name: String,
    /// The digest of its rule. Routes accept it in place of the name.
    pub id: String,
    /// The member that stored it; null if that member has left.
    pub author: Option<String>,
    /// Whether it has the copies that its rule asks for.
    pub state: DatasetState,
    /// The size of one copy.
    pub bytes: u64,
    /// The number of files.
    pub files: u64,
    /// Selector of the members that may hold copies.
    #[serde(rename = "where")]
    pub holders: String,
    /// The number of copies that the rule asks for.
    pub copies_wanted: u8,
    /// How many of them are not verified on a reachable member.
    pub copies_missing: u8,
    /// What must differ between the holders.
    pub spread: Spread,
    /// Selector of the members that may fetch it, in addition to its author.
    pub readers: String,
    /// The time of its creation.
    pub created_at: Timestamp,
    /// The time at which all copies are deleted; null if there is none.
    pub expires_at: Option<Timestamp>,
    /// The order that creates the first copies, for as long as it is in the records.
    pub order: Option<u64>,
    /// The copies, and those in transfer.
    pub copies: Vec<DatasetCopy>,
}

/// Whether a data set has the copies that its rule asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum DatasetState {
    /// The first copies are in transfer.
    Storing,
    /// No copy is missing.
    Healthy,
    /// Copies are missing, but it can be fetched.
    Degraded,
    /// No reachable member has an intact copy.
    Unavailable,
}

/// One copy of a data set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DatasetCopy {
    /// The member whose pool holds it.
    pub member: String,
    /// Its state.
    pub state: CopyState,
    /// The order that transfers an incoming copy, or repairs a damaged one.
    pub order: Option<u64>,
    /// The verified bytes that the member has.
    pub bytes_done: u64,
    /// The damage that its holder has found. The state is then `suspect` or `unreachable`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
}

/// The state of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CopyState {
    /// It is in transfer.
    Incoming,
    /// It is complete and verified.
    Verified,
    /// It is verified, and will be deleted once it has been replaced.
    Moving,
    /// Its holder sends no heartbeats.
    Unreachable,
    /// It is damaged, has failed another holder's read-back, or has another manifest.
    Suspect,
    /// The rule no longer selects its holder.
    Misplaced,
}

/// Body of `POST /api/v1/dwcp/datasets/{name}/verify`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DatasetVerifyRequest {
    /// The `id` of an earlier response, to follow that verification. By default a new one starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
}

/// Response of `POST /api/v1/dwcp/datasets/{name}/verify`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DatasetVerification {
    /// `dwcp.dataset-verification/1`.
    pub schema: SchemaName,
    /// Identifies the verification in the next request. The holders forget a result after 10 minutes.
    pub id: u64,
    /// The name of the data set.
    pub name: String,
    /// The size of one copy.
    pub bytes: u64,
    /// The result at each holder.
    pub copies: Vec<CopyVerification>,
}

/// One holder's verification of its copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CopyVerification {
    /// The holder.
    pub member: String,
    /// The result so far.
    pub state: CopyVerificationState,
    /// The bytes that a running verification has read.
    pub bytes_done: u64,
    /// The damage, or the reason why the copy was not verified.
    pub detail: Option<String>,
}

/// The result of a holder's verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum CopyVerificationState {
    /// The holder has not finished.
    Running,
    /// The whole copy matches its manifest.
    Intact,
    /// The copy differs from its manifest.
    Damaged,
    /// The holder is unreachable, refuses, or cannot read its pool.
    Unverified,
}

/// Response of `GET /api/v1/dwcp/pools`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PoolList {
    /// `dwcp.pools/1`.
    pub schema: SchemaName,
    /// The members that have a pool or hold copies, by name.
    pub pools: Vec<PoolStatus>,
}

/// One member's pool.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PoolStatus {
    /// The member.
    pub member: String,
    /// Whether it takes new copies.
    pub state: PoolState,
    /// The configured size; 0 if the member has not reported it.
    pub size_bytes: u64,
    /// The bytes of its copies, and of those that it is receiving.
    pub used_bytes: u64,
    /// `used_bytes` over `size_bytes`; 0 if the size is unknown.
    pub fill: f64,
    /// The greater of `fill` and the booked share of its downlink in the next hour.
    pub load: f64,
    /// The number of its copies.
    pub copies: u64,
    /// The copies that a rebalance or an evacuation will move away.
    pub copies_moving: u64,
    /// The copies that an evacuation cannot move, because no other pool qualifies.
    pub copies_blocked: u64,
    /// Why the member cannot use the pool's directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Whether a pool takes new copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum PoolState {
    /// It takes new copies.
    Accepting,
    /// Its node is draining or disabled, or cannot use the pool's directory.
    Closed,
    /// Its copies are being moved away.
    Evacuating,
    /// Its node is about to leave the cluster.
    Leaving,
    /// Its node sends no heartbeats.
    Unreachable,
}

/// Response of `POST /api/v1/dwcp/pools/rescan`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PoolRescan {
    /// `dwcp.pool-rescan/1`.
    pub schema: SchemaName,
    /// The number of pools that were read.
    pub pools: u64,
    /// The number of data sets that were listed again.
    pub datasets_added: u64,
    /// One text for each pool that could not be read.
    pub errors: Vec<String>,
}

/// Body of `POST /api/v1/dwcp/rebalance`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RebalanceRequest {
    /// The objective.
    pub strategy: RebalanceStrategy,
    /// Only plan.
    pub dry_run: bool,
}

/// The objective of a rebalance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum RebalanceStrategy {
    /// Even out the fill of the pools.
    #[default]
    LeastLoaded,
    /// Put the copies of each data set into as many regions and sites as possible.
    Spread,
    /// Put the copies of each data set into the regions and sites of its readers.
    Locality,
}

/// Response of `POST /api/v1/dwcp/rebalance`. The moves continue after the response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Rebalance {
    /// `dwcp.rebalance/1`.
    pub schema: SchemaName,
    /// The objective.
    pub strategy: RebalanceStrategy,
    /// Whether nothing was started.
    pub dry_run: bool,
    /// The plan.
    pub moves: Vec<CopyMove>,
    /// The fill of each pool that takes part.
    pub pools: Vec<PoolChange>,
    /// One text for each member that did not accept its moves.
    pub errors: Vec<String>,
}

/// The move of one copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CopyMove {
    /// The name of the data set.
    pub dataset: String,
    /// The ID of the data set.
    pub id: String,
    /// The current holder.
    pub from: String,
    /// The new holder.
    pub to: String,
    /// The size of the copy.
    pub bytes: u64,
}

/// The effect of a plan on one pool.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PoolChange {
    /// The member.
    pub member: String,
    /// Its fill now.
    pub fill_before: f64,
    /// Its fill after all moves.
    pub fill_after: f64,
}

/// The placement of copies, as one node sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CopyStats {
    /// The data sets in the cluster.
    pub datasets: u64,
    /// The data sets of which no reachable member has an intact copy.
    pub datasets_unavailable: u64,
    /// The copies that rules ask for but no reachable member has, other than first copies in transfer.
    pub copies_missing: u64,
    /// The size of this node's pool; 0 if it has none.
    pub pool_size_bytes: u64,
    /// The bytes of this node's copies, and of those that it is receiving.
    pub pool_used_bytes: u64,
    /// The copies that this node has deleted from its pool since control started.
    pub copies_deleted: u64,
    /// The results of the placements that this node has chosen since control started.
    pub placements: PlacementCounts,
    /// The share of them that succeeded; null until one has ended.
    pub success_ratio: Option<f64>,
}

/// The results of placements. Each copy is counted once, with the result on the first member chosen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlacementCounts {
    /// The copy was verified, and in time if it had a deadline.
    pub placed: u64,
    /// The copy was verified after its deadline.
    pub late: u64,
    /// The member refused the copy, or no member had room.
    pub refused: u64,
    /// The transfer failed.
    pub failed: u64,
}
