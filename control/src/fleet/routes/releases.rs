//! Routes to list releases, submit one, change one, roll one back, repair sites, and preview those actions.
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{
    Order, Problem, ReleaseChange, ReleaseChanged, ReleaseCommand, ReleaseEffect, ReleaseList,
    ReleaseRequest, RepairRequest, RepairResult, RollbackRequest, paths,
};
use dwcp_member::fleet::{commands, orders, releases};

use super::orders::{created, operator, respond_to_submission};
use crate::fleet::Fleet;
use crate::http::{ApiError, Caller, changed, idempotency_key, json, read_json};

/// Lists each destination with its desired release, and what each site has there.
#[utoipa::path(get, path = paths::RELEASES, tag = "orders", operation_id = "list_releases",
    responses((status = 200, body = ReleaseList), (status = 503, body = Problem)))]
pub(crate) async fn list(State(fleet): State<Arc<Fleet>>) -> Result<Response, ApiError> {
    let list = fleet.core.run(async |core| {
        orders::details::ask_all(core).await;
        releases::list(core)
    });
    Ok(json(StatusCode::OK, &list.await))
}

/// Submits a release with this node as its author. It stays in force for the sites that are selected later. After the problem
/// `urn:dwcp:problem:in-doubt`, the release may still be created: repeat the request with the same idempotency key.
#[utoipa::path(post, path = paths::RELEASES, tag = "orders", operation_id = "create_release", request_body = ReleaseRequest,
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
    let request: ReleaseRequest = read_json(&headers, body, "a release").await?;
    let what = format!("{}:{} to {} into {}", request.source, request.path, request.to, request.into);
    let submitted = fleet
        .core
        .run(async move |core| commands::create_release(core, &request, key.as_deref(), &caller.name).await)
        .await?;
    respond_to_submission(&fleet, submitted, &what).await
}

/// Promotes, aborts or holds the candidate of a destination, holds some of its sites, or removes it. Only the release's
/// author can do that, except that an administrator of a member with the owner key can abort.
#[utoipa::path(post, path = paths::RELEASES_CHANGE, tag = "orders", operation_id = "change_release",
    request_body = ReleaseChange,
    responses((status = 200, body = ReleaseChanged), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn change(
    State(fleet): State<Arc<Fleet>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ReleaseChange = read_json(&headers, body, "a change of a release").await?;
    let operator = operator(&fleet, &caller);
    let asked = serde_json::to_string(&request).unwrap_or_default();
    let result = fleet.core.run(async move |core| releases::change(core, &request, &operator).await).await?;
    let detail = format!("{asked}: {}", result.effect.summary);
    let order = fleet.core.query(move |core| orders::status(core, result.order?)).await;
    let document = ReleaseChanged {
        schema: ReleaseChanged::SCHEMA,
        summary: result.effect.summary.clone(),
        order,
        effect: Some(result.effect),
    };
    Ok(changed(json(StatusCode::OK, &document), detail))
}

/// Puts an earlier release in force for the sites of a destination, with this node as the author. If that release is in
/// force already, the response is its order.
#[utoipa::path(post, path = paths::RELEASES_ROLLBACK, tag = "orders", operation_id = "roll_back_release",
    request_body = RollbackRequest,
    responses((status = 201, body = Order), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn rollback(
    State(fleet): State<Arc<Fleet>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: RollbackRequest = read_json(&headers, body, "a rollback").await?;
    let operator = operator(&fleet, &caller);
    let what = format!("rollback of {}", request.path);
    let id = fleet.core.run(async move |core| releases::roll_back(core, &request, &operator).await).await?;
    created(&fleet, id, &what).await
}

/// Has the sites of a destination verify their release, repair it, or run their hooks again. The response follows their
/// answers.
#[utoipa::path(post, path = paths::RELEASES_REPAIR, tag = "orders", operation_id = "repair_release",
    request_body = RepairRequest,
    responses((status = 200, body = RepairResult), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem)))]
pub(crate) async fn repair(
    State(fleet): State<Arc<Fleet>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: RepairRequest = read_json(&headers, body, "a repair").await?;
    let detail = serde_json::to_string(&request).unwrap_or_default();
    let operator = operator(&fleet, &caller);
    let sites = fleet.core.run(async move |core| releases::repair(core, &request, &operator).await).await?;
    let response = json(StatusCode::OK, &RepairResult { schema: RepairResult::SCHEMA, sites });
    Ok(changed(response, detail))
}

/// Returns the effect that a change, a rollback or a repair would have now, or the problem with which it would be refused.
/// For a repair, the sites read their files first. Pass the effect's `token` as the action's `if_effect`: if the effect has
/// changed by then, the action is refused with the problem `urn:dwcp:problem:effect-changed`.
#[utoipa::path(post, path = paths::RELEASES_PREVIEW, tag = "orders", operation_id = "preview_release_action",
    request_body = ReleaseCommand,
    responses((status = 200, body = ReleaseEffect), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn preview(
    State(fleet): State<Arc<Fleet>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let command: ReleaseCommand = read_json(&headers, body, "an action on a release").await?;
    let operator = operator(&fleet, &caller);
    let detail = format!("preview of {}", serde_json::to_string(&command).unwrap_or_default());
    let effect = fleet.core.run(async move |core| releases::preview(core, &command, &operator).await).await?;
    Ok(changed(json(StatusCode::OK, &effect), detail))
}
