//! The compression selector's route, and the health route of its own listener.
use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{CodecRequest, CodecSelection, HealthStatus, Problem, SelectorHealth, paths};
use dwcp_inference::gate::Mode;

use crate::http::{ApiError, json, read_json, run_blocking};
use crate::selector::SelectorHandle;

/// Returns the codec and level that this node would choose for some data at a given link rate. It changes nothing.
#[utoipa::path(post, path = paths::COMPRESSION_SELECT, tag = "node", request_body = CodecRequest,
    responses((status = 200, body = CodecSelection), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem)))]
pub(crate) async fn select_codec(
    State(handle): State<Arc<SelectorHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: CodecRequest = read_json(&headers, body, "a codec request").await?;
    let (start, shared) = (Instant::now(), Arc::clone(&handle));
    let selection =
        run_blocking(move || shared.selector.select(&request, &shared.models.compression())).await?;
    let selection = selection.map_err(ApiError::invalid)?;
    handle.selector.latency.observe(start.elapsed());
    Ok(json(StatusCode::OK, &selection))
}

/// The status is always 200, because the heuristic answers if the model cannot.
pub(crate) async fn health(State(handle): State<Arc<SelectorHandle>>) -> Response {
    let choice = handle.models.compression();
    let model_version = choice.loaded.map(|loaded| loaded.file.id());
    let is_invalid = model_version.is_none() && choice.mode != Mode::Heuristic;
    let health = SelectorHealth {
        schema: SelectorHealth::SCHEMA,
        status: if is_invalid { HealthStatus::Degraded } else { HealthStatus::Healthy },
        model_loaded: model_version.is_some(),
        accuracy: model_version.as_ref().and_then(|id| handle.selector.accuracy(id)),
        model_version,
    };
    json(StatusCode::OK, &health)
}
