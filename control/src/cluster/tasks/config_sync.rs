//! Applies the cluster-wide settings (`dwcp config set --cluster`) to this node.
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::ClusterError;
use dwcp_config::Overrides;
use tokio::sync::watch;

use crate::cluster::ClusterHandle;

/// Tracks the settings until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    loop {
        let settings = handle.cluster.member().map(|local| local.watch_settings());
        match settings {
            Ok(settings) => follow(&handle, settings).await,
            // A node outside a cluster has no cluster-wide settings.
            Err(ClusterError::NotMember) => handle.node.apply_cluster_settings(Overrides::default()),
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns when the member stops.
async fn follow(handle: &Arc<ClusterHandle>, mut settings: watch::Receiver<Option<Overrides>>) {
    while settings.changed().await.is_ok() {
        let agreed = settings.borrow_and_update().clone();
        if let Some(agreed) = agreed {
            handle.node.apply_cluster_settings(agreed);
        }
    }
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
