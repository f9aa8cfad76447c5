//! The state of the node around the core. No method waits for another node or for the dataplane.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dwcp_cluster::{ClusterError, OwnerKey};
use dwcp_config::{LocalClock, Transport, WeekTime};
use dwcp_orchestration::calendar::{Forecast, PromisedTransfer};
use dwcp_orchestration::quote::Direction;

use super::Gossip;
use crate::mesh::Mesh;
use crate::swarm::{FoundDamage, OrderKey, PartStatus};

/// The node on which a core runs.
pub trait Host: Gossip + PartTable + Links {
    /// The active configuration, with the members as peers.
    fn mesh(&self) -> Arc<Mesh>;
    /// Whether an operator drains the node.
    fn is_draining(&self) -> bool;
    /// Whether the node is shutting down.
    fn is_stopping(&self) -> bool;
    /// Whether an operator is restoring the cluster on this node.
    fn is_restoring(&self) -> bool;
    /// Whether the node belongs to a cluster, even if its replica is not running.
    fn has_records(&self) -> bool;
    /// Why no replica is running.
    fn membership_error(&self) -> ClusterError;
    /// The owner key that an operator has passed, or else the one that the node stores.
    fn owner_key(&self, passed: Option<&str>) -> Result<OwnerKey, ClusterError>;
    /// A time in the node's time zone.
    fn local_clock(&self, now_ms: u64) -> LocalClock;
}

/// The dataplane's latest reports on the declared parts.
pub trait PartTable {
    /// `None` until the dataplane has reported on the part's current attempt.
    fn status(&self, key: OrderKey) -> Option<PartStatus>;
    /// The parts that have a status.
    fn statuses(&self) -> Vec<(OrderKey, PartStatus)>;
    /// The damage that parts have found since the last call, by the copy's name in the pool.
    fn take_damage(&self) -> BTreeMap<String, FoundDamage>;
}

/// What the node knows about its links, apart from the traffic of orders.
pub trait Links {
    /// The predictor's forecast of a link's capacity, if that is recent.
    fn forecast(&self, direction: Direction) -> Option<Forecast>;
    /// The names of the uplinks in use.
    fn uplinks(&self) -> BTreeSet<String>;
    /// The sum of the configured limits of `uplinks` in bytes per second, if all have one.
    fn uplink_limit(&self, uplinks: &BTreeSet<String>, transport: &Transport, time: WeekTime) -> Option<u64>;
    /// The promised transfers that the node sends.
    fn promised_transfers(&self) -> Vec<PromisedTransfer>;
    /// The wire bytes of each incoming attempt whose sender has stated no urgency.
    fn unscheduled_bytes(&self) -> BTreeMap<u64, u64>;
    /// The last failure of a connection to a peer, unless it is older than `since_ms`.
    fn peer_error(&self, peer: &str, since_ms: u64) -> Option<String>;
}
