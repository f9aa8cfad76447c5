//! Frequently polled routes: health, readiness and liveness. The health response is pre-rendered once a second
//! to keep it cheap.
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, Query, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use dwcp_api::{Health, HealthStatus, Live, Ready, paths};
use serde::Deserialize;

use crate::health::HealthHandle;
use crate::http::{Audience, json};

/// Query of `/health`. Unknown keys are ignored, because probes add cache-busting parameters.
#[derive(Deserialize)]
pub(crate) struct HealthQuery {
    #[serde(default)]
    verbose: Option<String>,
}

/// Returns the node's health: 200 if it is healthy or degraded, otherwise 503. A caller without a role gets kinds
/// of cause instead of messages.
#[utoipa::path(get, path = paths::HEALTH, tag = "probes",
    params(("verbose" = Option<String>, Query, description = "`true`: include subcomponents, recent errors, configuration and performance")),
    responses((status = 200, body = Health), (status = 503, body = Health)))]
pub(crate) async fn health(
    State(handle): State<Arc<HealthHandle>>,
    Extension(audience): Extension<Audience>,
    Query(query): Query<HealthQuery>,
) -> Response {
    let is_verbose = query.verbose.is_some_and(|text| matches!(text.as_str(), "true" | "1" | ""));
    if is_verbose {
        let health = handle.verbose_health(audience);
        return json(status_of(health.status), &health);
    }
    let snapshot = handle.latest();
    let rendered = snapshot.responses(audience);
    let mut response = Response::new(Body::from(rendered.body.clone()));
    *response.status_mut() = status_of(rendered.health.status);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn status_of(status: HealthStatus) -> StatusCode {
    match status {
        HealthStatus::Healthy | HealthStatus::Degraded => StatusCode::OK,
        HealthStatus::Unhealthy => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Readiness probe: whether the node accepts transfers.
#[utoipa::path(get, path = paths::READY, tag = "probes",
    responses((status = 200, body = Ready), (status = 503, body = Ready)))]
pub(crate) async fn ready(
    State(handle): State<Arc<HealthHandle>>,
    Extension(audience): Extension<Audience>,
) -> Response {
    let ready = handle.latest().responses(audience).ready.clone();
    json(if ready.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, &ready)
}

/// Liveness probe: whether control is responding.
#[utoipa::path(get, path = paths::LIVE, tag = "probes", responses((status = 200, body = Live)))]
pub(crate) async fn live() -> Response {
    json(StatusCode::OK, &Live { live: true })
}
