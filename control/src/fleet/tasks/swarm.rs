//! Runs control's connection to the dataplane's swarm thread.
use std::sync::Arc;

use crate::app::App;

pub(crate) async fn run(app: Arc<App>) {
    if let Some(roots) = &app.files.roots {
        app.swarms.run(&roots.runtime).await;
    }
}
