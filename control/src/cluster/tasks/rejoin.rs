//! Restarts the member after control starts or its role changes, retrying while its port is in use or its disk is
//! full. A failure degrades health but does not affect anything else.
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::ClusterHandle;

/// Makes one attempt before it returns, then keeps retrying in the background. The task also runs on a node outside a
/// cluster, because the node may join later and its member may then fail to start.
pub(crate) async fn start(handle: &Arc<ClusterHandle>) {
    let mut reported = None;
    attempt(handle, &mut reported).await;
    let handle = Arc::clone(handle);
    tokio::spawn(async move {
        loop {
            drop(tokio::time::timeout(RETRY_INTERVAL, handle.cluster.until_role_changes()).await);
            attempt(&handle, &mut reported).await;
        }
    });
}

/// Makes one attempt with the currently configured address, so that an operator can fix a failure by changing the
/// address. Each error is logged once.
async fn attempt(handle: &ClusterHandle, reported: &mut Option<String>) {
    let listen = handle.node.settings().config.consensus.listen;
    let start_error = handle.cluster.resume(listen).await.err().map(|error| error.to_string());
    if start_error != *reported
        && let Some(error) = start_error.as_deref()
    {
        tracing::error!(component = "acp", error, "cannot start the cluster member; retrying");
        handle.node.note_error("acp", "cluster", error);
    }
    *reported = start_error;
}

const RETRY_INTERVAL: Duration = Duration::from_secs(3);
