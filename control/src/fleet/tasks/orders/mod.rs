//! Runs this node's parts of the cluster's orders for as long as it is a member. Several loops share the work, so that
//! waiting for the quorum or for a scan never delays a revoked right or a withdrawal.
mod arrival;
mod author;
mod checks;
mod claims;
mod declaration;
mod parts;
mod recorder;
mod run;
mod standby;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_cluster::LocalMember;
use dwcp_orchestration::order::{ORDERS, PARTS};
use dwcp_orchestration::release;
use tokio::task::JoinSet;

use crate::fleet::Fleet;
use crate::fleet::orders::{self, CHECK_SERVICE, COMPLETION_SERVICE, DRY_RUN_SERVICE};
use crate::fleet::releases::{self, REPAIR_SERVICE};
use crate::util::ticks;
use parts::Parts;

pub(crate) async fn run(fleet: Arc<Fleet>) {
    orders::announce_support(&fleet);
    let mut membership = fleet.cluster.watch_member();
    loop {
        membership.mark_unchanged();
        match fleet.cluster.member() {
            Ok(local) => {
                fleet.orders.open(Some(local.roster().cluster)).await;
                tokio::select! {
                    _ = membership.changed() => continue,
                    () = run_member(&fleet, &local) => {}
                }
            }
            Err(_) if !fleet.cluster.has_records() => {
                fleet.swarms.set_parts(Vec::new());
                fleet.orders.open(None).await;
            }
            // The member cannot start at present, or control is stopping. The dataplane keeps the parts that it has.
            Err(_) => {}
        }
        if membership.changed().await.is_err() {
            return;
        }
    }
}

async fn run_member(fleet: &Arc<Fleet>, local: &Arc<LocalMember>) {
    tokio::join!(
        drive(fleet, local),
        recorder::run(fleet, local),
        checks::run(fleet),
        author::run(fleet, local),
        serve(fleet, local, CHECK_SERVICE),
        serve(fleet, local, COMPLETION_SERVICE),
        serve(fleet, local, DRY_RUN_SERVICE),
        serve(fleet, local, REPAIR_SERVICE)
    );
}

/// Reads the records when they change, and keeps the dataplane's parts in line with them.
async fn drive(fleet: &Arc<Fleet>, local: &Arc<LocalMember>) {
    let (mut records, mut swarms) = (local.watch_records(), fleet.swarms.watch());
    let (mut parts, mut read) = (Parts::new(fleet), None);
    loop {
        let versions = {
            let records = records.borrow_and_update();
            [ORDERS, PARTS, release::TABLE].map(|table| records.table_version(table))
        };
        let current = Some((versions, local.roster()));
        if read != current && orders::refresh(fleet, local).await {
            read = current;
        }
        let has_quorum = read.is_some() && orders::has_quorum(fleet, local);
        {
            let mut book = fleet.orders.lock();
            book.stale_since =
                if has_quorum { None } else { book.stale_since.or_else(|| Some(Instant::now())) };
        }
        // Without a journal, the dataplane's parts must continue until the records are known.
        if read.is_some() || !fleet.orders.ledgers().is_empty() {
            parts.update(local);
            fleet.orders.save().await;
            for (id, end) in parts.take_new_ends() {
                orders::send_completion(fleet, local, id, end);
            }
        }
        tokio::select! {
            Ok(()) = records.changed() => {}
            Ok(()) = swarms.changed() => {}
            () = fleet.orders.wake.notified() => {}
            () = ticks::until_next(TICK) => {}
        }
    }
}

/// Answers the calls to one service. The cluster limits the number of unanswered calls of each member.
async fn serve(fleet: &Arc<Fleet>, local: &Arc<LocalMember>, service: &'static str) {
    let (mut calls, mut answers) = (local.serve(service), JoinSet::new());
    while let Some(mut call) = calls.recv().await {
        while answers.try_join_next().is_some() {}
        let (fleet, local) = (Arc::clone(fleet), Arc::clone(local));
        answers.spawn(async move {
            let answering = async {
                match service {
                    CHECK_SERVICE => orders::answer_check(&fleet, &local, call.from, &call.request).await,
                    COMPLETION_SERVICE => {
                        orders::handle_completion(&fleet, &local, call.from, &call.request);
                        Vec::new()
                    }
                    DRY_RUN_SERVICE => orders::answer_dry_run(&fleet, &local, call.from, &call.request).await,
                    _ => releases::answer_repair(&fleet, &local, call.from, &call.request).await,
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
