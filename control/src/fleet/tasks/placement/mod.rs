//! Maintains this node's pool and data sets for as long as it is a member. The loops are separate, so that a slow disk
//! or a missing quorum delays neither the metrics nor the answers to other members.
mod amendments;
mod copies;
mod expiry;
mod fetches;
mod monitor;
mod records;
mod scrub;

use std::sync::Arc;

use dwcp_cluster::LocalMember;
use tokio::task::JoinSet;

use crate::fleet::state::pools::PoolsState;
use crate::fleet::{Fleet, placement};

pub(crate) async fn run(fleet: Arc<Fleet>) {
    let mut membership = fleet.cluster.watch_member();
    loop {
        membership.mark_unchanged();
        if let Ok(local) = fleet.cluster.member() {
            let loops = async {
                amendments::load(&fleet).await;
                tokio::join!(
                    amendments::run(&fleet, &local),
                    copies::run(&fleet, &local),
                    monitor::run(&fleet, &local),
                    records::run(&fleet, &local),
                    expiry::run(&fleet, &local),
                    fetches::run(&fleet),
                    scrub::run(&fleet, &local),
                    serve(&fleet, &local)
                )
            };
            tokio::select! {
                _ = membership.changed() => {}
                _ = loops => {}
            }
            reset(&fleet);
        } else if membership.changed().await.is_err() {
            return;
        }
    }
}

/// Forgets everything about the cluster except the counters.
fn reset(fleet: &Fleet) {
    fleet.node.lock().faults.set_placement_error(None);
    let mut state = fleet.pools.lock();
    let dwcp_api::CopyStats { placements, copies_deleted, .. } = state.stats;
    *state = PoolsState {
        stats: dwcp_api::CopyStats { placements, copies_deleted, ..Default::default() },
        ..PoolsState::default()
    };
}

/// Answers other members. The cluster limits the number of unanswered calls of each.
async fn serve(fleet: &Arc<Fleet>, local: &Arc<LocalMember>) {
    let (mut calls, mut answers) = (local.serve(placement::SERVICE), JoinSet::new());
    while let Some(call) = calls.recv().await {
        while answers.try_join_next().is_some() {}
        let (fleet, local) = (Arc::clone(fleet), Arc::clone(local));
        answers.spawn(async move {
            // The caller may have timed out.
            drop(call.reply.send(placement::answer(&fleet, &local, call.from, &call.request).await));
        });
    }
}
