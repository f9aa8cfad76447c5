//! What the submission of an atomic order checks, and what it adds to the records of the releases.
use dwcp_cluster::RecordWrite;
use dwcp_orchestration::order::{Order, OrderId};
use dwcp_orchestration::release::Release;

use super::store::{Snapshot, changed_meanwhile};
use super::words::{command, shell_word};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// What the record of a release keeps about its submission.
pub(crate) struct Provenance {
    /// Who has submitted it.
    pub(crate) operator: Option<String>,
    /// The stamp of the source's scan.
    pub(crate) stamp: Option<u64>,
}

/// The order of this node's candidate, if a new order with this stamp would only repeat it.
pub(crate) fn repeated_candidate(
    fleet: &Fleet,
    local: &LocalMember,
    order: &Order,
    stamp: u64,
) -> Option<OrderId> {
    order.options.atomic?;
    orders::refresh(fleet, local);
    let snapshot = Snapshot::current(fleet);
    snapshot.catalog.repeated_candidate(&snapshot.name, order, stamp)
}

/// Adds the record of a release to the write of its order.
pub(crate) fn add_submission(
    fleet: &Fleet,
    local: &LocalMember,
    order: &Order,
    provenance: &Provenance,
    write: &mut RecordWrite,
) -> Result<(), OrderError> {
    if order.options.atomic.is_none() {
        return Ok(());
    }
    let snapshot = Snapshot::current(fleet);
    let Some(mut update) = snapshot.catalog.submission(&snapshot.name, order, snapshot.now_ms) else {
        return Ok(());
    };
    // The sites are asked before a rollback is recorded, and it must not undo a release that has come since.
    let is_later = |release: &Release| order.options.undone().is_some_and(|undone| release.id > undone);
    // The same holds for the scan of a watch, whose stable release stays in force beside another candidate.
    let first = order.watched().and_then(|watched| watched.first);
    let desired =
        snapshot.catalog.group(&snapshot.name, &update.record).and_then(|group| group.record.desired());
    let desired = desired.and_then(|release| snapshot.catalog.order(release.id));
    let is_overtaken = first.is_some() && desired.is_some_and(|ledger| ledger.first_version() != first);
    if is_overtaken || update.record.active().any(is_later) {
        return Err(changed_meanwhile(&update.record.path));
    }
    update.record.submitted_by.clone_from(&provenance.operator);
    update.record.submitted_stamp = provenance.stamp;
    snapshot.add(local, &update, write);
    Ok(())
}

/// Refuses an atomic order whose switch would move the release of another destination away, or count as its edit.
pub(crate) fn check_nesting(fleet: &Fleet, order: &Order) -> Result<(), OrderError> {
    // Version 0.4.0 has accepted such destinations, and they can still be rolled back.
    if order.options.atomic.is_none() || order.options.undone().is_some() {
        return Ok(());
    }
    let Snapshot { catalog, name, .. } = Snapshot::recorded(fleet);
    let Some(other) = catalog.nested_with(order, &name) else { return Ok(()) };
    Err(OrderError::Invalid(format!(
        "{} and the release at {} lie one inside the other, and would undo each other; choose a path beside it, or first \
         run `{}` on {}",
        shell_word(&order.arrival_path().unwrap_or_default()),
        shell_word(&other.record.path),
        command(&catalog, other, "remove"),
        other.author
    )))
}
