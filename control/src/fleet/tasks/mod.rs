//! The fleet's background work.
mod deadlines;
mod orders;
mod placement;
mod swarm;

use std::sync::Arc;

use crate::app::App;

/// Spawns the fleet's tasks.
pub(crate) fn start(app: &Arc<App>) {
    tokio::spawn(swarm::run(Arc::clone(app)));
    tokio::spawn(orders::run(Arc::clone(app)));
    tokio::spawn(deadlines::run(Arc::clone(app)));
    tokio::spawn(placement::run(Arc::clone(app)));
}
