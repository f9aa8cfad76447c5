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

use crate::app::App;
use crate::fleet::placement;
use crate::fleet::state::pools::PoolsState;

pub(crate) async fn run(app: Arc<App>) {
    let mut membership = app.cluster.watch_member();
    loop {
        membership.mark_unchanged();
        if let Ok(local) = app.cluster.member() {
            let loops = async {
                amendments::load(&app).await;
                tokio::join!(
                    amendments::run(&app, &local),
                    copies::run(&app, &local),
                    monitor::run(&app, &local),
                    records::run(&app, &local),
                    expiry::run(&app, &local),
                    fetches::run(&app),
                    scrub::run(&app, &local),
                    serve(&app, &local)
                )
            };
            tokio::select! {
                _ = membership.changed() => {}
                _ = loops => {}
            }
            reset(&app);
        } else if membership.changed().await.is_err() {
            return;
        }
    }
}

/// Forgets everything about the cluster except the counters.
fn reset(app: &App) {
    app.lock().faults.set_placement_error(None);
    let mut state = app.pools.lock();
    let dwcp_api::CopyStats { placements, copies_deleted, .. } = state.stats;
    *state = PoolsState {
        stats: dwcp_api::CopyStats { placements, copies_deleted, ..Default::default() },
        ..PoolsState::default()
    };
}

/// Answers other members. The cluster limits the number of unanswered calls of each.
async fn serve(app: &Arc<App>, local: &Arc<LocalMember>) {
    let (mut calls, mut answers) = (local.serve(placement::SERVICE), JoinSet::new());
    while let Some(call) = calls.recv().await {
        while answers.try_join_next().is_some() {}
        let (app, local) = (Arc::clone(app), Arc::clone(local));
        answers.spawn(async move {
            // The caller may have timed out.
            drop(call.reply.send(placement::answer(&app, &local, call.from, &call.request).await));
        });
    }
}
