//! Routes for the stored performance and allocation history.
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{
    AllocationChange, AllocationHistory, AllocationQuery, PerformanceHistory, PerformancePoint,
    PerformanceQuery, Problem, RateHistory, Timestamp, paths,
};

use crate::fleet::Fleet;
use crate::http::{ApiError, json};
use crate::monitoring::history::{Allocation, Sample};
use crate::node::Node;

/// Returns the node's performance history.
#[utoipa::path(
    get, path = paths::HISTORY_PERFORMANCE, tag = "node", params(PerformanceQuery),
    responses((status = 200, body = PerformanceHistory), (status = 400, body = Problem), (status = 503, body = Problem))
)]
pub(crate) async fn performance(
    State(node): State<Arc<Node>>,
    query: Result<Query<PerformanceQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let seconds = seconds(query.seconds, PerformanceQuery::SECONDS_DEFAULT)?;
    let points = query.points.unwrap_or(PerformanceQuery::POINTS_DEFAULT);
    if !PerformanceQuery::POINTS.contains(&points) {
        return Err(ApiError::invalid(format!(
            "points must be from 1 to {}",
            PerformanceQuery::POINTS.end()
        )));
    }
    let now_ms = node.now().unix_ms;
    // Align the range to the interval width, so that the first interval is complete.
    let width_ms = (seconds * 1000).div_ceil(points.into()).max(MINUTE_MS);
    let from_ms = (now_ms / width_ms + 1).saturating_sub(points.into()) * width_ms;
    let samples = node.store.performance(from_ms, now_ms, width_ms).await;
    let samples = samples.map_err(|error| ApiError::refused(error.to_string()))?;
    let points = samples.iter().map(point).collect();
    Ok(json(StatusCode::OK, &PerformanceHistory { schema: PerformanceHistory::SCHEMA, points }))
}

/// Returns the node's send and receive rates for each second of the last five minutes.
#[utoipa::path(get, path = paths::HISTORY_RATES, tag = "node", operation_id = "rate_history",
    responses((status = 200, body = RateHistory)))]
pub(crate) async fn rates(State(fleet): State<Arc<Fleet>>) -> Response {
    json(StatusCode::OK, &fleet.recent_rates.history())
}

/// Returns the history of rate and lane limits given to the dataplane.
#[utoipa::path(
    get, path = paths::HISTORY_ALLOCATIONS, tag = "node", params(AllocationQuery),
    responses((status = 200, body = AllocationHistory), (status = 400, body = Problem), (status = 503, body = Problem))
)]
pub(crate) async fn allocations(
    State(node): State<Arc<Node>>,
    query: Result<Query<AllocationQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let seconds = seconds(query.seconds, AllocationQuery::SECONDS_DEFAULT)?;
    let from_ms = node.now().unix_ms.saturating_sub(seconds * 1000);
    // Store pending allocations first, so that the response includes them.
    node.store_history();
    let changes = node.store.allocations(from_ms, AllocationQuery::LIMIT).await;
    let changes = changes.map_err(|error| ApiError::refused(error.to_string()))?;
    let changes = changes.into_iter().map(|(at_ms, allocation)| change(at_ms, allocation)).collect();
    Ok(json(StatusCode::OK, &AllocationHistory { schema: AllocationHistory::SCHEMA, changes }))
}

fn seconds(requested: Option<u32>, default: u32) -> Result<u64, ApiError> {
    let seconds = requested.unwrap_or(default);
    if !PerformanceQuery::SECONDS.contains(&seconds) {
        return Err(ApiError::invalid("seconds must be from 60 (a minute) to 31622400 (a year)"));
    }
    Ok(seconds.into())
}

fn point(sample: &Sample) -> PerformancePoint {
    let [sent, received, original, compressed, requests, errors] = sample.totals;
    let seconds = sample.span_ms as f64 / 1000.0;
    let rate = |bytes: u64| if sample.span_ms == 0 { 0 } else { (bytes as f64 / seconds) as u64 };
    let latency_ms = |percent| sample.latency_us(percent).map(|us| us as f64 / 1000.0);
    PerformancePoint {
        timestamp: Timestamp::from_unix_ms(sample.at_ms),
        seconds,
        sent_bytes_per_s: rate(sent),
        received_bytes_per_s: rate(received),
        requests,
        errors,
        compression_ratio: (compressed > 0).then(|| original as f64 / compressed as f64),
        lanes: sample.lanes,
        latency_p50_ms: latency_ms(50),
        latency_p99_ms: latency_ms(99),
    }
}

fn change(at_ms: u64, allocation: Allocation) -> AllocationChange {
    let limits = allocation.limits.unwrap_or_default();
    let limit = |value: u64| Some(value).filter(|value| *value > 0);
    AllocationChange {
        timestamp: Timestamp::from_unix_ms(at_ms),
        scope: allocation.scope.name().into(),
        name: allocation.name,
        given: allocation.limits.is_some(),
        rate_bytes_per_s: limit(limits.rate),
        flow_rate_bytes_per_s: limit(limits.flow_rate),
        lanes_min: limit(limits.lanes_min),
        lanes_max: limit(limits.lanes_max),
    }
}

const MINUTE_MS: u64 = 60_000;
