//! Routes to quote an order and to explain one.
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{OrderExplanation, OrderQuote, Problem, SafeguardedOrderRequest, paths};

use super::orders::parse_id;
use crate::fleet::{Fleet, deadlines, orders};
use crate::http::{ApiError, changed, json, read_json};

/// Quotes an order without submitting it. As for a submission, the participants check rights and disk space, and the
/// source scans the data. Links without a recent measurement are probed, which takes about six seconds.
#[utoipa::path(post, path = paths::ORDER_QUOTE, tag = "orders", operation_id = "quote_order", request_body = SafeguardedOrderRequest,
    responses((status = 200, body = OrderQuote), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn quote(
    State(fleet): State<Arc<Fleet>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: SafeguardedOrderRequest = read_json(&headers, body, "an order").await?;
    let (order, warnings) = orders::prepare_with_warnings(&fleet, orders::resolve(&fleet, &request)?).await?;
    let response =
        json(StatusCode::OK, &OrderQuote { warnings, ..deadlines::dry_run(&fleet, &order).await? });
    Ok(changed(response, format!("quote for {}:{} to {}", request.source, request.path, request.to)))
}

/// Explains an unfinished order: its bottleneck, its participants' links and partners, and the orders that go first.
#[utoipa::path(get, path = paths::ORDER_EXPLANATION_PATTERN, tag = "orders", operation_id = "explain_order",
    params(("id" = u64, Path, description = "Order ID")),
    responses((status = 200, body = OrderExplanation), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 503, body = Problem)))]
pub(crate) async fn explain(
    State(fleet): State<Arc<Fleet>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let id = parse_id(&id)?;
    let explaining = tokio::task::spawn_blocking(move || deadlines::explain(&fleet, id));
    let explanation = explaining.await.map_err(|error| ApiError::refused(error.to_string()))??;
    Ok(json(StatusCode::OK, &explanation))
}
