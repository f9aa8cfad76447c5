//! Restarts the member after control starts, retrying while its port is in use or its disk is full. Called by `main`. A
//! failure degrades health but does not affect anything else.
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::{Cluster, ClusterError, store};
use crate::app::App;

/// Makes one attempt before it returns, then keeps retrying in the background, because a member that joins later may
/// also fail to start.
pub(crate) async fn start(app: &Arc<App>) {
    let mut reported = None;
    attempt(app, &mut reported).await;
    let app = Arc::clone(app);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            attempt(&app, &mut reported).await;
        }
    });
}

/// Makes one attempt with the currently configured address, so that changing it can fix the failure. Each error is
/// logged once.
async fn attempt(app: &App, reported: &mut Option<String>) {
    let listen = app.settings().config.consensus.listen;
    let obstacle = app.cluster.resume(listen).await.err().map(|error| error.to_string());
    if let Some(error) = obstacle.as_deref().filter(|_| obstacle != *reported) {
        tracing::error!(component = "acp", error, "cannot start the cluster member; retrying");
        app.note_error("acp", "cluster", error);
    }
    *reported = obstacle;
}

impl Cluster {
    /// Starts the member if this node has records, and remembers the error if that fails.
    async fn resume(&self, listen: SocketAddr) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        let resumed = self.take_part(listen).await;
        *self.obstacle.lock().unwrap_or_else(PoisonError::into_inner) =
            resumed.as_ref().err().map(ToString::to_string);
        resumed
    }

    async fn take_part(&self, listen: SocketAddr) -> Result<(), ClusterError> {
        let running = self.slot().clone();
        if let Some(running) = running {
            // Its records were deleted, so the node is no longer a member.
            if running.has_ended() {
                self.stop();
            }
            return Ok(());
        }
        let Some((store, identity)) = store::Store::open(&self.file())? else { return Ok(()) };
        drop(store);
        self.run(identity, listen).await
    }

    /// The error that prevents this member from starting, if any.
    pub(super) fn obstacle(&self) -> Option<String> {
        self.obstacle.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn held(&self, obstacle: String) -> ClusterError {
        ClusterError::StartFailed(obstacle, self.file().display().to_string())
    }
}

const RETRY_INTERVAL: Duration = Duration::from_secs(3);
