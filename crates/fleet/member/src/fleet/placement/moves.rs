//! Operations on whole pools: rebalance, evacuation and rescan. A member changes only its own records, so one function
//! asks it and another acts there.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{CopyMove, PoolChange, PoolRescan, Rebalance, RebalanceRequest, RebalanceStrategy};
use dwcp_cluster::{Condition, RecordId, RecordWrite, WriteError};
use dwcp_orchestration::placement::{
    COPIES, CopyRecord, DATASETS, EVACUATE_KEY, Entry, Move, POOLS, Strategy, View, plan_rebalance,
};
use dwcp_outcome::Cause;
use dwcp_outcome::text::clean;

use super::amendments::record_amendments;
use super::calls::{Request, call};
use super::datasets::put;
use super::pool::{list_pool, own_pool};
use super::view::view;
use crate::calls::write_failure;
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// Plans a rebalance and, unless it is a dry run, gives each holder its moves.
pub async fn rebalance(fleet: &Fleet, request: RebalanceRequest) -> Result<Rebalance, OrderError> {
    let RebalanceRequest { strategy, dry_run } = request;
    let local = if dry_run { fleet.cluster.member()? } else { orders::writable_member(fleet).await? };
    let (view, name) = (view(fleet, &local), fleet.orders.book().name.clone());
    let objective = match strategy {
        RebalanceStrategy::LeastLoaded => Strategy::LeastLoaded,
        RebalanceStrategy::Spread => Strategy::Spread,
        RebalanceStrategy::Locality => Strategy::Locality,
    };
    let (planned, requester) = (Arc::clone(&view), name.clone());
    let moves = fleet.outbox.compute(move || plan_rebalance(&planned, &requester, objective)).await;

    let members: Vec<&String> = view.nodes.keys().filter(|member| view.is_accepting(member)).collect();
    let mut calls = fleet.runtime.task_set();
    for member in members.iter().filter(|member| !dry_run && view.nodes[**member].admits.contains(&name)) {
        let own = moves.iter().filter(|step| step.from == **member);
        let request = Request::Move(own.map(|step| (step.set.clone(), step.to.clone())).collect());
        let (local, member) = (Rc::clone(&local), (*member).clone());
        calls.spawn(async move { call(&local, &member, request).await.err() });
    }
    let errors = calls.join_all().await.into_iter().flatten().map(|cause| cause.to_string()).collect();
    let pools = members.into_iter().map(|member| pool_change(&view, member, &moves)).collect();
    let moves = moves.into_iter().map(|step| {
        let Move { set, from, to, bytes } = step;
        CopyMove { dataset: view.catalog.sets[&set].rule.name.clone(), id: set, from, to, bytes }
    });
    Ok(Rebalance { schema: Rebalance::SCHEMA, strategy, dry_run, moves: moves.collect(), pools, errors })
}

fn pool_change(view: &View, member: &str, moves: &[Move]) -> PoolChange {
    let direction =
        |step: &Move| f64::from(u8::from(step.to == member)) - f64::from(u8::from(step.from == member));
    let bytes: f64 = moves.iter().map(|step| direction(step) * step.bytes as f64).sum();
    let fill_before = view.fill(member);
    PoolChange {
        member: member.to_owned(),
        fill_before,
        fill_after: fill_before + bytes / view.nodes[member].pool_bytes as f64,
    }
}

/// Records the targets of this node's copies. A move that has begun keeps its target; any other is replaced or dropped.
pub(super) async fn record_moves(
    fleet: &Fleet,
    local: &LocalMember,
    targets: &BTreeMap<String, String>,
) -> Result<(), Cause> {
    let (name, mut conflicts) = (fleet.orders.book().name.clone(), 0);
    // The data sets up to this ID are done.
    let mut done = String::new();
    loop {
        let (view, mut write, mut last) = (view(fleet, local), RecordWrite::default(), &done);
        for set in view.catalog.sets.values().filter(|set| set.id > done) {
            let Some(own) = set.copy_at(&name) else { continue };
            let has_begun = own.record.move_to.as_ref().is_some_and(|target| {
                set.copy_at(target).is_some() || view.incoming(set).any(|transfer| transfer.author == name)
            });
            let move_to = targets
                .get(&set.id)
                .filter(|target| set.eligible.contains(*target) && **target != name)
                .cloned();
            if !has_begun && move_to != own.record.move_to && write.puts.len() < BATCH_MAX {
                let put =
                    put(COPIES, local.fingerprint(), &set.id, &CopyRecord { move_to, ..own.record.clone() });
                write.conditions.push(Condition::Record { id: put.id.clone(), version: own.version });
                write.puts.push(put);
                last = &set.id;
            }
        }
        if write.puts.is_empty() {
            return Ok(());
        }
        let last = last.clone();
        match local.write_records(write).await {
            Ok(_) => done = last,
            Err(WriteError::Conflict) if conflicts < ATTEMPTS_MAX => conflicts += 1,
            Err(error) => return Err(write_failure(error)),
        }
    }
}

/// Whether to start or to end an evacuation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evacuation {
    /// Move the pool's copies to other pools.
    Start,
    /// Stop doing so.
    Cancel,
}

/// Asks a member to move all its copies away, or to stop doing so.
pub async fn evacuate(fleet: &Fleet, member: &str, change: Evacuation) -> Result<(), OrderError> {
    let local = orders::writable_member(fleet).await?;
    let (view, name) = (view(fleet, &local), fleet.orders.book().name.clone());
    let shown = clean(member.as_bytes());
    let Some(node) = view.nodes.get(member) else {
        return Err(OrderError::Invalid(format!(
            "no member is called '{shown}' (`dwcp cluster list` lists them)"
        )));
    };
    if !node.is_reachable() {
        return Err(OrderError::Unavailable(format!(
            "{shown} is unreachable; its copies are replaced after `fleet.repair_after`, or once it is removed with \
             `dwcp cluster remove {shown}`"
        )));
    }
    // A member without a pool or copies has nothing to evacuate, so it needs no record.
    if node.pool_bytes == 0
        && !view.catalog.stored_bytes.contains_key(member)
        && !view.catalog.evacuating.contains(member)
    {
        return Ok(());
    }
    let request = if change == Evacuation::Start { Request::Evacuate } else { Request::CancelEvacuation };
    call(&local, member, request).await.map(drop).map_err(|cause| {
        let reason = cause.to_string();
        let is_admitted = member == name || node.admits.contains(&name);
        if is_admitted { OrderError::Unavailable(reason) } else { OrderError::Denied(vec![reason]) }
    })
}

pub(super) async fn start_evacuation(local: &LocalMember) -> Result<(), Cause> {
    let puts = vec![put(POOLS, local.fingerprint(), EVACUATE_KEY, &true)];
    local.write_records(RecordWrite { puts, ..RecordWrite::default() }).await.map(drop).map_err(write_failure)
}

pub(super) async fn end_evacuation(local: &LocalMember) -> Result<(), Cause> {
    let deletes = vec![RecordId::new(POOLS, local.fingerprint(), EVACUATE_KEY)];
    local
        .write_records(RecordWrite { deletes, ..RecordWrite::default() })
        .await
        .map(drop)
        .map_err(write_failure)
}

/// Has every pool list the data sets that the catalog lacks. This node goes first, so that it lists its own.
pub async fn rescan(fleet: &Fleet) -> Result<PoolRescan, OrderError> {
    let local = orders::writable_member(fleet).await?;
    let (view, name) = (view(fleet, &local), fleet.orders.book().name.clone());
    // Gossip may not show this node's own pool yet, because a rescan usually follows the start of a cluster.
    let own = own_pool(&fleet.host.mesh()).map(|_| &name);
    let others = view.nodes.iter().filter(|(member, node)| **member != name && node.pool_bytes > 0);
    let members = own.into_iter().chain(others.map(|(member, _)| member));
    let mut result =
        PoolRescan { schema: PoolRescan::SCHEMA, pools: 0, datasets_added: 0, errors: Vec::new() };
    for member in members {
        match call(&local, member, Request::Rescan).await {
            Ok(added) => {
                (result.pools, result.datasets_added) =
                    (result.pools + 1, result.datasets_added.saturating_add(added))
            }
            Err(cause) => result.errors.push(cause.to_string()),
        }
    }
    let listed = (view.catalog.sets.len() as u64).saturating_add(result.datasets_added);
    await_listed(fleet, &local, listed).await;
    result.errors.extend(record_amendments(fleet, &local).await);
    Ok(result)
}

/// Waits until this node knows `count` data sets, because its records may lag behind those of the pools' members.
async fn await_listed(fleet: &Fleet, local: &LocalMember, count: u64) {
    let wait = local.watch_state().until(|| view(fleet, local).catalog.sets.len() as u64 >= count);
    // The count is too high if a data set was deleted meanwhile.
    let _has_arrived = fleet.runtime.timeout(LAG_MAX, wait).await;
}

/// Lists the complete copies in this node's pool whose data sets the catalog lacks. Returns their number.
pub(super) async fn list_again(fleet: &Fleet, local: &LocalMember) -> Result<u64, Cause> {
    let mesh = fleet.host.mesh();
    let Some(pool) = own_pool(&mesh) else { return Ok(0) };
    let listing = list_pool(fleet, &pool.path).await?;
    let view = view(fleet, local);
    let unknown = listing
        .copies
        .iter()
        .filter(|entry| entry.1.manifest.is_some() && !view.catalog.sets.contains_key(entry.0));
    let mut added = 0;
    for (id, copy) in unknown {
        let entry = Entry {
            rule: copy.rule.clone(),
            manifest: copy.manifest.clone(),
            removed_ms: None,
            amendment: None,
            is_from_rescan: true,
        };
        let puts = vec![put(DATASETS, local.fingerprint(), id, &entry)];
        local.write_records(RecordWrite { puts, ..RecordWrite::default() }).await.map_err(write_failure)?;
        added += 1;
    }
    fleet.pools.wake.notify();
    Ok(added)
}

/// The records in one write.
const BATCH_MAX: usize = 100;
const LAG_MAX: Duration = Duration::from_secs(10);
const ATTEMPTS_MAX: usize = 10;
