//! Once a second, announces the pool, follows the orders that transfer data sets, and updates health and metrics.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dwcp_orchestration::order::{Ledgers, OrderId, Outcome, State};
use dwcp_orchestration::placement::{DataSet, SILENT_MS, View};

use crate::fleet::state::pools::PoolsState;
use crate::fleet::{Fleet, orders, placement};
use crate::ports::LocalMember;
use crate::ports::Output;

/// The most bytes that each receiver has reported, and when it reached them.
type Progress = BTreeMap<(OrderId, String), (u64, Instant)>;

pub(super) async fn run(fleet: &Fleet, local: &LocalMember) {
    let mut progress = Progress::new();
    loop {
        placement::publish_pool(fleet, local);
        if local.records().is_caught_up() {
            let (view, ledgers) = (placement::view(fleet, local), fleet.orders.ledgers());
            let repair_after = fleet.host.mesh().config.fleet.repair_after;
            let name = fleet.orders.book().name.clone();
            progress = follow(fleet, &view, &ledgers, &progress);
            let is_stalled = |entry: &(&(OrderId, String), &(u64, Instant))| {
                // An order from a damaged copy may never complete, and must not delay a repair from an intact one.
                let is_doubtful = has_damaged_source(&view, entry.0.0);
                fleet.elapsed(entry.1.1) >= if is_doubtful { STALL_MIN } else { repair_after.max(STALL_MIN) }
            };
            let stalled = progress.iter().filter(is_stalled).map(|entry| entry.0.clone()).collect();
            let mut state = fleet.pools.state_mut();
            state.stalled = stalled;
            note_recorded(&mut state, &view, &ledgers);
            count_results(&mut state, &ledgers, fleet.now().uptime.as_millis() as u64);
            update_gauges(&mut state, &view, &name);
            let pool_error = state.pool_error.clone();
            drop(state);
            let error = pool_error.map(|error| format!("the pool cannot be used: {error}"));
            fleet
                .outbox
                .push(Output::PlacementError(error.or_else(|| lost_copies(&view, &name, repair_after))));
        }
        fleet.runtime.tick(TICK).await;
    }
}

fn follow(fleet: &Fleet, view: &View, ledgers: &Ledgers, previous: &Progress) -> Progress {
    let (mut progress, now) = (Progress::new(), fleet.now().instant);
    let running = ledgers.values().filter(|ledger| ledger.state() == State::Running);
    for ledger in running.filter(|ledger| placement::set_of(&view.catalog, &ledger.order).is_some()) {
        let reports = orders::progress(fleet, ledger.id);
        for receiver in ledger.active_receivers() {
            let (key, bytes) = (
                (ledger.id, receiver.to_owned()),
                reports.get(receiver).map_or(0, |report| report.bytes_done),
            );
            let unchanged = previous.get(&key).copied().filter(|before| before.0 >= bytes);
            progress.insert(key, unchanged.unwrap_or((bytes, now)));
        }
    }
    progress
}

/// Whether the order copies a data set between pools, from a copy that is damaged.
fn has_damaged_source(view: &View, order: OrderId) -> bool {
    let Some(transfer) = view.transfers.iter().find(|transfer| transfer.order == order) else { return false };
    let Some(set) = view.catalog.sets.get(&transfer.set) else { return false };
    transfer.target.is_some() && transfer.sources.iter().any(|source| set.is_damaged_at(source))
}

/// Notes the finished receivers whose copies are recorded, so that they do not count as incoming once a copy has moved on.
fn note_recorded(state: &mut PoolsState, view: &View, ledgers: &Ledgers) {
    let arrived = view.transfers.iter().filter_map(|transfer| {
        let target = transfer.target.as_ref()?;
        transfer.has_arrived(view.catalog.sets.get(&transfer.set)?).then(|| (transfer.order, target.clone()))
    });
    state.recorded.extend(arrived);
    state.recorded.retain(|entry| ledgers.contains_key(&entry.0));
}

/// Counts the results of this node's choices, and has the holder avoid the members on which a copy has failed.
fn count_results(state: &mut PoolsState, ledgers: &Ledgers, now_ms: u64) {
    let PoolsState { choices, stats, holder, stalled, .. } = state;
    choices.retain(|id, choice| {
        let Some(ledger) = ledgers.get(id) else { return false };
        choice.pending.retain(|target| {
            let counts = &mut stats.placements;
            let end = ledger.ends.get(target);
            let is_done = end.is_some_and(|end| end.outcome == Outcome::Done);
            let counter = match end {
                Some(end)
                    if is_done
                        && ledger.terms.deadline_ms.is_some_and(|deadline_ms| end.at_ms > deadline_ms) =>
                {
                    &mut counts.late
                }
                Some(_) if is_done => &mut counts.placed,
                Some(end) if matches!(end.outcome, Outcome::Denied | Outcome::NoSpace) => &mut counts.refused,
                Some(_) => &mut counts.failed,
                None if stalled.contains(&(*id, target.clone())) => &mut counts.failed,
                // A copy that an operator has cancelled is no longer asked for.
                None if ledger.state() == State::Cancelled => &mut 0,
                None if ledger.state().is_final() => &mut counts.failed,
                None => return true,
            };
            *counter += u64::from(choice.counted.contains(target));
            if !is_done && let Some(holder) = holder.as_mut() {
                holder.handle_failed_copy(&choice.set, target, now_ms);
            }
            false
        });
        !choice.pending.is_empty()
    });
}

/// The data sets that should have all their copies by now.
fn stored(view: &View) -> impl Iterator<Item = &DataSet> {
    let is_stored = |set: &&DataSet| set.manifest.is_some() && !view.is_storing(set);
    view.catalog.sets.values().filter(|set| !set.has_ended(view.agreed_ms)).filter(is_stored)
}

fn update_gauges(state: &mut PoolsState, view: &View, name: &str) {
    let stats = &mut state.stats;
    stats.datasets = view.catalog.sets.values().filter(|set| !set.has_ended(view.agreed_ms)).count() as u64;
    stats.datasets_unavailable = stored(view).filter(|set| view.sources(set).is_empty()).count() as u64;
    stats.copies_missing = stored(view).map(|set| view.missing(set, SILENT_MS) as u64).sum();
    stats.pool_size_bytes = view.nodes.get(name).map_or(0, |node| node.pool_bytes);
    stats.pool_used_bytes = view.used_bytes(name);
}

/// Describes the data sets of this node that have lost copies. A holder that is merely restarting does not count.
fn lost_copies(view: &View, name: &str, repair_after: Duration) -> Option<String> {
    let is_own = |set: &&DataSet| set.sponsor.as_deref() == Some(name) || set.copy_at(name).is_some();
    let short =
        stored(view).filter(is_own).filter(|set| view.missing(set, repair_after.as_millis() as u64) > 0);
    let names: BTreeSet<&str> = short.map(|set| set.rule.name.as_str()).collect();
    let more =
        if names.len() > 1 { format!(" and {} other data sets", names.len() - 1) } else { String::new() };
    Some(format!("copies of {}{more} are missing or damaged; see `dwcp datasets`", names.first()?))
}

const TICK: Duration = Duration::from_secs(1);
/// The shortest time without progress after which a transfer counts as stalled.
const STALL_MIN: Duration = Duration::from_secs(60);
