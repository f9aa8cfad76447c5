//! Route that has the dataplane measure the RTT to a peer.
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{PingResponse, Problem, paths};

use crate::http::{ApiError, json};
use crate::node::Node;

/// Measures the RTT to a peer over an authenticated connection, connecting first if necessary.
#[utoipa::path(post, path = paths::PING_PATTERN, tag = "node", params(("name" = String, Path, description = "Name of the peer")),
    responses((status = 200, body = PingResponse), (status = 403, body = Problem), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn ping(
    State(node): State<Arc<Node>>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let Some(name) = node.mesh().resolve_peer(&name).map(str::to_owned) else {
        let name: String = name.chars().filter(|c| !c.is_control()).take(64).collect();
        let near = node.lock().peers.nearest(&name);
        let detail = format!("no peer is called '{name}'");
        let failure = ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_PEER, "Unknown peer", detail);
        return Err(failure.with_nearest(near.as_deref()));
    };
    let Some(response) = node.ping(&name) else {
        return Err(ApiError::refused(
            "the dataplane is not attached, or the limit of 64 concurrent pings is reached; retry",
        ));
    };
    let (rtt_ns, error) = match tokio::time::timeout(TIMEOUT, response).await {
        Ok(Ok(Ok(rtt_ns))) => (Some(rtt_ns), None),
        Ok(Ok(Err(text))) => (None, Some(text)),
        Ok(Err(_)) => (None, Some("the dataplane disconnected".to_owned())),
        Err(_) => (None, Some(format!("no response within {} s", TIMEOUT.as_secs()))),
    };
    Ok(json(StatusCode::OK, &PingResponse { schema: PingResponse::SCHEMA, peer: name, rtt_ns, error }))
}

const TIMEOUT: Duration = Duration::from_secs(5);
