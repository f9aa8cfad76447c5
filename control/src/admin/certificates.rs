//! Route that reports on the HTTPS certificates.
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{CertificateList, Problem, paths};

use crate::auth::certificates::{Files, check_files};
use crate::http::listeners::ListenerStatus;
use crate::http::{ApiError, json};
use crate::node::Node;

/// Lists the HTTPS certificates with their expiry dates and any problems.
#[utoipa::path(get, path = paths::CERTIFICATES, tag = "access",
    responses((status = 200, body = CertificateList), (status = 403, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn list(
    State(node): State<Arc<Node>>,
    State(listeners): State<Arc<ListenerStatus>>,
) -> Result<Response, ApiError> {
    let files = Files::of(&node.settings().config.security, &node.files.state_dir);
    let (in_use, now_ms) = (listeners.certificates(), node.now().unix_ms);
    // The files may be on unresponsive storage.
    let checked = tokio::task::spawn_blocking(move || check_files(&files, &in_use, now_ms)).await;
    let list = checked.map_err(|_| ApiError::refused("the certificates could not be read; see the log"))?;
    Ok(json(StatusCode::OK, &list))
}
