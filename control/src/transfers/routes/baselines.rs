//! Routes to list and prune the dataplane's baselines.
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_abi::ipc::BaselinesQuery;
use dwcp_api::{BaselineList, BaselineQuery, PathText, Problem, paths};

use crate::http::{ApiError, json};
use crate::node::Node;

/// Lists the baselines: stored versions of sent files, against which later versions are delta-encoded.
#[utoipa::path(get, path = paths::HDE_BASELINES, tag = "node",
    responses((status = 200, body = BaselineList), (status = 503, body = Problem)))]
pub(crate) async fn list(State(node): State<Arc<Node>>) -> Result<Response, ApiError> {
    respond(&node, BaselinesQuery { token: 0, keep_bytes: u64::MAX, unused_s: 0, path: b"" }).await
}

/// Deletes the baselines that match all given criteria, least recently used first, and lists the rest. At least one
/// criterion is required; `keep_bytes=0` deletes all.
#[utoipa::path(delete, path = paths::HDE_BASELINES, tag = "node", params(BaselineQuery),
    responses((status = 200, body = BaselineList), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 503, body = Problem)))]
pub(crate) async fn prune(
    State(node): State<Arc<Node>>,
    query: Result<Query<BaselineQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    if query == BaselineQuery::default() {
        let detail = "specify what to delete: keep_bytes, unused_seconds or path; keep_bytes=0 alone deletes everything";
        return Err(ApiError::invalid(detail));
    }
    let path = query.path.map(PathText::new).transpose();
    let path = path.map_err(|error| ApiError::invalid(format!("path: {error}")))?;
    let baselines = BaselinesQuery {
        token: 0,
        keep_bytes: query.keep_bytes.unwrap_or(0),
        unused_s: query.unused_seconds.unwrap_or(0),
        path: path.as_ref().map_or(b"", PathText::as_bytes),
    };
    respond(&node, baselines).await
}

async fn respond(node: &Arc<Node>, baselines: BaselinesQuery<'_>) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let Some(response) = node.request_baselines(baselines) else {
        return Err(ApiError::refused(
            "the dataplane is not attached, or the limit of 16 concurrent baseline requests is reached; retry",
        ));
    };
    match tokio::time::timeout(TIMEOUT, response).await {
        Ok(Ok(list)) => Ok(json(StatusCode::OK, &list)),
        Ok(Err(_)) => Err(ApiError::refused("the dataplane's response was lost; retry")),
        Err(_) => Err(ApiError::refused(format!("no response within {} s; retry", TIMEOUT.as_secs()))),
    }
}

/// Long enough for deletions on a slow disk.
const TIMEOUT: Duration = Duration::from_secs(20);
