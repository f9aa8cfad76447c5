//! Recognises a request that only repeats one of this node's standing orders, so that it needs no new order.
//!
//! The stamp of the source's scan stands for the content. An order's record cannot gain a field, so the author keeps the
//! stamp in its journal. If the stamp is lost, a repetition makes one more order.
use dwcp_orchestration::order::{Ledger, Order, OrderId};

use super::progress::with_unrecorded_ends;
use super::records::refresh;
use super::submit::Submitted;
use crate::fleet::Fleet;

/// The standing order that already does what `order` asks for. `order` is not atomic, and its source has this stamp.
pub(super) fn repeated(fleet: &Fleet, order: &Order, stamp: Option<u64>) -> Option<OrderId> {
    order.selector()?;
    refresh(fleet, &*fleet.cluster.member().ok()?);
    let name = fleet.orders.book().name.clone();
    let ledgers = fleet.orders.ledgers();
    let earlier = ledgers.values().rfind(|it| it.author == name && it.order.is_same_request(order))?;
    let earlier = with_unrecorded_ends(fleet, earlier);
    // A receiver that is done has an error if it has left entries out, and it should try those again.
    let is_complete = earlier.ends.values().all(|end| end.error.is_none());
    let is_repeated = is_complete
        && earlier.fulfils(order)
        && has_same_source(fleet, &earlier, order, stamp)
        && !earlier.may_be_overwritten(&fleet.orders.all());
    is_repeated.then_some(earlier.id)
}

/// Whether the source of `order`, which has this stamp, is as it was for the order `earlier`.
pub(crate) fn has_same_source(fleet: &Fleet, earlier: &Ledger, order: &Order, stamp: Option<u64>) -> bool {
    let book = fleet.orders.book();
    let Some(first) = earlier.first_version() else {
        return stamp.is_some() && book.own.stamps.get(&earlier.id).copied() == stamp;
    };
    // Each version of a watched source has its stamp in its record. A new order is how an operator replaces a suspended watch.
    let stamp_of = |order: &Order| order.watched().map(|watched| watched.stamp);
    stamp_of(&earlier.order) == stamp_of(order) && !book.suspensions.contains_key(&first)
}

/// Stores the stamp of the source of a new standing order.
pub(crate) async fn remember_stamp(fleet: &Fleet, submitted: Submitted, order: &Order, stamp: Option<u64>) {
    let is_needed = !submitted.is_replay && order.selector().is_some() && order.watched().is_none();
    let Some(stamp) = stamp.filter(|_| is_needed) else { return };
    fleet.orders.book_mut().own.stamps.insert(submitted.id, stamp);
    // The order is recorded, so its submission must not fail any more.
    if let Err(error) = fleet.orders.save().await {
        tracing::debug!(component = "fleet", %error, "the stamp of an order is not stored yet");
    }
}
