//! Publishes this member's data address and the features that it supports, and restricts the membership once every member
//! supports that.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_cluster::{LocalMember, RosterMember, WriteError};

use crate::cluster::ClusterHandle;
use crate::util::ticks;

/// Compares the roster with the configuration until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    let mut reported = None;
    let mut ready_since = None;
    loop {
        let result = match handle.cluster.member() {
            Ok(local) => announce(&handle, &local).await,
            Err(_) => Ok(()),
        };
        restrict_when_due(&handle, &mut ready_since).await;
        // The health check already reports a missing quorum.
        let error = result
            .err()
            .filter(|error| matches!(error, WriteError::Rejected(_)))
            .map(|error| error.to_string());
        if let Some(error) = error.as_deref().filter(|_| error != reported) {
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
    local.retract_outdated_announcements().await
}

/// `ready_since` is the time since which the cluster has been ready for the restriction.
async fn restrict_when_due(handle: &ClusterHandle, ready_since: &mut Option<Instant>) {
    let Some(local) = handle.cluster.member().ok().filter(|local| local.roster().is_ready_to_restrict())
    else {
        *ready_since = None;
        return;
    };
    if ready_since.get_or_insert_with(Instant::now).elapsed() >= RESTRICTION_DELAY
        && let Err(error) = local.restrict_membership().await
    {
        tracing::debug!(component = "acp", %error, "the membership is not restricted yet");
    }
}

/// The restriction excludes version 0.2.0 permanently, so it waits until a failed upgrade of the last member would have
/// been rolled back.
const RESTRICTION_DELAY: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
