//! The route behind `dwcp fleet`, and behind the fleet views of `dwcp top` and the web page.
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{FleetView, Problem, paths};

use crate::app::App;
use crate::cluster::routes::membership::failure;
use crate::fleet::view;
use crate::http::problem::ApiError;
use crate::http::status::json;

/// Returns the cluster as this node sees it: orders, incoming transfers, members with their links, and pools.
#[utoipa::path(get, path = paths::FLEET, tag = "cluster", operation_id = "show_fleet",
    responses((status = 200, body = FleetView), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn show(State(app): State<Arc<App>>) -> Result<Response, ApiError> {
    let local = app.cluster.member().map_err(failure)?;
    let fleet = tokio::task::spawn_blocking(move || view::fleet(&app, &local)).await;
    Ok(json(StatusCode::OK, &fleet.map_err(|error| ApiError::refused(error.to_string()))?))
}
