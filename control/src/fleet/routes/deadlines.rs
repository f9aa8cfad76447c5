//! Routes to quote an order and to explain one.
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{OrderExplanation, OrderQuote, Problem, SafeguardedOrderRequest, paths};
use dwcp_member::fleet::{commands, deadlines};

use super::orders::parse_id;
use crate::fleet::Fleet;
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
    let detail = format!("quote for {}:{} to {}", request.source, request.path, request.to);
    let quote = fleet.core.run(async move |core| commands::quote(core, &request).await).await?;
    Ok(changed(json(StatusCode::OK, &quote), detail))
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
    let explanation = fleet.core.query(move |core| deadlines::explain(core, id)).await?;
    Ok(json(StatusCode::OK, &explanation))
}
