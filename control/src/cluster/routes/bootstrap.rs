//! The route of `dwcp cluster bootstrap`.
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{ClusterBootstrapRequest, ClusterMembers, Problem, paths};
use dwcp_cluster::ClusterError;

use super::membership::members;
use crate::cluster::ClusterHandle;
use crate::cluster::bootstrap::{Bootstrap, Joined};
use crate::cluster::errors::failure;
use crate::http::{ApiError, changed, json, read_json};

/// Tries once to join the cluster of the seeds. The first seed creates that cluster if no other seed answers. A member
/// changes nothing.
#[utoipa::path(post, path = paths::CLUSTER_BOOTSTRAP, tag = "cluster", request_body = ClusterBootstrapRequest,
    responses((status = 200, body = ClusterMembers), (status = 400, body = Problem), (status = 409, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem), (status = 504, body = Problem)))]
pub(crate) async fn bootstrap(
    State(handle): State<Arc<ClusterHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ClusterBootstrapRequest = read_json(&headers, body, "a request to bootstrap").await?;
    let bootstrap = Bootstrap::new(request)?;
    let needs_cluster = matches!(handle.cluster.member(), Err(ClusterError::NotMember));
    if needs_cluster && bootstrap.join(&handle).await? == Joined::Alone {
        bootstrap.create(&handle).await?;
    }
    let local = handle.cluster.member().map_err(failure)?;
    Ok(changed(json(StatusCode::OK, &members(&local)), format!("seeds: {}", bootstrap.seeds.join(", "))))
}
