//! While this node is in no cluster and `fleet.expect` names an owner key, waits for an invitation that is signed with
//! that key, and joins with it.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::ClusterNode;
use dwcp_cluster::{ClusterError, JoinPermit, ReceivedInvitation};

use super::audit;
use crate::cluster::ClusterHandle;
use crate::util::ticks;

/// Runs until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    let mut reported = None;
    loop {
        if let Some(expected) = expectation(&handle) {
            let received = tokio::select! {
                received = handle.cluster.await_invitation(expected.listen, expected.owner_key) => received,
                () = changed(&handle, expected) => continue,
            };
            let error = received.as_ref().err().map(ToString::to_string);
            if error != reported
                && let Some(error) = error.as_deref()
            {
                tracing::warn!(component = "acp", error, "cannot wait for an invitation");
            }
            reported = error;
            if let Ok(Some(received)) = received {
                join(&handle, received).await;
                continue;
            }
        }
        ticks::until_next(POLL_INTERVAL).await;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Expectation {
    listen: SocketAddr,
    owner_key: [u8; 32],
}

fn expectation(handle: &ClusterHandle) -> Option<Expectation> {
    let config = &handle.node.settings().config;
    let is_alone = matches!(handle.cluster.member(), Err(ClusterError::NotMember));
    if !is_alone {
        return None;
    }
    let owner_key = config.fleet.expect.as_ref()?.0;
    Some(Expectation { listen: config.consensus.listen, owner_key })
}

async fn changed(handle: &ClusterHandle, expected: Expectation) {
    while expectation(handle) == Some(expected) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn join(handle: &ClusterHandle, received: ReceivedInvitation) {
    let invitee = &received.invitee;
    let node = ClusterNode {
        node_id: Some(invitee.name.clone()).filter(|name| !name.is_empty()),
        address: Some(invitee.address.clone()),
        region: None,
    };
    let permit = JoinPermit::Invitation(received.invitation.clone());
    let result = handle.join_cluster(node, &permit).await.map(drop).map_err(|error| error.to_string());
    match &result {
        Ok(()) => {
            audit::note(handle, &format!("joined through {} because of fleet.expect", permit.contact()))
        }
        Err(error) => tracing::warn!(component = "acp", error, "cannot join with the received invitation"),
    }
    received.respond(result).await;
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
