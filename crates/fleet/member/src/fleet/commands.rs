//! An operator's requests about orders, from the request's document to its result. It sends each kind of order to its module.
use std::rc::Rc;

use dwcp_api::{
    Order, OrderAction, OrderChange, OrderList, OrderQuery, OrderQuote, ReleaseRequest,
    SafeguardedOrderRequest,
};
use dwcp_cluster::OwnerKey;
use dwcp_orchestration::order::{self, Intent, OrderId, Terms};

use crate::fleet::orders::{OrderError, Prepared, Submitted};
use crate::fleet::{Fleet, deadlines, orders, releases};

/// Submits an order, and waits for the verdict on its deadline. `key` is an idempotency key.
pub async fn create(
    fleet: &Rc<Fleet>,
    request: &SafeguardedOrderRequest,
    key: Option<&str>,
    operator: &str,
) -> Result<Submitted, OrderError> {
    if let Some(release) = as_release(request)? {
        return create_release(fleet, &release, key, operator).await;
    }
    let mut timeless = request.clone();
    timeless.by = None;
    timeless.release.switch_at = None;
    let submitted = submit_once(fleet, [request, &timeless], orders::resolve, key, operator).await?;
    deadlines::await_verdict(fleet, submitted.id).await?;
    Ok(submitted)
}

/// Submits a release. `key` is an idempotency key.
pub async fn create_release(
    fleet: &Rc<Fleet>,
    request: &ReleaseRequest,
    key: Option<&str>,
    operator: &str,
) -> Result<Submitted, OrderError> {
    request.check().map_err(invalid)?;
    let mut timeless = request.clone();
    timeless.release.switch_at = None;
    timeless.release.switch_until = None;
    submit_once(fleet, [request, &timeless], releases::resolve, key, operator).await
}

fn as_release(request: &SafeguardedOrderRequest) -> Result<Option<ReleaseRequest>, OrderError> {
    request.to_release().map_err(invalid)
}

fn invalid(reason: &str) -> OrderError {
    OrderError::Invalid(reason.to_owned())
}

/// A repeated request gets its order even if its times have passed or the quorum has gone since. It is therefore compared
/// in its `timeless` form.
async fn submit_once<R>(
    fleet: &Rc<Fleet>,
    [request, timeless]: [&R; 2],
    resolve: fn(&Fleet, &R) -> Result<order::Order, OrderError>,
    key: Option<&str>,
    operator: &str,
) -> Result<Submitted, OrderError> {
    let replay = || key.map_or(Ok(None), |key| orders::replayed(fleet, key, &resolve(fleet, timeless)?));
    let attempt = async {
        // A member that has just started may not know the labels yet. Only a new order needs the quorum, which is checked later.
        if fleet.cluster.member().is_ok_and(|local| !local.roster().is_caught_up) {
            drop(orders::writable_member(fleet).await);
        }
        if let Some(submitted) = replay()? {
            return Ok(submitted);
        }
        submit(fleet, resolve(fleet, request)?, key, Some(operator)).await
    };
    attempt.await.or_else(|error| {
        let error = orders::unless_in_doubt(fleet, key, error);
        // An earlier write with this key may have been applied during the attempt.
        replay().ok().flatten().ok_or(error)
    })
}

async fn submit(
    fleet: &Rc<Fleet>,
    order: order::Order,
    key: Option<&str>,
    operator: Option<&str>,
) -> Result<Submitted, OrderError> {
    if order.is_atomic() {
        releases::submit(fleet, order, key, operator).await
    } else {
        orders::submit(fleet, order, key).await
    }
}

/// Submits the next version of a watched source, unless the version in force is current, or the source has changed since it
/// had the stamp `settled`. Returns the new order's ID.
///
/// The receivers are not asked, because one that refuses or cannot take part must not hold up the others.
pub async fn next_version(
    fleet: &Rc<Fleet>,
    first: OrderId,
    settled: Option<u64>,
) -> Result<Option<OrderId>, OrderError> {
    let Some(order) = orders::due_version(fleet, first, settled).await? else { return Ok(None) };
    let submitted = if order.is_atomic() {
        releases::submit_version(fleet, &order).await?
    } else {
        orders::record(fleet, None, &order, |_, _| Ok(())).await?
    };
    Ok(Some(submitted.id))
}

/// Quotes an order without submitting it.
pub async fn quote(fleet: &Rc<Fleet>, request: &SafeguardedOrderRequest) -> Result<OrderQuote, OrderError> {
    let order = match as_release(request)? {
        Some(release) => releases::resolve(fleet, &release)?,
        None => orders::resolve(fleet, request)?,
    };
    let Prepared { order, warnings, .. } = if order.is_atomic() {
        releases::prepare(fleet, order).await?
    } else {
        orders::prepare(fleet, order).await?
    };
    Ok(OrderQuote { warnings, ..deadlines::dry_run(fleet, &order).await? })
}

/// One order, from the records or the archive.
pub fn show(fleet: &Fleet, id: OrderId) -> Result<Order, OrderError> {
    orders::status(fleet, id).ok_or_else(|| {
        match fleet.orders.book().rejected.iter().find(|it| it.id == id) {
            Some(rejected) => OrderError::Ignored(id, rejected.reason.clone()),
            None => OrderError::Unknown(id),
        }
    })
}

/// The first `limit` orders that match a query.
pub fn search(fleet: &Fleet, query: &OrderQuery, limit: usize) -> OrderList {
    let local = query.local.unwrap_or(false).then(|| fleet.orders.book().name.clone());
    let mut matching = orders::listing(fleet).filter(|order| {
        query.member.iter().chain(&local).all(|name| order.has_participant(name))
            && query.state.is_none_or(|state| order.state() == state)
    });
    let orders = matching.by_ref().take(limit).map(|order| order.describe()).collect();
    OrderList {
        schema: OrderList::SCHEMA,
        orders,
        omitted: matching.count() as u64,
        stale_s: fleet.stale_s(),
    }
}

/// Changes the terms of an order, or of its current version if its source is watched. Returns that order's ID.
pub async fn change_terms(
    fleet: &Rc<Fleet>,
    id: OrderId,
    change: &OrderChange,
    owner_key: Option<OwnerKey>,
) -> Result<OrderId, OrderError> {
    let current = |id| orders::current_version(fleet, id).map_or(id, |ledger| ledger.id);
    let mut id = current(id);
    let deadline_ms = match change.by.as_deref() {
        None => None,
        Some("none") => Some(None),
        Some(text) => Some(Some(orders::parse_deadline(fleet, text)?)),
    };
    let intent = change.action.map(|action| match action {
        OrderAction::Pause => Intent::Pause,
        OrderAction::Resume => Intent::Run,
        OrderAction::Cancel => Intent::Cancel,
    });
    if intent == Some(Intent::Run) {
        releases::resume(fleet, id, owner_key.as_ref()).await?;
    }
    let edit = |terms: &mut Terms| {
        *terms = Terms {
            priority: change.priority.map_or(terms.priority, orders::priority),
            deadline_ms: deadline_ms.unwrap_or(terms.deadline_ms),
            best_effort: change.best_effort.unwrap_or(terms.best_effort),
            on_miss: change.on_miss.map_or(terms.on_miss, orders::on_miss),
            intent: intent.unwrap_or(terms.intent),
            ..*terms
        };
    };
    let mut result = orders::change(fleet, id, owner_key.as_ref(), edit).await;
    // The next version of a watched source may have replaced the order meanwhile.
    while current(id) != id {
        id = current(id);
        result = orders::change(fleet, id, owner_key.as_ref(), edit).await;
    }
    result?;
    Ok(id)
}

/// Has the failed receivers of an order try again, and returns the order in which they do.
pub async fn retry(fleet: &Rc<Fleet>, id: OrderId) -> Result<OrderId, OrderError> {
    let has_retried = releases::retry(fleet, id).await?;
    match orders::retry(fleet, id) {
        _ if has_retried && orders::is_in_force(fleet, id) => Ok(id),
        Err(_) if has_retried => Ok(id),
        order => Ok(submit(fleet, order?, None, None).await?.id),
    }
}
