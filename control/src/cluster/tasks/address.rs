//! Publishes `consensus.address` as this member's cluster address if it differs from the recorded one.
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::WriteError;

use crate::cluster::ClusterHandle;
use crate::util::ticks;

/// Compares the roster with the configuration until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    let mut reported = None;
    loop {
        let address = handle.node.settings().config.consensus.address.clone();
        let result = match handle.cluster.member() {
            Ok(local) if !address.is_empty() => local.publish_address(&address).await,
            _ => Ok(()),
        };
        // The health check already reports a missing quorum.
        let error = result.err().filter(|error| matches!(error, WriteError::Rejected(_)));
        let error = error.map(|error| format!("cannot publish consensus.address: {error}"));
        if error != reported
            && let Some(error) = error.as_deref()
        {
            tracing::warn!(component = "acp", error, "the members still use the recorded address");
            handle.node.note_error("acp", "cluster", error);
        }
        reported = error;
        ticks::until_next(if reported.is_some() { RETRY_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
