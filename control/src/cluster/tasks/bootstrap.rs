//! The task of `dwcp server --bootstrap`. It makes this node a member, keeps its role in line with the seeds, and tells
//! the health check why the node is not a member.
//!
//! The node joins in the background, because a container runtime may publish its address only after the container has
//! started, and a member admits a node only if it can dial that address.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_api::ClusterBootstrapRequest;
use dwcp_cluster::ClusterError;
use tokio::net::lookup_host;
use tokio::time::sleep;

use crate::cluster::ClusterHandle;
use crate::cluster::bootstrap::{Bootstrap, Joined};
use crate::http::ApiError;
use crate::util::ticks;

/// Returns the task, which must run after the stored member has been resumed. The node is not ready from this call
/// until the task finds that it is a member.
pub(crate) fn prepare(
    handle: Arc<ClusterHandle>,
    request: ClusterBootstrapRequest,
) -> impl Future<Output = ()> {
    handle.node.lock().faults.set_membership_error(Some(format!("{NOT_YET}: contacting the seeds")));
    async move {
        match Bootstrap::new(request) {
            Ok(bootstrap) => {
                enter(&handle, &bootstrap).await;
                watch_membership(&handle, &bootstrap).await;
            }
            Err(error) => report(&handle, Some(format!("cannot join a cluster: {}", error.detail()))),
        }
    }
}

/// Tries until the node is a member.
async fn enter(handle: &ClusterHandle, bootstrap: &Bootstrap) {
    let mut alone_since = None;
    let mut pause = POLL_INTERVAL;
    while matches!(handle.cluster.member(), Err(ClusterError::NotMember)) {
        if let Err(error) = attempt(handle, bootstrap, &mut alone_since).await {
            report(handle, Some(format!("{NOT_YET}: {}", error.detail())));
            // A refused admission costs the cluster a decision, and its cause may last for days.
            sleep(pause).await;
            pause = (pause + POLL_INTERVAL).min(RETRY_INTERVAL);
        }
    }
}

/// Joins the cluster, or creates it if this node has been alone for long enough. A node whose network is still
/// incomplete cannot reach a cluster that exists, and must not create a second one.
async fn attempt(
    handle: &ClusterHandle,
    bootstrap: &Bootstrap,
    alone_since: &mut Option<Instant>,
) -> Result<(), ApiError> {
    // Any result other than being alone restarts the wait.
    let since = alone_since.take();
    if bootstrap.join(handle).await? == Joined::Member {
        return Ok(());
    }
    let own_address = &bootstrap.seeds[0];
    // Kubernetes publishes a pod's address to DNS and to the network policies at the same time.
    if let Err(error) = lookup_host(own_address).await {
        return Err(ApiError::refused(format!(
            "this node's address {own_address} does not resolve: {error}"
        )));
    }
    let since = alone_since.insert(since.unwrap_or_else(Instant::now));
    if bootstrap.seeds.len() > 1 && since.elapsed() < ALONE_PERIOD {
        let detail = format!("no other seed answers; this node creates the cluster after {ALONE_PERIOD:?}");
        return Err(ApiError::refused(detail));
    }
    bootstrap.create(handle).await
}

/// Reports the membership and corrects the role until the process exits.
async fn watch_membership(handle: &ClusterHandle, bootstrap: &Bootstrap) {
    let mut role_error = None;
    loop {
        match handle.cluster.member() {
            Ok(local) if local.is_removed() => report(handle, Some(REMOVED.into())),
            // A member without a quorum stays ready, because it still transfers data, and because an unready pod would
            // block the rolling update that may restore the quorum.
            Ok(local) => {
                report(handle, None);
                let error = bootstrap.correct_role(&local).await.err().map(|error| error.to_string());
                if error != role_error
                    && let Some(error) = error.as_deref()
                {
                    tracing::warn!(
                        component = "acp",
                        error,
                        "this member's role does not match the seeds; retrying"
                    );
                    handle.node.note_error("acp", "cluster", error);
                }
                role_error = error;
            }
            // The node does not join again, because an operator makes it leave before scaling down.
            Err(ClusterError::NotMember) => report(handle, Some(LEFT.into())),
            Err(error) => report(handle, Some(error.to_string())),
        }
        ticks::until_next(if role_error.is_some() { RETRY_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

/// Passes a new reason why the node is not a member to the health check and the log.
fn report(handle: &ClusterHandle, error: Option<String>) {
    if handle.node.lock().faults.membership_error() == error.as_deref() {
        return;
    }
    match &error {
        Some(reason) => {
            tracing::warn!(component = "acp", reason, "the node is not ready without its cluster")
        }
        None => tracing::info!(component = "acp", "the node is a member of its cluster"),
    }
    handle.node.lock().faults.set_membership_error(error);
    handle.node.condition.note_change();
}

const NOT_YET: &str = "not in a cluster yet";
const LEFT: &str = "this node has left its cluster, and joins again when it restarts";
const REMOVED: &str =
    "this node was removed from its cluster; to join again, run `dwcp cluster leave` and restart it";
/// How long the first seed looks for an existing cluster. Kubernetes' DNS caches a missing name for this long.
const ALONE_PERIOD: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
