//! The route behind `dwcp fleet`, and behind the fleet views of `dwcp top` and the web page.
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{FleetView, Problem, paths};

use crate::cluster::errors::failure;
use crate::fleet::{Fleet, view};
use crate::http::{ApiError, json};

/// Returns the cluster as this node sees it: orders, incoming transfers, members with their links, and pools.
#[utoipa::path(get, path = paths::FLEET, tag = "cluster", operation_id = "show_fleet",
    responses((status = 200, body = FleetView), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn show(State(fleet): State<Arc<Fleet>>) -> Result<Response, ApiError> {
    let local = fleet.cluster.member().map_err(failure)?;
    let handle = Arc::clone(&fleet);
    Ok(json(StatusCode::OK, &fleet.core.query(move |core| view::fleet(&handle, core, &local)).await))
}
