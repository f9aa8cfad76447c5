//! The fleet's background work.
mod deadlines;
mod orders;
mod placement;
mod swarm;
mod traffic;

use std::sync::Arc;

use crate::fleet::Fleet;

/// Spawns the fleet's tasks.
pub(crate) fn start(fleet: &Arc<Fleet>) {
    tokio::spawn(traffic::run(Arc::clone(fleet)));
    tokio::spawn(swarm::run(Arc::clone(fleet)));
    tokio::spawn(orders::run(Arc::clone(fleet)));
    tokio::spawn(deadlines::run(Arc::clone(fleet)));
    tokio::spawn(placement::run(Arc::clone(fleet)));
}
