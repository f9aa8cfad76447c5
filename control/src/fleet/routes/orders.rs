//! Routes to submit, list, show, change, cancel, retry, revert and follow orders, and to withdraw from one.
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Extension;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use axum::response::sse::Event;
use dwcp_api::{
    EVENT_FINISHED, EVENT_PROGRESS, Order, OrderAction, OrderChange, OrderList, OrderQuery, Problem, Role,
    SafeguardedOrderRequest, paths,
};
use dwcp_cluster::OwnerKey;
use dwcp_member::fleet::orders::{self, OrderError, Submitted};
use dwcp_member::fleet::{commands, releases};
use dwcp_orchestration::order::OrderId;
use tokio::sync::mpsc;

use crate::fleet::Fleet;
use crate::http::events::{MayStream, stream};
use crate::http::{ApiError, Caller, changed, idempotency_key, json, read_json, unchanged};
use crate::util::clean;

/// Submits an order with this node as its author. The response follows the participants' checks, the scan of the source
/// and the cluster's decision. After the problem `urn:dwcp:problem:in-doubt`, the order may still be created: repeat the
/// request with the same idempotency key.
#[utoipa::path(post, path = paths::ORDERS, tag = "orders", operation_id = "create_order", request_body = SafeguardedOrderRequest,
    params(("idempotency-key" = Option<String>, Header, description = "1 to 64 letters, digits, `-`, `_`, `.`: a repeated request with the same key returns the original order \
     and creates no new one")),
    responses((status = 201, body = Order), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn create(
    State(fleet): State<Arc<Fleet>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let key = idempotency_key(&headers)?;
    let request: SafeguardedOrderRequest = read_json(&headers, body, "an order").await?;
    let SafeguardedOrderRequest { source, path, to, into, delete, .. } = &request;
    let what = format!("{source}:{path} to {to} into {into}{}", if *delete { ", with deletion" } else { "" });
    let submitted = fleet
        .core
        .run(async move |core| commands::create(core, &request, key.as_deref(), &caller.name).await)
        .await?;
    respond_to_submission(&fleet, submitted, &what).await
}

/// The response to a new order or release. `what` describes it for the audit log.
pub(super) async fn respond_to_submission(
    fleet: &Fleet,
    submitted: Submitted,
    what: &str,
) -> Result<Response, ApiError> {
    let Submitted { id, is_replay } = submitted;
    // Only an order that is watched and in force has a current version.
    if fleet.core.query(move |core| orders::current_version(core, id).is_some()).await {
        fleet.started_watches.wait_for(id).await;
    }
    let mut response = json(StatusCode::CREATED, &find(fleet, id).await?);
    if let Ok(location) = HeaderValue::from_str(&paths::order(id)) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    if is_replay {
        response.headers_mut().insert("idempotent-replayed", HeaderValue::from_static("true"));
        response = unchanged(response);
    }
    Ok(changed(response, format!("order {id}: {what}")))
}

/// Lists the cluster's orders, the unfinished ones first.
#[utoipa::path(get, path = paths::ORDERS, tag = "orders", operation_id = "list_orders", params(OrderQuery),
    responses((status = 200, body = OrderList), (status = 400, body = Problem)))]
pub(crate) async fn list(
    State(fleet): State<Arc<Fleet>>,
    query: Result<Query<OrderQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let limit = query.limit.unwrap_or(OrderQuery::LIMIT_DEFAULT);
    if limit == 0 || limit > OrderQuery::LIMIT_MAX {
        return Err(ApiError::invalid(format!("limit must be from 1 to {}", OrderQuery::LIMIT_MAX)));
    }
    Ok(json(
        StatusCode::OK,
        &fleet.core.query(move |core| commands::search(core, &query, limit.into())).await,
    ))
}

/// Returns one order, with the state of each participant.
#[utoipa::path(get, path = paths::ORDER_PATTERN, tag = "orders", operation_id = "show_order",
    params(("id" = u64, Path, description = "Order ID")),
    responses((status = 200, body = Order), (status = 404, body = Problem)))]
pub(crate) async fn show(
    State(fleet): State<Arc<Fleet>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    Ok(json(StatusCode::OK, &find(&fleet, parse_id(&id)?).await?))
}

/// Changes an order's priority or deadline, or pauses, resumes or cancels it. At any member but its author, this needs
/// the owner key.
#[utoipa::path(patch, path = paths::ORDER_PATTERN, tag = "orders", operation_id = "change_order",
    request_body = OrderChange, params(("id" = u64, Path, description = "Order ID")),
    responses((status = 200, body = Order), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 404, body = Problem), (status = 409, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn change(
    State(fleet): State<Arc<Fleet>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let change: OrderChange = read_json(&headers, body, "a change of an order").await?;
    apply(&fleet, &caller, parse_id(&id)?, change).await
}

/// Cancels an order. Receivers keep the files that are complete.
#[utoipa::path(delete, path = paths::ORDER_PATTERN, tag = "orders", operation_id = "cancel_order",
    params(("id" = u64, Path, description = "Order ID")),
    responses((status = 200, body = Order), (status = 403, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn cancel(
    State(fleet): State<Arc<Fleet>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let change = OrderChange { action: Some(OrderAction::Cancel), ..OrderChange::default() };
    apply(&fleet, &caller, parse_id(&id)?, change).await
}

async fn apply(
    fleet: &Fleet,
    caller: &Caller,
    id: OrderId,
    mut change: OrderChange,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let current =
        fleet.core.query(move |core| orders::current_version(core, id).map_or(id, |ledger| ledger.id)).await;
    let is_author = find(fleet, current).await?.author == fleet.core.summary().name;
    let owner_key = match change.owner_key.take() {
        Some(text) => Some(
            fleet
                .cluster
                .owner_key(Some(&text))
                .map_err(|error| OrderError::Denied(vec![error.to_string()]))?,
        ),
        None if !is_author => stored_owner_key(fleet, caller),
        None => None,
    };
    let authority = if owner_key.is_some() { " with the owner key" } else { "" };
    let asked = serde_json::to_string(&change).unwrap_or_default();
    let id =
        fleet.core.run(async move |core| commands::change_terms(core, id, &change, owner_key).await).await?;
    Ok(changed(json(StatusCode::OK, &find(fleet, id).await?), format!("order {id}{authority}: {asked}")))
}

/// Ends this node's part of an order; the other participants continue. It needs no quorum.
#[utoipa::path(post, path = paths::ORDER_WITHDRAW_PATTERN, tag = "orders", operation_id = "withdraw_order",
    params(("id" = u64, Path, description = "Order ID")),
    responses((status = 200, body = Order), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn withdraw(
    State(fleet): State<Arc<Fleet>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let id = parse_id(&id)?;
    fleet.core.run(async move |core| orders::withdraw(core, id).await).await?;
    Ok(json(StatusCode::OK, &find(&fleet, id).await?))
}

/// Submits a new order, with this node as its author, for the receivers at which an ended order has failed. A receiver
/// to which a later order has written the same paths is left out. The sites of a release in force, and those at which only
/// a release's hook has failed, try again within the same order, which is then the response.
#[utoipa::path(post, path = paths::ORDER_RETRY_PATTERN, tag = "orders", operation_id = "retry_order",
    params(("id" = u64, Path, description = "Order ID")),
    responses((status = 201, body = Order), (status = 403, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn retry(
    State(fleet): State<Arc<Fleet>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let id = parse_id(&id)?;
    let retry = fleet.core.run(async move |core| commands::retry(core, id).await).await?;
    created(&fleet, retry, &format!("retry of order {id}")).await
}

/// Submits a new order, with this node as its author, that rolls the receivers of an atomic order back to the previous
/// release. It replaces that order.
#[utoipa::path(post, path = paths::ORDER_REVERT_PATTERN, tag = "orders", operation_id = "revert_order",
    params(("id" = u64, Path, description = "Order ID")),
    responses((status = 201, body = Order), (status = 403, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn revert(
    State(fleet): State<Arc<Fleet>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let id = parse_id(&id)?;
    let operator = operator(&fleet, &caller);
    let rollback = fleet.core.run(async move |core| releases::revert(core, id, &operator).await).await?;
    created(&fleet, rollback, &format!("revert of order {id}")).await
}

/// The owner key that this node stores is for its administrators.
fn stored_owner_key(fleet: &Fleet, caller: &Caller) -> Option<OwnerKey> {
    if caller.role == Some(Role::Admin) { fleet.cluster.owner_key(None).ok() } else { None }
}

pub(super) async fn created(fleet: &Fleet, id: OrderId, what: &str) -> Result<Response, ApiError> {
    Ok(changed(json(StatusCode::CREATED, &find(fleet, id).await?), format!("order {id}: {what}")))
}

/// Streams server-sent events for an order: `progress` whenever it changes and `finished` when it ends.
#[utoipa::path(get, path = paths::ORDER_EVENTS_PATTERN, tag = "orders", operation_id = "follow_order",
    params(("id" = u64, Path, description = "Order ID")),
    responses((status = 200, content_type = "text/event-stream", body = String), (status = 404, body = Problem),
        (status = 503, body = Problem)))]
pub(crate) async fn follow(
    State(fleet): State<Arc<Fleet>>,
    Extension(may_stream): Extension<MayStream>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let id = parse_id(&id)?;
    find(&fleet, id).await?;
    stream(may_stream, move |events| async move { send_all(&fleet, id, &events).await })
}

async fn send_all(fleet: &Fleet, id: OrderId, events: &mpsc::Sender<Result<Event, Infallible>>) {
    // With a partial excerpt, the order would seem to end once this node's partners have finished.
    let _guard = fleet.cluster.member().map(|local| local.request_full_excerpt());
    let (mut changed, mut last) = (fleet.core.watch_orders(), None);
    let started = Instant::now();
    while let Ok(order) = find(fleet, id).await {
        if last.as_ref() != Some(&order) {
            let name = if order.state.is_final() { EVENT_FINISHED } else { EVENT_PROGRESS };
            let event = Event::default().event(name).data(serde_json::to_string(&order).unwrap_or_default());
            if events.send(Ok(event)).await.is_err() || order.state.is_final() {
                return;
            }
            last = Some(order);
        }
        // The pause limits the rate of events. It starts short, because it would otherwise dominate a short order.
        tokio::time::sleep((started.elapsed() / PAUSE_DIVISOR).min(PAUSE_MAX)).await;
        tokio::select! {
            Ok(()) = changed.changed() => {}
            () = tokio::time::sleep(REFRESH) => {}
            () = events.closed() => return,
        }
    }
}

/// An ID that is not a number is reported as an unknown order.
pub(crate) fn parse_id(text: &str) -> Result<OrderId, ApiError> {
    text.parse().map_err(|_| unknown(format!("'{}' is not the number of an order", clean(text.as_bytes()))))
}

pub(super) async fn find(fleet: &Fleet, id: OrderId) -> Result<Order, OrderError> {
    fleet
        .core
        .run(async move |core| {
            orders::details::ask(core, &[id]).await;
            commands::show(core, id)
        })
        .await
}

fn unknown(detail: String) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_ORDER, "Unknown order", detail)
}

impl From<OrderError> for ApiError {
    fn from(error: OrderError) -> Self {
        let detail = error.to_string();
        let conflict = |kind, title| Self::new(StatusCode::CONFLICT, kind, title, &detail);
        match error {
            OrderError::Invalid(_) => Self::unprocessable(detail),
            OrderError::Denied(refusals) => {
                Self::new(StatusCode::FORBIDDEN, Problem::PERMISSION, "Not permitted", detail)
                    .with_errors(refusals)
            }
            OrderError::NoSpace(refusals) => conflict(Problem::REFUSED, "Refused").with_errors(refusals),
            OrderError::NotMember(_) | OrderError::Unsupported(_) => conflict(Problem::REFUSED, "Refused"),
            OrderError::Deadline(..) => conflict(Problem::DEADLINE, "Deadline refused"),
            OrderError::Conflict(_) => conflict(Problem::CONFLICT, "Conflict"),
            OrderError::EffectChanged(effect) => {
                conflict(Problem::EFFECT_CHANGED, "Effect changed").with_errors(effect.lines())
            }
            OrderError::Finished(_) => conflict(Problem::FINISHED, "Finished"),
            OrderError::Unavailable(_) => Self::refused(detail),
            OrderError::InDoubt(_) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, Problem::IN_DOUBT, "In doubt", detail)
            }
            OrderError::Unknown(_) | OrderError::Ignored(..) => unknown(detail),
        }
    }
}

pub(super) fn operator(fleet: &Fleet, caller: &Caller) -> releases::Operator {
    releases::Operator { name: caller.name.clone(), owner_key: stored_owner_key(fleet, caller) }
}

/// Gossip changes the progress without a notification.
const REFRESH: Duration = Duration::from_millis(400);
const PAUSE_DIVISOR: u32 = 32;
const PAUSE_MAX: Duration = Duration::from_millis(100);
