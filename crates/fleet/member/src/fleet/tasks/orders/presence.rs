//! Checks that this node still has the data of each standing order in which it has finished. A release has its own checks.
//!
//! Only an operator can tell a replaced disk from an unmounted one, so the node reports the loss, and `orders retry` repairs it.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::wire::ErrorCode;
use dwcp_orchestration::order::{End, Kind, Ledger, OrderId, Outcome, Role, arriving_name};

use super::checks::pause_after;
use crate::fleet::{Fleet, orders};
use crate::runtime::Task;
use crate::swarm::{LocalPath, PartOptions};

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
    let end = ledger.ends.get(&book.name).filter(|end| end.outcome == Outcome::Done || end.is_loss())?;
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
        let was_refilled = is_refilled(&fleet, &ledger);
        let Some(size) = measure(&fleet, &ledger).await else {
            // After a start, the dataplane may not be running yet. A lasting error must not cause a scan each second.
            let is_starting = fleet.now().uptime < STARTING_MAX;
            fleet
                .runtime
                .sleep(if is_starting { super::TICK } else { pause_after(fleet.elapsed(started)) })
                .await;
            continue;
        };
        // An application may remove some files, so only the loss of all counts. Another order may then fill the same
        // directory, so a file alone does not show that the data is back.
        let is_back = size.files > 0 && (size.bytes >= end.bytes || was_refilled);
        if size.files == 0 && !end.is_loss() {
            report(&fleet, &ledger, end.lost(id));
        } else if is_back && end.is_loss() {
            let mut done = End { outcome: Outcome::Done, error: end.report.describe_omissions(), ..end };
            done.report.cause = None;
            report(&fleet, &ledger, done);
        }
        let is_retried = || !was_refilled && is_refilled(&fleet, &ledger);
        let _is_early = fleet
            .runtime
            .timeout(pause_after(fleet.elapsed(started)), fleet.orders.watch().until(is_retried))
            .await;
    }
}

/// Whether the data is lost, and a later order has delivered the same source to the same place since.
fn is_refilled(fleet: &Fleet, standing: &Ledger) -> bool {
    let Some((_, loss)) = delivered(fleet, standing.id).filter(|(_, end)| end.is_loss()) else {
        return false;
    };
    let book = fleet.orders.book();
    book.ledgers.range(standing.id + 1..).any(|(_, later)| {
        let is_done = later
            .ends
            .get(&book.name)
            .is_some_and(|end| end.outcome == Outcome::Done && end.at_ms >= loss.at_ms);
        is_done && later.order.from == standing.order.from && later.order.into == standing.order.into
    })
}

fn report(fleet: &Fleet, ledger: &Ledger, end: End) {
    let end = End { at_ms: fleet.now().unix_ms, ..end };
    orders::audit_end(fleet, ledger, &end);
    fleet.orders.book_mut().own.ends.insert(ledger.id, end);
    fleet.orders.notify();
}

#[derive(Default)]
struct Size {
    files: u64,
    bytes: u64,
}

/// What the order's destination has, if that can be told now.
async fn measure(fleet: &Fleet, ledger: &Ledger) -> Option<Size> {
    let mesh = fleet.host.mesh();
    let author = mesh.member_named(&ledger.author)?;
    let destination =
        orders::access(fleet, author, Some(ledger.id), &ledger.order, Role::Receiver).ok()?.data;
    let Some(name) = ledger.order.source_name() else {
        return scan(fleet, &destination).await.map(|(size, _)| size);
    };
    let mut path = destination.path.clone();
    if !path.is_empty() && !path.ends_with(b"/") {
        path.push(b'/');
    }
    path.extend(name.bytes());
    let (named, _) = scan(fleet, &LocalPath { path, ..destination.clone() }).await?;
    if named.files > 0 {
        return Some(named);
    }
    // A single file takes the destination's own name unless that is a directory, and an export arrives as its contents.
    let (own, is_directory) = scan(fleet, &destination).await?;
    let may_be_export = arriving_name(&ledger.order, &ledger.author).is_none();
    Some(if is_directory && !may_be_export { named } else { own })
}

/// The size of an entry, which is zero if it does not exist, and whether it is a directory.
async fn scan(fleet: &Fleet, path: &LocalPath) -> Option<(Size, bool)> {
    match fleet.swarms.scan(path, &PartOptions::default()).await {
        Ok(scan) => Some((Size { files: scan.files, bytes: scan.bytes }, scan.is_directory)),
        Err(error) if error.code == ErrorCode::NotFound => Some((Size::default(), false)),
        Err(_) => None,
    }
}

const STARTING_MAX: Duration = Duration::from_secs(20);
