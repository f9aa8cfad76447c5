//! Automatic approval of other members' proposals. A cluster-wide change needs f + 1 approvals, but an operator submits
//! it on only one member. The others approve it if they can verify it themselves. Changes that they cannot verify, such
//! as settings, must be submitted by an operator on several members.
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::ReplicatedCommand;
use dwcp_cluster::{Approver, CommandResponse, LocalMember, Outcome};
use tokio::task::JoinSet;

use crate::cluster::ClusterHandle;
use crate::util::ticks;

/// Reviews open proposals until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    let mut approver = Approver::new(Instant::now());
    loop {
        let Ok(local) = handle.cluster.member() else {
            approver = Approver::new(Instant::now());
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        let mut proposals = local.watch_proposals();
        let open = proposals.borrow_and_update().clone();
        let view = local.view();
        approver.handle_reached(Instant::now(), &view, local.me, &local.reached());
        // Submit the approvals together, because each waits for those of other members and expires with the epoch.
        let mut approvals = JoinSet::new();
        for proposal in open.into_iter().filter(|proposal| !proposal.members.contains(&local.me)) {
            let Ok(command) = ReplicatedCommand::decode(&proposal.command) else { continue };
            if approver.approves(&command, &handle.node.settings().config, &view) {
                approvals.spawn(approve(Arc::clone(&local), proposal.command));
            }
        }
        approvals.join_all().await;
        // Wake up for a new proposal, or periodically because some conditions depend on time. A stopped replica closes
        // the channel, which is not a change.
        let changed = async {
            if proposals.changed().await.is_err() {
                pending::<()>().await;
            }
        };
        tokio::select! {
            () = changed => {}
            () = ticks::until_next(POLL_INTERVAL) => {}
        }
    }
}

async fn approve(local: Arc<LocalMember>, command: Vec<u8>) {
    let Ok(decoded) = ReplicatedCommand::decode(&command) else { return };
    // Every voter can verify an invitation, so most of them need not submit an approval.
    if let ReplicatedCommand::Enroll(enrollment) = &decoded
        && !enrollment.credentials.invitation.is_empty()
        && is_closed_within(&local, &command, local.approval_delay()).await
    {
        return;
    }
    let what = match decoded {
        ReplicatedCommand::Admit(_) | ReplicatedCommand::Enroll(_) => "admit a node",
        ReplicatedCommand::Remove(_) => "remove a member",
        ReplicatedCommand::Protocol(_) => "change the protocol",
        ReplicatedCommand::Put(_) | ReplicatedCommand::Delete(_) => "change a cluster-wide setting",
        ReplicatedCommand::Noop(_) | ReplicatedCommand::Identified(_) | ReplicatedCommand::Signed(_) => {
            return;
        }
    };
    match local.submit(&decoded, None).await {
        // The proposal stays open, so this repeats in every round.
        Ok(CommandResponse::Outcome(Outcome::Rejected(why))) => {
            tracing::debug!(component = "acp", what, why, "another member's proposal was not approved");
        }
        Ok(_) => tracing::info!(component = "acp", what, "approved another member's proposal"),
        Err(error) => tracing::warn!(component = "acp", what, %error, "cannot submit approval"),
    }
}

/// Waits up to `delay` for the proposal to get its approvals from other members.
async fn is_closed_within(local: &LocalMember, command: &[u8], delay: Duration) -> bool {
    let mut proposals = local.watch_proposals();
    let closed = proposals.wait_for(|open| open.iter().all(|proposal| proposal.command != command));
    tokio::time::timeout(delay, closed).await.is_ok()
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
