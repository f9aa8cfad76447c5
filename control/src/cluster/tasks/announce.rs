//! Publishes this member's data address and the features that it supports, and restricts the membership once every member
//! supports that.
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::{LocalMember, RosterMember, WriteError};

use crate::cluster::ClusterHandle;
use crate::util::ticks;

/// Compares the roster with the configuration until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    let mut reported = None;
    loop {
        let result = match handle.cluster.member() {
            Ok(local) => announce(&handle, &local).await,
            Err(_) => Ok(()),
        };
        // The health check already reports a missing quorum.
        let error = result
            .err()
            .filter(|error| matches!(error, WriteError::Rejected(_)))
            .map(|error| error.to_string());
        if error != reported
            && let Some(error) = &error
        {
            tracing::warn!(component = "acp", error, "cannot publish this member's data address");
        }
        reported = error;
        ticks::until_next(POLL_INTERVAL).await;
    }
}

async fn announce(handle: &ClusterHandle, local: &LocalMember) -> Result<(), WriteError> {
    let Some(address) = local.address() else { return Ok(()) };
    let data_address = handle.data_address(&address);
    let is_listed = |own: &RosterMember| own.supports_restriction && own.has_announced(&data_address);
    // An announcement first polls for a quorum, which would keep a node busy for as long as it is cut off.
    if !local.roster().by_replica(local.me).is_some_and(is_listed) {
        local.announce(&data_address).await?;
    }
    // A failure is retried in the next round, and another member may succeed first.
    if let Err(error) = local.restrict_membership().await {
        tracing::debug!(component = "acp", %error, "the membership is not restricted yet");
    }
    Ok(())
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
