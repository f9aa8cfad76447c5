//! Derives the order that retries an ended one for its failed receivers. The new order is this node's, and runs with this
//! node's rights.
use dwcp_orchestration::order::{AtomicCopy, Kind, Ledger, Order, OrderId, Terms, retryable_receivers};

use super::error::OrderError;
use super::progress::with_unrecorded_ends;
use super::standing::is_in_force;
use crate::fleet::Fleet;

/// The order that repeats the order `id` for the receivers that lack its data.
pub(crate) fn retry(fleet: &Fleet, id: OrderId) -> Result<Order, OrderError> {
    // A standing order waits for an absent member indefinitely, so its failed receivers cannot wait for its end.
    let is_standing = is_in_force(fleet, id);
    let ledger = if is_standing { known(fleet, id)? } else { ended(fleet, id)? };
    let kind = kind_of_retry(&ledger)?;
    // No export confines an author's own absolute paths, so a new author could gain rights that the first one lacked.
    let paths = [ledger.order.from.path(), ledger.order.into.path(), ledger.order.base()];
    let is_author = fleet.orders.book().name == ledger.author;
    if !is_author && paths.into_iter().flatten().any(|path| path.starts_with('/')) {
        let text = format!("order {id} has an absolute path; retry it at its author, {}", ledger.author);
        return Err(OrderError::Invalid(text));
    }
    let mut receivers = members(fleet, retryable_receivers(&ledger, &fleet.orders.all()))?;
    receivers.retain(|name| ledger.state().is_final() || ledger.ends.contains_key(name));
    if receivers.is_empty() {
        return Err(OrderError::Finished(format!(
            "order {id} has no receiver to retry: each is done, has switched, was withdrawn, has left, or has a later \
             order to the same destination"
        )));
    }
    Ok(Order {
        receivers,
        kind,
        terms: Terms { priority: ledger.terms.priority, ..Terms::default() },
        ..ledger.order
    })
}

/// A retry delivers once, whether or not the first order stays in force.
fn kind_of_retry(ledger: &Ledger) -> Result<Kind, OrderError> {
    let id = ledger.id;
    match &ledger.order.kind {
        Kind::Copy(copy) | Kind::Standing(copy, _) => Ok(Kind::Copy(copy.clone())),
        kind @ (Kind::AtomicCopy(_) | Kind::Revert(_)) => Ok(kind.clone()),
        Kind::Release(plan)
            if plan.waves.steps.is_empty() && plan.window.length_ms.is_none() && !plan.auto_repair =>
        {
            Ok(Kind::AtomicCopy(AtomicCopy {
                name: plan.name.clone(),
                ready_percent: plan.ready_percent,
                switch_at_ms: plan.window.start_ms,
            }))
        }
        // A single order would pass over the waves and the window, and cannot name a kept tree.
        Kind::Release(_) | Kind::Rollback(_) => Err(OrderError::Invalid(format!(
            "order {id} is a rollback, or has waves, a window or repairs, so it cannot be repeated for some sites; `dwcp \
             releases` suggests a fix for each"
        ))),
        Kind::DataSet(..) => Err(OrderError::Invalid(format!(
            "order {id} moves a data set; repeat its command, or let the holders repair it"
        ))),
    }
}

fn known(fleet: &Fleet, id: OrderId) -> Result<Ledger, OrderError> {
    let recorded = fleet.orders.ledger(id).ok_or(OrderError::Unknown(id))?;
    Ok(with_unrecorded_ends(fleet, &recorded))
}

fn ended(fleet: &Fleet, id: OrderId) -> Result<Ledger, OrderError> {
    let ledger = known(fleet, id)?;
    if !ledger.state().is_final() {
        return Err(OrderError::Conflict(format!(
            "order {id} has not ended; wait for it, or `dwcp orders cancel {id}`"
        )));
    }
    Ok(ledger)
}

/// The names that are still members.
fn members(fleet: &Fleet, mut names: Vec<String>) -> Result<Vec<String>, OrderError> {
    let roster = fleet.cluster.member()?.roster();
    names.retain(|name| roster.by_name(name).is_some());
    Ok(names)
}
