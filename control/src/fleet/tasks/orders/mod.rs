//! Runs this node's parts of the cluster's orders for as long as it is a member. Several loops share the work, so that
//! waiting for the quorum or for a scan never delays a revoked right or a withdrawal.
mod arrival;
mod checks;
mod claims;
mod declaration;
mod parts;
mod recorder;
mod run;
mod standby;
mod waves;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_cluster::LocalMember;
use dwcp_fleet::order::{ORDERS, PARTS};
use tokio::task::JoinSet;

use crate::app::App;
use crate::fleet::orders::{self, CHECK_SERVICE, DRY_RUN_SERVICE};
use crate::fleet::releases::{self, REPAIR_SERVICE};
use crate::util::ticks;
use parts::Parts;

pub(crate) async fn run(app: Arc<App>) {
    orders::announce_support(&app);
    let mut membership = app.cluster.watch_member();
    loop {
        membership.mark_unchanged();
        match app.cluster.member() {
            Ok(local) => {
                app.orders.open(Some(local.roster().cluster)).await;
                tokio::select! {
                    _ = membership.changed() => continue,
                    () = run_member(&app, &local) => {}
                }
            }
            Err(_) if !app.cluster.has_records() => {
                app.swarms.set_parts(Vec::new());
                app.orders.open(None).await;
            }
            // The member cannot start at present, or control is stopping. The dataplane keeps the parts that it has.
            Err(_) => {}
        }
        if membership.changed().await.is_err() {
            return;
        }
    }
}

async fn run_member(app: &Arc<App>, local: &Arc<LocalMember>) {
    tokio::join!(
        drive(app, local),
        recorder::run(app, local),
        checks::run(app),
        waves::run(app, local),
        publish_suspensions(app),
        serve(app, local, CHECK_SERVICE),
        serve(app, local, DRY_RUN_SERVICE),
        serve(app, local, REPAIR_SERVICE)
    );
}

/// Lets every member show a watched order whose watch is suspended.
async fn publish_suspensions(app: &App) {
    let mut published = Vec::new();
    loop {
        let suspensions = app.watches.suspensions().await;
        for first in published.iter().chain(suspensions.keys()) {
            orders::publish_suspension(app, *first, suspensions.get(first).and_then(Option::as_deref));
        }
        published = suspensions.into_keys().collect();
        ticks::until_next(TICK).await;
    }
}

/// Reads the records when they change, and keeps the dataplane's parts in line with them.
async fn drive(app: &Arc<App>, local: &LocalMember) {
    let (mut records, mut swarms) = (local.watch_records(), app.swarms.watch());
    let (mut parts, mut read) = (Parts::new(app), None);
    loop {
        let versions = {
            let records = records.borrow_and_update();
            (records.table_version(ORDERS), records.table_version(PARTS))
        };
        let current = Some((versions, local.roster()));
        if read != current && orders::refresh(app, local).await {
            read = current;
        }
        let has_quorum = read.is_some() && orders::has_quorum(app, local);
        {
            let mut book = app.orders.lock();
            book.stale_since =
                if has_quorum { None } else { book.stale_since.or_else(|| Some(Instant::now())) };
        }
        // Without a journal, the dataplane's parts must continue until the records are known.
        if read.is_some() || !app.orders.ledgers().is_empty() {
            parts.update(local);
            app.orders.save().await;
        }
        tokio::select! {
            Ok(()) = records.changed() => {}
            Ok(()) = swarms.changed() => {}
            () = app.orders.wake.notified() => {}
            () = ticks::until_next(TICK) => {}
        }
    }
}

/// Answers the calls of authors to one service. The cluster limits the number of unanswered calls of each member.
async fn serve(app: &Arc<App>, local: &Arc<LocalMember>, service: &'static str) {
    let (mut calls, mut answers) = (local.serve(service), JoinSet::new());
    while let Some(mut call) = calls.recv().await {
        while answers.try_join_next().is_some() {}
        let (app, local) = (Arc::clone(app), Arc::clone(local));
        answers.spawn(async move {
            let answering = async {
                match service {
                    CHECK_SERVICE => orders::answer_check(&app, &local, call.from, &call.request).await,
                    DRY_RUN_SERVICE => orders::answer_dry_run(&app, &local, call.from, &call.request).await,
                    _ => releases::answer_repair(&app, &local, call.from, &call.request).await,
                }
            };
            let answer = tokio::select! {
                answer = answering => answer,
                () = call.reply.closed() => return,
            };
            // The caller may have timed out at this moment.
            drop(call.reply.send(answer));
        });
    }
}

const TICK: Duration = Duration::from_secs(1);
