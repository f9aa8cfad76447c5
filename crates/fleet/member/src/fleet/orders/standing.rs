//! Replaces standing orders: by a later order to the same place, or by the next version of a watched source.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::rc::Rc;
use std::sync::Arc;

use dwcp_abi::wire::ErrorCode;
use dwcp_api::{
    Direction, OrderPartState, OrderState, PathText, SafeguardedRequest, Safeguards, TransferOptions,
    TransferRequest,
};
use dwcp_cluster::{Condition, RecordId, RecordPut, RecordWrite};
use dwcp_orchestration::order::{
    Change, Intent, Ledger, Ledgers, Order, OrderId, PARTS, Role, State, Terms, Watched, change_key,
    replaced_by, replacement,
};
use dwcp_outcome::text::clean;

use super::access::{Access, access};
use super::error::OrderError;
use super::options::parse;
use super::records::{refresh, writable_member};
use crate::fleet::Fleet;
use crate::ports::LocalMember;
use crate::swarm::Scan;

/// Whether an order is in force. The archive may have a copy from before its cancellation, so only the records count.
pub(crate) fn is_in_force(fleet: &Fleet, id: OrderId) -> bool {
    fleet.orders.ledgers().get(&id).is_some_and(|ledger| ledger.is_in_force())
}

/// Explains a standing order whose state alone would mislead.
pub(crate) fn standing_notice(fleet: &Fleet, ledger: &Ledger) -> Option<String> {
    ledger.order.selector()?;
    if let Some(reason) = suspension(fleet, ledger) {
        return Some(format!("its watch is suspended: {reason}"));
    }
    let state = ledger.state();
    // A pause changes the state only while a receiver is unfinished.
    if state.is_final() && ledger.terms.intent == Intent::Pause && is_in_force(fleet, ledger.id) {
        return Some(format!(
            "it is paused, and sends nothing more until `dwcp orders resume {}`",
            ledger.id
        ));
    }
    if state != State::Cancelled {
        return None;
    }
    let ledgers = fleet.orders.ledgers();
    Some(format!("order {} has replaced it", replacement(ledger, &ledgers)?.id))
}

/// Why the author no longer follows the changes of a watched source.
fn suspension(fleet: &Fleet, ledger: &Ledger) -> Option<String> {
    if !is_in_force(fleet, ledger.id) {
        return None;
    }
    let first = ledger.first_version()?;
    let book = fleet.orders.book();
    if ledger.author == book.name {
        return book.suspensions.get(&first).cloned();
    }
    let fact = fleet
        .gossip
        .facts::<String>(&suspension_topic(first))
        .into_iter()
        .find(|fact| fact.member == ledger.author)?;
    Some(clean(fact.value.as_bytes()))
}

/// Tells all members whether the watch whose first version is the order `first` is suspended. The reason may name local
/// paths, so only this node shows it.
pub fn publish_suspension(fleet: &Fleet, first: OrderId, reason: Option<&str>) {
    let Some(reason) = reason else {
        fleet.orders.book_mut().suspensions.remove(&first);
        return fleet.gossip.retract(&suspension_topic(first));
    };
    fleet.orders.book_mut().suspensions.insert(first, clean(reason.as_bytes()));
    if let Err(error) =
        fleet.gossip.publish(&suspension_topic(first), &"`dwcp watches` at its author tells why")
    {
        tracing::debug!(component = "fleet", %error, "cannot publish the suspension of a watch");
    }
}

fn suspension_topic(first: OrderId) -> String {
    format!("watch/{first}")
}

/// The version in force of the watched source that the order `id` has sent, if there is one.
pub fn current_version(fleet: &Fleet, id: OrderId) -> Option<Arc<Ledger>> {
    let known = fleet.orders.ledger(id);
    // The archive may have dropped the order. Later versions still name it if it was the first.
    let first = known.as_ref().map_or(Some(id), |known| known.first_version())?;
    // Any member could name that first version in an order of its own.
    let author = known.map_or_else(|| fleet.orders.book().name.clone(), |known| known.author.clone());
    version_in_force(&fleet.orders.ledgers(), &author, first)
}

pub(crate) fn version_in_force(ledgers: &Ledgers, author: &str, first: OrderId) -> Option<Arc<Ledger>> {
    let is_current =
        |it: &&Arc<Ledger>| it.is_in_force() && it.author == author && it.first_version() == Some(first);
    ledgers.values().rfind(is_current).cloned()
}

/// Adds the cancellation of the orders that `order` replaces to the write of its record.
pub(super) async fn cancel_replaced(
    fleet: &Fleet,
    local: &LocalMember,
    order: &Order,
    write: &mut RecordWrite,
) -> Result<(), OrderError> {
    if order.selector().is_none() && !order.is_atomic() {
        return Ok(());
    }
    // The ledgers must be at least as new as the versions in the conditions.
    let records = local.records();
    refresh(fleet, local);
    if let Some(first) = order.watched().and_then(|watched| watched.first) {
        let current = current_version(fleet, first).ok_or_else(|| cancelled(first))?;
        if current.terms.intent == Intent::Pause || super::withholds_source(fleet, &current) {
            return Err(OrderError::Conflict(format!("order {} is paused", current.id)));
        }
        // A next version must not undo a cancellation, which the owner key may write to the record of any member.
        write.conditions.push(Condition::Table { table: PARTS, version: records.table_version(PARTS) });
    }
    let name = fleet.orders.book().name.clone();
    let ledgers = fleet.orders.ledgers();
    for replaced in replaced_by(order, &name, &ledgers) {
        let id = RecordId::new(PARTS, local.fingerprint(), change_key(replaced.id));
        // A concurrent next version writes this record too, and must be replaced instead.
        let version = records.get(PARTS, &id.owner, &id.key).map_or(0, |record| record.version);
        let terms = Terms { intent: Intent::Cancel, ..replaced.terms };
        let change = Change::new(replaced.revision.saturating_add(1), terms);
        write.conditions.push(Condition::Record { id: id.clone(), version });
        write.puts.push(RecordPut { id, value: serde_json::to_vec(&change).unwrap_or_default() });
    }
    Ok(())
}

/// Completes the first order of a watched source, and checks that the source can be watched.
pub(crate) async fn with_stamp(fleet: &Fleet, mut order: Order) -> Result<Order, OrderError> {
    if order.watched().is_none() {
        return Ok(order);
    }
    watch_request(fleet, &order)?.check_watch().map_err(OrderError::Invalid)?;
    let scan = scan(fleet, &order).await?;
    if !scan.is_directory {
        return Err(OrderError::Invalid(
            "--watch needs a directory; select a file in it with --include".into(),
        ));
    }
    set_version(&mut order, Watched { first: None, stamp: scan.stamp });
    Ok(order)
}

/// The stamp of a watched source, unless the version in force is current.
pub async fn changed_stamp(fleet: &Rc<Fleet>, first: OrderId) -> Result<Option<u64>, OrderError> {
    let current = current_version(fleet, first).ok_or_else(|| cancelled(first))?;
    let stamp = scan(fleet, &current.order).await?.stamp;
    Ok(Some(stamp).filter(|stamp| !is_current(&current, *stamp)))
}

fn is_current(version: &Ledger, stamp: u64) -> bool {
    version.order.watched().is_some_and(|watched| watched.stamp == stamp) && version.keeps_parts()
}

/// The next version of a watched source, unless the version in force is current, or the source has changed since it had
/// the stamp `settled`.
pub(crate) async fn due_version(
    fleet: &Rc<Fleet>,
    first: OrderId,
    settled: Option<u64>,
) -> Result<Option<Order>, OrderError> {
    writable_member(fleet).await?;
    let current = current_version(fleet, first).ok_or_else(|| cancelled(first))?;
    // A stable release stays in force beside a candidate from another source, but must not replace it.
    let releases = fleet.orders.releases();
    if releases
        .release(current.id)
        .and_then(|(group, _)| group.record.desired())
        .is_some_and(|it| it.id != current.id)
    {
        return Ok(None);
    }
    let scan = scan(fleet, &current.order).await?;
    if is_current(&current, scan.stamp) || settled.is_some_and(|stamp| stamp != scan.stamp) {
        return Ok(None);
    }
    let mut order = Order {
        bytes: scan.bytes,
        entries: scan.files,
        coded_thousandths: scan.coded_thousandths,
        created_ms: fleet.now().unix_ms,
        terms: Terms { priority: current.terms.priority, ..Terms::default() },
        ..current.order.clone()
    };
    set_version(&mut order, Watched { first: Some(first), stamp: scan.stamp });
    // The selector may match no member at present.
    order.check(&current.author)?;
    Ok(Some(order))
}

/// The transfer whose source and filters are those of a watched order, for the watcher. It is never sent.
pub fn watch_request(fleet: &Fleet, order: &Order) -> Result<SafeguardedRequest, OrderError> {
    let source = source_access(fleet, order)?.data;
    let absolute = source.export.unwrap_or_default().join(OsStr::from_bytes(&source.path));
    let path = |bytes: &[u8]| PathText::new(bytes).map_err(|error| OrderError::Invalid(error.to_string()));
    let recorded: TransferOptions = parse(&order.options.transfer).map_err(OrderError::Invalid)?;
    let delete = order.merge().delete || order.is_atomic();
    let transfer = TransferRequest {
        direction: Direction::Send,
        peer: order.selector().unwrap_or_default().to_owned(),
        sources: vec![path(absolute.as_os_str().as_bytes())?],
        destination: path(order.into.path().unwrap_or_default().as_bytes())?,
        // Each version is the whole tree, so a change cannot separate the names of a file.
        options: TransferOptions { delete, hard_links: false, ..recorded },
    };
    let mut request = transfer.with_safeguards(Safeguards::default());
    request.sync = parse(&order.options.sync).map_err(OrderError::Invalid)?;
    Ok(request)
}

async fn scan(fleet: &Fleet, order: &Order) -> Result<Scan, OrderError> {
    let access = source_access(fleet, order)?;
    fleet.swarms.scan_order(order, &access.data, &access.options).await.map_err(|error| match error.code {
        ErrorCode::Again | ErrorCode::Busy | ErrorCode::Timeout => OrderError::Unavailable(error.text),
        _ => OrderError::Invalid(error.text),
    })
}

/// The source of a watched order, whose author is this node.
fn source_access(fleet: &Fleet, order: &Order) -> Result<Access, OrderError> {
    let mesh = fleet.host.mesh();
    let unknown =
        || OrderError::Unavailable("this member is still catching up with the cluster; retry".into());
    let author = mesh.local().ok_or_else(unknown)?;
    // With an ID, the check is that of a running order. A path in an export does not depend on the ID's value.
    access(fleet, author, Some(0), order, Role::Source)
        .map_err(|refusal| OrderError::Denied(vec![refusal.to_string()]))
}

fn set_version(order: &mut Order, version: Watched) {
    if let Some(watched) = order.watched_mut() {
        *watched = version;
    }
}

fn cancelled(first: OrderId) -> OrderError {
    OrderError::Finished(format!("order {first} and its next versions are no longer in force"))
}

/// Whether a receiver is still busy with a version, so that the next one should wait.
pub fn is_being_delivered(fleet: &Fleet, id: OrderId) -> bool {
    // A candidate that is replaced during its pause never becomes stable, and its sites would go back.
    let releases = fleet.orders.releases();
    let candidate = releases.release(id).and_then(|(group, _)| group.record.candidate_of(id));
    if candidate.is_some_and(|it| {
        it.has_succeeded && !it.is_stopped() && it.step().is_some_and(|step| step.soak_s > 0)
    }) {
        return true;
    }
    let Some(order) = super::status(fleet, id) else { return false };
    // Only a next version can get past a halted one.
    if order.release.is_some_and(|release| release.halted) {
        return false;
    }
    let progress = super::progress(fleet, id);
    // A receiver that waits for the others to be ready is about to switch.
    let mut waiting = order.receivers.iter().filter(|part| part.state == OrderPartState::Waiting);
    order.state == OrderState::Running
        || waiting.any(|part| progress.get(&part.name).is_some_and(|it| it.is_ready))
}
