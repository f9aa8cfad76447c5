//! Accepts, shows and changes transfers. Their state is in `jobs` and, if a peer has started them, in `incoming`.
pub(crate) mod routes;
pub(crate) mod source_sample;
pub(crate) mod tasks;

use std::sync::Arc;

use tokio::sync::Notify;

use crate::cluster::ClusterHandle;
use crate::node::Node;
use crate::scheduler::SchedulerHandle;

/// What the transfers' routes and tasks may use. `sampler_wake` makes the sampler look for new jobs at once.
pub(crate) struct TransfersHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) scheduler: Arc<SchedulerHandle>,
    pub(crate) sampler_wake: Notify,
}
