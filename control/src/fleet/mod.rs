//! This node's part in the fleet: the rights of authors, orders, releases, deadlines and placement.
pub(crate) mod deadlines;
pub(crate) mod orders;
pub(crate) mod placement;
pub(crate) mod releases;
pub(crate) mod rights;
pub(crate) mod routes;
pub(crate) mod state;
pub(crate) mod tasks;
pub(crate) mod view;

use std::sync::Arc;

use dwcp_cluster::Cluster;

use crate::cluster::gossip::Gossip;
use crate::fleet::state::deadlines::Deadlines;
use crate::fleet::state::orders::Orders;
use crate::fleet::state::pools::Pools;
use crate::monitoring::history::RecentRates;
use crate::node::Node;
use crate::prediction::Predictions;
use crate::swarm::Swarms;

/// The fleet's handle: its own state, and what it may use of the features below it.
pub(crate) struct Fleet {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) predictions: Arc<Predictions>,
    pub(crate) swarms: Swarms,
    pub(crate) orders: Orders,
    pub(crate) deadlines: Deadlines,
    pub(crate) pools: Pools,
    pub(crate) recent_rates: RecentRates,
    /// Locked while the cluster is being restored.
    pub(crate) restoring: tokio::sync::Mutex<()>,
}
