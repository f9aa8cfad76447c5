//! The tasks that connect this node's cluster member to its configuration.
mod address;
mod announce;
mod audit;
mod auto_approve;
pub(crate) mod bootstrap;
mod config_sync;
mod expect;
mod gossip;
mod mesh;
mod paths;
mod protocol_switch;
mod rejoin;

use std::sync::Arc;

use crate::cluster::ClusterHandle;

/// Joins the stored cluster again, and spawns the cluster's tasks. `is_busy` tells whether anything depends on how
/// soon this node gets the facts of others.
pub(crate) async fn start(handle: &Arc<ClusterHandle>, is_busy: impl Fn() -> bool + Send + Sync + 'static) {
    // The first dials must already keep to the uplinks.
    paths::configure(handle);
    rejoin::start(handle).await;
    tokio::spawn(paths::run(Arc::clone(handle)));
    tokio::spawn(protocol_switch::run(Arc::clone(handle)));
    tokio::spawn(config_sync::run(Arc::clone(handle)));
    tokio::spawn(address::run(Arc::clone(handle)));
    tokio::spawn(announce::run(Arc::clone(handle)));
    tokio::spawn(mesh::run(Arc::clone(handle)));
    tokio::spawn(audit::run(Arc::clone(handle)));
    tokio::spawn(expect::run(Arc::clone(handle)));
    tokio::spawn(auto_approve::run(Arc::clone(handle)));
    tokio::spawn(gossip::run(Arc::clone(handle), is_busy));
}
