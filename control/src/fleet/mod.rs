//! This node's part in the fleet. `dwcp_member` makes all decisions; this module has its driver and its routes.
pub(crate) mod audience;
mod driver;
mod handle;
pub(crate) mod routes;
mod started_watches;
mod traffic;
mod view;

use std::sync::Arc;

use dwcp_cluster::Cluster;

use crate::cluster::gossip::Gossip;
use crate::monitoring::history::RecentRates;
use crate::node::Node;
use crate::prediction::Predictions;
use crate::swarm::Swarms;

/// The fleet's handle: the way to the core, and what the driver may use of the features below it.
pub(crate) struct Fleet {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) predictions: Arc<Predictions>,
    pub(crate) swarms: Swarms,
    pub(crate) core: handle::CoreHandle,
    pub(crate) recent_rates: RecentRates,
    pub(crate) started_watches: started_watches::StartedWatches,
    /// Locked while the cluster is being restored.
    pub(crate) restoring: tokio::sync::Mutex<()>,
}

/// Starts the driver, and the connection to the dataplane's swarm thread.
pub(crate) fn start(fleet: &Arc<Fleet>) {
    driver::start(fleet);
    tokio::spawn(traffic::run(Arc::clone(fleet)));
    let fleet = Arc::clone(fleet);
    tokio::spawn(async move {
        if let Some(roots) = &fleet.node.files.roots {
            fleet.swarms.run(&roots.runtime).await;
        }
    });
}
