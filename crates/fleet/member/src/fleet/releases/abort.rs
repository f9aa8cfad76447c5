//! Gives a candidate up. The stable release keeps its order, so only the sites that have switched to the candidate act.
use std::rc::Rc;

use dwcp_orchestration::order::{Intent, OrderId, Terms};
use dwcp_orchestration::release::{Event, Group, Origin};

use super::change::Operator;
use super::exchange::{exchange_order, has_failed_everywhere};
use super::rollback::{Undo, submit};
use super::store::{Snapshot, apply};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};

/// Aborts a group's candidate. Returns the order that takes its sites back, if there is one.
pub(crate) async fn abort(
    fleet: &Rc<Fleet>,
    snapshot: &Snapshot,
    group: &Group,
    operator: &Operator,
) -> Result<Option<OrderId>, OrderError> {
    let undo = Undo::new(fleet, snapshot, group, operator)?;
    undo.check_authority()?;
    let stable = match &group.record.stable {
        Some(stable) if !group.sites.is_empty() => stable,
        Some(_) | None => return exchange_back(fleet, snapshot, group, operator).await,
    };
    if group.author != snapshot.name && keeps_stable_order(snapshot, group) {
        // Only the author writes the record, so every member takes this abort over from the terms.
        let edit = |terms: &mut Terms| *terms = Terms { intent: Intent::Cancel, is_aborted: true, ..*terms };
        orders::change(fleet, undo.latest.id, operator.owner_key.as_ref(), edit).await?;
        return Ok(Some(stable.id));
    }
    match undo.try_rollback(stable).await? {
        Some(id) => Ok(Some(id)),
        None => exchange_back(fleet, snapshot, group, operator).await,
    }
}

/// Writes the abort to this node's record.
pub(crate) async fn note_abort(fleet: &Fleet, group: &Group, operator: &Operator) -> Result<(), OrderError> {
    apply(fleet, group, Event::Abort(&operator.name)).await.map(drop)
}

/// Whether the stable release's own order can take the sites back.
pub(super) fn keeps_stable_order(snapshot: &Snapshot, group: &Group) -> bool {
    let catalog = &snapshot.catalog;
    let carrier = group.record.stable.as_ref().and_then(|stable| catalog.carrier(group, stable));
    let is_delivering =
        carrier.is_some_and(|ledger| ledger.keeps_parts() && ledger.terms.intent == Intent::Run);
    is_delivering && group.origin == Origin::Stored
}

/// Without a stable release that all sites can take, each returns to the last tree that has worked there.
async fn exchange_back(
    fleet: &Rc<Fleet>,
    snapshot: &Snapshot,
    group: &Group,
    operator: &Operator,
) -> Result<Option<OrderId>, OrderError> {
    let undo = Undo::new(fleet, snapshot, group, operator)?;
    let is_author = group.author == snapshot.name;
    // No further site must switch after the receivers of the exchange are chosen.
    if is_author {
        note_abort(fleet, group, operator).await?;
    }
    let current = Snapshot::current(fleet);
    let exchange =
        current.catalog.order(undo.latest.id).and_then(|ledger| exchange_order(fleet, ledger).ok());
    let mut order = None;
    if let Some(exchange) = exchange {
        let id = submit(fleet, exchange, operator)
            .await
            .map_err(|error| if is_author { not_returned(undo.latest.id, &error) } else { error })?;
        order = (!has_failed_everywhere(fleet, id).await).then_some(id);
    }
    if !is_author {
        undo.cancel(undo.latest.id).await?;
    }
    Ok(order)
}

fn not_returned(id: OrderId, error: &OrderError) -> OrderError {
    OrderError::InDoubt(format!(
        "order {id} is aborted, but its sites keep its tree until `dwcp orders revert {id}`: {error}"
    ))
}
