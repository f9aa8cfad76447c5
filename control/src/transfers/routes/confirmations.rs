//! The route that accepts a change for which this node has refused a job.
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{Confirmation, Problem, paths};
use dwcp_sys::roots::memory::Memory;

use crate::http::{ApiError, changed, json};
use crate::node::Node;

/// Accepts the changed mount, disk or peer that a refusal has named. The next job then uses it.
#[utoipa::path(post, path = paths::CONFIRMATION_PATTERN, tag = "transfers",
    params(("token" = String, Path, description = "The token in the refusal")),
    responses((status = 200, body = Confirmation), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn confirm(
    State(node): State<Arc<Node>>,
    Path(token): Path<String>,
) -> Result<Response, ApiError> {
    let memory = Memory::of_node(&node.files.state_dir);
    let confirmed = tokio::task::spawn_blocking(move || memory.confirm(&token)).await;
    let confirmed = confirmed.unwrap_or_else(|error| Err(error.into()));
    let Some(changes) =
        confirmed.map_err(|error| ApiError::refused(format!("cannot store the confirmation: {error}")))?
    else {
        let detail = "no refusal has this token: it works once, while its change lasts, for the user and on the node of \
                      the refused job; run the job again to see its refusal";
        return Err(ApiError::new(
            StatusCode::NOT_FOUND,
            Problem::UNKNOWN_CONFIRMATION,
            "Unknown token",
            detail,
        ));
    };
    let detail = changes.join("; ");
    Ok(changed(json(StatusCode::OK, &Confirmation { schema: Confirmation::SCHEMA, changes }), detail))
}
