//! Submits an atomic order, together with its change to the record of the release.
use std::rc::Rc;

use dwcp_cluster::RecordWrite;
use dwcp_orchestration::order::{Order, OrderId};
use dwcp_orchestration::release::Release;

use super::repair::verify_quickly;
use super::store::{Guard, Snapshot, changed_meanwhile};
use super::words::{command, shell_word};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError, Prepared, Submitted};
use crate::ports::LocalMember;

/// What the record of a release keeps about its submission.
struct Provenance<'a> {
    /// Who has submitted it.
    operator: Option<&'a str>,
    /// The stamp of the source's scan.
    stamp: Option<u64>,
}

/// Records an atomic order, unless it only repeats an earlier request with this idempotency key, or this node's desired release.
pub(crate) async fn submit(
    fleet: &Rc<Fleet>,
    order: Order,
    key: Option<&str>,
    operator: Option<&str>,
) -> Result<Submitted, OrderError> {
    if let Some(submitted) = orders::begin_submission(fleet, &order, key).await? {
        return Ok(submitted);
    }
    let Prepared { order, stamp, .. } = prepare(fleet, order).await?;
    let order = orders::with_stamp(fleet, order).await?;
    if let Some(stamp) = stamp
        && let Some(id) = repeated(fleet, &order, stamp).await?
    {
        return Ok(Submitted { id, is_replay: true });
    }
    let provenance = Provenance { operator, stamp };
    let accompany =
        |local: &LocalMember, write: &mut RecordWrite| add_record(fleet, local, &order, &provenance, write);
    let submitted = orders::record(fleet, key, &order, accompany).await?;
    orders::remember_stamp(fleet, submitted, &order, stamp).await;
    Ok(submitted)
}

/// The candidate or the stable release that already does what `order` asks for. Its source has this stamp.
async fn repeated(fleet: &Rc<Fleet>, order: &Order, stamp: u64) -> Result<Option<OrderId>, OrderError> {
    let local = fleet.cluster.member()?;
    orders::refresh(fleet, &local);
    let Snapshot { catalog, name, .. } = Snapshot::current(fleet);
    if let Some(id) = catalog.repeated_candidate(&name, order, stamp) {
        return Ok(Some(id));
    }
    let Some(stable) = catalog.repeated_stable(&name, order) else { return Ok(None) };
    if !orders::has_same_source(fleet, stable, order, Some(stamp)) {
        return Ok(None);
    }
    // A repetition undoes local edits, including those that a site's periodic check has not found yet.
    verify_quickly(fleet, &local, stable).await;
    orders::refresh(fleet, &local);
    let checked = Snapshot::current(fleet).catalog.repeated_stable(&name, order).map(|ledger| ledger.id);
    Ok(checked.filter(|id| *id == stable.id))
}

/// Records a rollback or a revert. Asking its sites takes time, so `guard` runs afterwards.
pub(super) async fn submit_rollback(
    fleet: &Rc<Fleet>,
    mut order: Order,
    operator: &str,
    guard: Guard<'_>,
) -> Result<OrderId, OrderError> {
    let roster = fleet.cluster.member()?.roster();
    order.receivers.retain(|name| roster.by_name(name).is_some());
    orders::begin_submission(fleet, &order, None).await?;
    let order = orders::prepare(fleet, order).await?.order;
    let provenance = Provenance { operator: Some(operator), stamp: None };
    let accompany = |local: &LocalMember, write: &mut RecordWrite| {
        guard()?;
        add_record(fleet, local, &order, &provenance, write)
    };
    Ok(orders::record(fleet, None, &order, accompany).await?.id)
}

/// Records the next version of a watched release.
pub(crate) async fn submit_version(fleet: &Rc<Fleet>, order: &Order) -> Result<Submitted, OrderError> {
    let provenance =
        Provenance { operator: Some("watch"), stamp: order.watched().map(|watched| watched.stamp) };
    orders::record(fleet, None, order, |local, write| add_record(fleet, local, order, &provenance, write))
        .await
}

/// Checks an atomic order against the other releases, and asks its participants.
pub(crate) async fn prepare(fleet: &Rc<Fleet>, order: Order) -> Result<Prepared, OrderError> {
    check_nesting(fleet, &order)?;
    orders::prepare(fleet, order).await
}

/// Adds the record of a release to the write of its order.
fn add_record(
    fleet: &Fleet,
    local: &LocalMember,
    order: &Order,
    provenance: &Provenance<'_>,
    write: &mut RecordWrite,
) -> Result<(), OrderError> {
    let snapshot = Snapshot::current(fleet);
    let Some(mut update) = snapshot.catalog.submission(&snapshot.name, order, snapshot.now_ms) else {
        return Ok(());
    };
    // The sites are asked before a rollback is recorded, and it must not undo a release that has come since.
    let is_later = |release: &Release| order.undone().is_some_and(|undone| release.id > undone);
    // The same holds for the scan of a watch, whose stable release stays in force beside another candidate.
    let first = order.watched().and_then(|watched| watched.first);
    let desired =
        snapshot.catalog.group(&snapshot.name, &update.record).and_then(|group| group.record.desired());
    let desired = desired.and_then(|release| snapshot.catalog.order(release.id));
    let is_overtaken = first.is_some() && desired.is_some_and(|ledger| ledger.first_version() != first);
    if is_overtaken || update.record.active().any(is_later) {
        return Err(changed_meanwhile(&update.record.path));
    }
    update.record.submitted_by = provenance.operator.map(str::to_owned);
    update.record.submitted_stamp = provenance.stamp;
    snapshot.add(local, &update, write);
    Ok(())
}

/// Refuses an atomic order whose switch would move the release of another destination away, or count as its edit.
fn check_nesting(fleet: &Fleet, order: &Order) -> Result<(), OrderError> {
    // Version 0.4.0 has accepted such destinations, and they can still be rolled back.
    if order.undone().is_some() {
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
