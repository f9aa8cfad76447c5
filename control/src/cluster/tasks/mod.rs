//! The tasks that connect this node's cluster member to its configuration.
mod address;
mod announce;
mod audit;
mod auto_approve;
mod config_sync;
mod expect;
mod gossip;
mod mesh;
mod protocol_switch;
mod rejoin;
mod validation;

use std::sync::Arc;

use crate::app::App;

/// Joins the stored cluster again, and spawns the cluster's tasks.
pub(crate) async fn start(app: &Arc<App>) {
    rejoin::start(app).await;
    tokio::spawn(protocol_switch::run(Arc::clone(app)));
    tokio::spawn(config_sync::run(Arc::clone(app)));
    tokio::spawn(address::run(Arc::clone(app)));
    tokio::spawn(announce::run(Arc::clone(app)));
    tokio::spawn(mesh::run(Arc::clone(app)));
    tokio::spawn(audit::run(Arc::clone(app)));
    tokio::spawn(expect::run(Arc::clone(app)));
    tokio::spawn(auto_approve::run(Arc::clone(app)));
    tokio::spawn(validation::run(Arc::clone(app)));
    tokio::spawn(gossip::run(Arc::clone(app)));
}
