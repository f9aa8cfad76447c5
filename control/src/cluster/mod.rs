//! This node's part in a cluster: its membership, and the gossip between members.
mod bootstrap;
pub(crate) mod errors;
pub(crate) mod gossip;
pub(crate) mod issued;
pub(crate) mod operations;
pub(crate) mod routes;
pub(crate) mod tasks;

use std::sync::Arc;

use dwcp_cluster::Cluster;

use crate::cluster::gossip::Gossip;
use crate::node::Node;

/// What the cluster's routes and tasks may use.
pub(crate) struct ClusterHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) gossip: Arc<Gossip>,
}
