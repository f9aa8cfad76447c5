//! Pauses the orders through which a restored hub would mirror its sources. Those may be empty or outdated, because
//! the hub is a new machine or has returned to a snapshot.
use std::sync::Arc;

use dwcp_orchestration::order::{Intent, Ledger, OrderId, Role};

use super::change::change;
use super::error::OrderError;
use crate::fleet::Fleet;

/// Pauses those orders, and returns their IDs.
pub(crate) async fn pause_mirrors(fleet: &Arc<Fleet>) -> Result<Vec<OrderId>, OrderError> {
    let mut paused = Vec::new();
    for ledger in fleet.orders.ledgers().values().filter(|ledger| mirrors_own_source(fleet, ledger)) {
        match change(fleet, ledger.id, None, |terms| terms.intent = Intent::Pause).await {
            Ok(()) => paused.push(ledger.id),
            // An order that has ended sends nothing.
            Err(OrderError::Finished(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(paused)
}

/// Whether this node must not read the order's source, because a restore is about to pause the order or may have done so.
/// That includes a standing order that counts as done, because a later receiver would get the listing that is made now.
pub(crate) fn withholds_source(fleet: &Fleet, ledger: &Ledger) -> bool {
    let is_restoring = fleet.restoring.try_lock().is_err();
    // A restore may have ended since the caller read its ledger.
    let is_paused =
        fleet.orders.ledger(ledger.id).is_some_and(|current| current.terms.intent == Intent::Pause);
    (is_restoring || is_paused) && mirrors_own_source(fleet, ledger)
}

fn mirrors_own_source(fleet: &Fleet, ledger: &Ledger) -> bool {
    let name = fleet.orders.lock().name.clone();
    let order = &ledger.order;
    // A release is built next to the tree that it replaces, and the site keeps that tree.
    let deletes_in_place = order.delete && order.options.atomic.is_none();
    let is_own = ledger.author == name && ledger.role(&name) == Some(Role::Source);
    is_own && ledger.terms.intent != Intent::Cancel && (deletes_in_place || order.watched().is_some())
}
