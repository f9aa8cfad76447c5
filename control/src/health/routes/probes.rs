//! Frequently polled routes: health, readiness, liveness and metrics. The health response is pre-rendered once a second
//! to keep it cheap.
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dwcp_api::{Health, HealthStatus, Live, Ready, paths};
use serde::Deserialize;

use crate::app::App;
use crate::http::status::json;

/// Query of `/health`. Unknown keys are ignored, because probes add cache-busting parameters.
#[derive(Deserialize)]
pub(crate) struct HealthQuery {
    #[serde(default)]
    verbose: Option<String>,
}

/// Returns the node's health: 200 if it is healthy or degraded, otherwise 503.
#[utoipa::path(get, path = paths::HEALTH, tag = "probes",
    params(("verbose" = Option<String>, Query, description = "`true`: include subcomponents, recent errors, configuration and performance")),
    responses((status = 200, body = Health), (status = 503, body = Health)))]
pub(crate) async fn health(State(app): State<Arc<App>>, Query(query): Query<HealthQuery>) -> Response {
    let is_verbose = query.verbose.is_some_and(|text| matches!(text.as_str(), "true" | "1" | ""));
    if is_verbose {
        let health = app.verbose_health();
        return json(status_of(health.status), &health);
    }
    let rendered = app.health.latest();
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
pub(crate) async fn ready(State(app): State<Arc<App>>) -> Response {
    let ready = app.health.latest().ready.clone();
    json(if ready.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, &ready)
}

/// Liveness probe: whether control is responding.
#[utoipa::path(get, path = paths::LIVE, tag = "probes", responses((status = 200, body = Live)))]
pub(crate) async fn live() -> Response {
    json(StatusCode::OK, &Live { live: true })
}

/// Returns Prometheus metrics in text format 0.0.4.
#[utoipa::path(get, path = paths::METRICS, tag = "probes",
    responses((status = 200, content_type = "text/plain", body = String)))]
pub(crate) async fn metrics(State(app): State<Arc<App>>, headers: HeaderMap) -> Response {
    // Prometheus and compatible agents send this header with every scrape, and other clients do not.
    if headers.contains_key("x-prometheus-scrape-timeout-seconds") {
        app.listeners.note_scrape(std::time::SystemTime::now().into());
    }
    let text = crate::metrics::render(&app);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}
