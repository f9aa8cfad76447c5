//! Runs control's connection to the dataplane's swarm thread.
use std::sync::Arc;

use crate::fleet::Fleet;

pub(crate) async fn run(fleet: Arc<Fleet>) {
    if let Some(roots) = &fleet.node.files.roots {
        fleet.swarms.run(&roots.runtime).await;
    }
}
