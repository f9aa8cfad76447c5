//! Checks that this node still has the data of each standing order in which it has finished. A release has its own checks.
//!
//! Only an operator can tell a replaced disk from an unmounted one, so the node reports the loss, and `orders retry` repairs it.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dwcp_orchestration::order::{End, Kind, Ledger, Loss, OrderId, Outcome, Role, settling_orders};

use super::checks::pause_after;
use crate::fleet::{Fleet, orders};
use crate::runtime::Task;
use crate::swarm::Presence;

/// Each order has its own task, so that one stalled file system delays no other check.
pub(super) async fn run(fleet: &Rc<Fleet>) {
    let mut monitors = BTreeMap::<OrderId, Task<()>>::new();
    let mut changed = fleet.orders.watch();
    loop {
        let ids: Vec<OrderId> =
            fleet.orders.ledgers().keys().copied().filter(|id| delivered(fleet, *id).is_some()).collect();
        monitors.retain(|id, _| ids.contains(id));
        for id in ids {
            monitors.entry(id).or_insert_with(|| fleet.runtime.spawn(monitor(Rc::clone(fleet), id)));
        }
        changed.changed().await;
    }
}

/// A standing order that has delivered files to this node, with the recorded end of its part.
fn delivered(fleet: &Fleet, id: OrderId) -> Option<(Arc<Ledger>, End)> {
    let book = fleet.orders.book();
    let ledger =
        book.ledgers.get(&id).filter(|it| matches!(it.order.kind, Kind::Standing(..)) && it.is_in_force())?;
    let end =
        ledger.ends.get(&book.name).filter(|end| end.outcome == Outcome::Done || end.loss().is_some())?;
    let is_due = book.is_caught_up
        && ledger.order.entries > end.report.omitted
        && ledger.role(&book.name) == Some(Role::Receiver);
    is_due.then(|| (Arc::clone(ledger), end.clone()))
}

async fn monitor(fleet: Rc<Fleet>, id: OrderId) {
    loop {
        // `run` ends this task if the order stays away, but it may not see a short gap.
        let Some((ledger, end)) = delivered(&fleet, id) else {
            fleet.runtime.sleep(super::TICK).await;
            continue;
        };
        let started = fleet.now().instant;
        let settled = settled_by(&fleet, &ledger);
        let found = match settled {
            Some(settled) => find_files(&fleet, &ledger, settled).await,
            None => None,
        };
        // An order that has begun during the search may have removed files.
        if let Some(found) = found
            && settled_by(&fleet, &ledger) == settled
        {
            let loss = match found {
                Presence { lost: 0, .. } => None,
                Presence { is_vacant: true, .. } => Some(Loss::Tree),
                Presence { .. } => Some(Loss::Files),
            };
            if loss != end.loss() {
                let Presence { files, lost, .. } = found;
                tracing::info!(
                    component = "fleet",
                    order = id,
                    files,
                    lost,
                    "checked a standing order's files"
                );
                report(&fleet, &ledger, after(end, id, loss));
            }
        }
        // After a start, the dataplane may not be running yet. A lasting error must not cause a search each second.
        let is_starting = found.is_none() && fleet.now().uptime < STARTING_MAX;
        let pause = if is_starting { super::TICK } else { pause_after(fleet.elapsed(started)) };
        let has_changed = || settled_by(&fleet, &ledger) != settled;
        let _is_early = fleet.runtime.timeout(pause, fleet.orders.watch().until(has_changed)).await;
    }
}

/// The ID of the latest order that has decided which of the files this node should have, or 0 if it should have all.
/// Returns `None` while such an order is running here.
fn settled_by(fleet: &Fleet, standing: &Ledger) -> Option<OrderId> {
    let book = fleet.orders.book();
    // Options of rsync, such as `--existing`, can make the receiver itself skip files.
    let mut latest = if standing.order.options.sync.is_empty() { 0 } else { standing.id };
    for later in settling_orders(standing, &book.name, &book.ledgers) {
        match later.ends.get(&book.name) {
            Some(end) if end.outcome == Outcome::Done => latest = later.id,
            None if !later.state().is_final() => return None,
            // A failed retry must not hide the loss that it was meant to repair.
            Some(_) | None => {}
        }
    }
    Some(latest)
}

async fn find_files(fleet: &Fleet, ledger: &Ledger, settled_by: OrderId) -> Option<Presence> {
    let mesh = fleet.host.mesh();
    let author = mesh.member_named(&ledger.author)?;
    let access = orders::access(fleet, author, Some(ledger.id), &ledger.order, Role::Receiver).ok()?;
    fleet.swarms.find_files(&access.data, &access.options, &ledger.swarm_key(), &settled_by).await.ok()
}

/// The end of a finished part that has this loss, or none.
fn after(end: End, id: OrderId, loss: Option<Loss>) -> End {
    if let Some(loss) = loss {
        return end.lost(id, loss);
    }
    let mut done = End { outcome: Outcome::Done, error: end.report.describe_omissions(), ..end };
    done.report.cause = None;
    done
}

fn report(fleet: &Fleet, ledger: &Ledger, end: End) {
    let end = End { at_ms: fleet.now().unix_ms, ..end };
    orders::audit_end(fleet, ledger, &end);
    fleet.orders.book_mut().own.ends.insert(ledger.id, end);
    fleet.orders.notify();
}

const STARTING_MAX: Duration = Duration::from_secs(20);
