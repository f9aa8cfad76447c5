//! The route that restores a cluster after its only voter has lost its state.
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{ClusterRestore, ClusterRestoreRequest, Problem, paths};
use dwcp_cluster::{RestoreOptions, Restored};
use dwcp_member::fleet::orders;

use crate::cluster::errors::failure;
use crate::fleet::Fleet;
use crate::http::{ApiError, changed, json, read_json};

/// Restores the cluster of which this node was the only voter, from the records of its non-voters. It needs the owner key.
#[utoipa::path(post, path = paths::CLUSTER_RESTORE, tag = "cluster", request_body = ClusterRestoreRequest,
    responses((status = 200, body = ClusterRestore), (status = 400, body = Problem), (status = 404, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn restore_cluster(
    State(fleet): State<Arc<Fleet>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ClusterRestoreRequest =
        read_json(&headers, body, "a request to restore the cluster").await?;
    let wait_s = request.wait_seconds.unwrap_or(WAIT_DEFAULT_S);
    if !(1..=WAIT_MAX_S).contains(&wait_s) {
        return Err(ApiError::invalid(format!("the wait must be from 1 to {WAIT_MAX_S} seconds")));
    }
    let options = RestoreOptions {
        owner_key: request.owner_key.as_ref().map(|secret| secret.0.as_str()),
        wait: Duration::from_secs(wait_s),
        from: request.from.as_deref(),
    };
    let guard = fleet.restoring.lock().await;
    let restoring = fleet.cluster.restore(fleet.node.settings().config.consensus.listen, &options);
    let Restored { source, answered, absent, reused_orders } = restoring.await.map_err(failure)?;
    let count = answered.len();
    let standing_orders =
        fleet.core.run(async move |core| orders::await_members(core, count).await).await.map_err(failure)?;
    let paused_orders = fleet.core.run(orders::pause_mirrors).await.map_err(|error| {
        ApiError::refused(format!(
            "the cluster is restored, but its orders with --delete or --watch are not all paused: {error}; pause them \
             with `dwcp orders pause ID` unless their sources are complete"
        ))
    })?;
    drop(guard);
    let detail = format!("source={source} answered={} absent={}", answered.len(), absent.len());
    let document = ClusterRestore {
        schema: ClusterRestore::SCHEMA,
        source,
        answered,
        absent,
        standing_orders,
        reused_orders,
        paused_orders,
    };
    Ok(changed(json(StatusCode::OK, &document), detail))
}

const WAIT_DEFAULT_S: u64 = 30;
/// Leaves a minute of the request's time limit.
const WAIT_MAX_S: u64 = 540;
