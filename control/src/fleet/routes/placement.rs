//! Routes for data sets, pools and rebalancing.
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{
    Dataset, DatasetChange, DatasetList, DatasetRemoval, DatasetVerification, DatasetVerifyRequest,
    ExtendedDatasetFetch, ExtendedStoreRequest, Order, PoolList, PoolRescan, Problem, Rebalance,
    RebalanceRequest, paths,
};
use dwcp_member::fleet::orders::OrderError;
use dwcp_member::fleet::placement;
use dwcp_orchestration::placement::{DataSet, View};

use crate::fleet::Fleet;
use crate::http::{ApiError, changed, json, read_json};
use crate::util::clean;

/// Stores a file or directory of this node as a data set. The response follows the scan of the source and the
/// submission of the order for the first copies.
#[utoipa::path(post, path = paths::DATASETS, tag = "placement", operation_id = "store_dataset", request_body = ExtendedStoreRequest,
    responses((status = 201, body = Dataset), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 404, body = Problem), (status = 409, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn store(
    State(fleet): State<Arc<Fleet>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ExtendedStoreRequest = read_json(&headers, body, "a request to store").await?;
    let detail = serde_json::to_string(&request).unwrap_or_default();
    // A client that disconnects must not leave a name reserved without an order.
    let owner = Arc::clone(&fleet);
    let stored = tokio::spawn(async move {
        owner.core.run(async move |core| placement::store(core, &request).await).await
    })
    .await;
    let id = stored.map_err(|_| ApiError::refused("the operation was aborted; see the log"))??;
    let (view, set) = find(&fleet, &id).await?;
    Ok(changed(json(StatusCode::CREATED, &describe(&fleet, view, set).await), detail))
}

/// Lists the cluster's data sets.
#[utoipa::path(get, path = paths::DATASETS, tag = "placement", operation_id = "list_datasets",
    responses((status = 200, body = DatasetList)))]
pub(crate) async fn list(State(fleet): State<Arc<Fleet>>) -> Response {
    json(StatusCode::OK, &fleet.core.query(placement::datasets).await)
}

/// Returns one data set, with the state of each copy.
#[utoipa::path(get, path = paths::DATASET_PATTERN, tag = "placement", operation_id = "show_dataset",
    params(("name" = String, Path, description = "Name or ID of the data set")),
    responses((status = 200, body = Dataset), (status = 404, body = Problem)))]
pub(crate) async fn show(
    State(fleet): State<Arc<Fleet>>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    let (view, set) = find(&fleet, &name).await?;
    Ok(json(StatusCode::OK, &describe(&fleet, view, set).await))
}

/// Submits an order that fetches a data set from its holders to this node.
#[utoipa::path(post, path = paths::DATASET_FETCH_PATTERN, tag = "placement", operation_id = "fetch_dataset",
    request_body = ExtendedDatasetFetch, params(("name" = String, Path, description = "Name or ID of the data set")),
    responses((status = 201, body = Order), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 404, body = Problem), (status = 409, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn fetch(
    State(fleet): State<Arc<Fleet>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let request: ExtendedDatasetFetch = read_json(&headers, body, "a request to fetch").await?;
    let (_, set) = find(&fleet, &name).await?;
    let into = request.into.clone();
    let id = fleet.core.run(async move |core| placement::fetch(core, &set, &request).await).await?;
    let order = super::orders::find(&fleet, id).await?;
    Ok(changed(json(StatusCode::CREATED, &order), format!("order {id} into {into}")))
}

/// Changes a data set's rule. Its holders then add, move or delete copies. At any member but the one that stored it,
/// this needs the owner key.
#[utoipa::path(post, path = paths::DATASET_CHANGE_PATTERN, tag = "placement", operation_id = "change_dataset",
    request_body = DatasetChange, params(("name" = String, Path, description = "Name or ID of the data set")),
    responses((status = 200, body = Dataset), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 404, body = Problem), (status = 409, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn change(
    State(fleet): State<Arc<Fleet>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let mut change: DatasetChange = read_json(&headers, body, "a change of a data set").await?;
    let (_, set) = find(&fleet, &name).await?;
    let target = set.clone();
    let request = change.clone();
    fleet.core.run(async move |core| placement::change(core, &target, &request).await).await?;
    change.owner_key = None;
    let detail = format!("data set {}: {}", set.id, serde_json::to_string(&change).unwrap_or_default());
    let (view, set) = find(&fleet, &set.id).await?;
    Ok(changed(json(StatusCode::OK, &describe(&fleet, view, set).await), detail))
}

/// Removes a data set, and returns it as it was. Its holders then delete their copies. At any member but the one that
/// stored it, this needs the owner key.
#[utoipa::path(post, path = paths::DATASET_REMOVE_PATTERN, tag = "placement", operation_id = "remove_dataset",
    request_body = DatasetRemoval, params(("name" = String, Path, description = "Name or ID of the data set")),
    responses((status = 200, body = Dataset), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 404, body = Problem), (status = 409, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn remove(
    State(fleet): State<Arc<Fleet>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let request: DatasetRemoval = read_json(&headers, body, "a request to remove").await?;
    let (view, set) = find(&fleet, &name).await?;
    let detail = format!("data set {}", set.id);
    let target = set.clone();
    fleet
        .core
        .run(async move |core| placement::remove(core, &target, request.owner_key.as_deref()).await)
        .await?;
    Ok(changed(json(StatusCode::OK, &describe(&fleet, view, set).await), detail))
}

/// Has every holder verify its whole copy of a data set. The response follows within seconds. While a copy is
/// `running`, repeat the request with the response's ID.
#[utoipa::path(post, path = paths::DATASET_VERIFY_PATTERN, tag = "placement", operation_id = "verify_dataset",
    request_body = DatasetVerifyRequest, params(("name" = String, Path, description = "Name or ID of the data set")),
    responses((status = 200, body = DatasetVerification), (status = 400, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem),
        (status = 503, body = Problem)))]
pub(crate) async fn verify(
    State(fleet): State<Arc<Fleet>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let request: DatasetVerifyRequest = read_json(&headers, body, "a request to verify").await?;
    let (_, set) = find(&fleet, &name).await?;
    Ok(json(
        StatusCode::OK,
        &fleet.core.run(async move |core| placement::verify_dataset(core, &set, request.id).await).await?,
    ))
}

/// Lists the members' pools.
#[utoipa::path(get, path = paths::POOLS, tag = "placement", operation_id = "list_pools", responses((status = 200, body = PoolList)))]
pub(crate) async fn pools(State(fleet): State<Arc<Fleet>>) -> Response {
    json(
        StatusCode::OK,
        &PoolList { schema: PoolList::SCHEMA, pools: fleet.core.query(placement::pools).await },
    )
}

/// Lists the data sets that pools hold but the cluster does not know, for example after its state was lost.
#[utoipa::path(post, path = paths::POOLS_RESCAN, tag = "placement", operation_id = "rescan_pools",
    responses((status = 200, body = PoolRescan), (status = 409, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn rescan(State(fleet): State<Arc<Fleet>>) -> Result<Response, ApiError> {
    Ok(json(StatusCode::OK, &fleet.core.run(async move |core| placement::rescan(core).await).await?))
}

/// Starts to move all copies off a member, and keeps new ones away from it.
#[utoipa::path(put, path = paths::EVACUATION_PATTERN, tag = "placement", operation_id = "evacuate",
    params(("name" = String, Path, description = "Name of the member")),
    responses((status = 200, body = PoolList), (status = 403, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn evacuate(
    State(fleet): State<Arc<Fleet>>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    fleet
        .core
        .run(async move |core| placement::evacuate(core, &name, placement::Evacuation::Start).await)
        .await?;
    Ok(pools(State(fleet)).await)
}

/// Ends an evacuation, so that the member's pool keeps and takes copies again.
#[utoipa::path(delete, path = paths::EVACUATION_PATTERN, tag = "placement", operation_id = "cancel_evacuation",
    params(("name" = String, Path, description = "Name of the member")),
    responses((status = 200, body = PoolList), (status = 403, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn cancel_evacuation(
    State(fleet): State<Arc<Fleet>>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    fleet
        .core
        .run(async move |core| placement::evacuate(core, &name, placement::Evacuation::Cancel).await)
        .await?;
    Ok(pools(State(fleet)).await)
}

/// Plans moves between pools and, unless it is a dry run, starts them as orders of low priority.
#[utoipa::path(post, path = paths::REBALANCE, tag = "placement", operation_id = "rebalance", request_body = RebalanceRequest,
    responses((status = 200, body = Rebalance), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn rebalance(
    State(fleet): State<Arc<Fleet>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let request: RebalanceRequest = read_json(&headers, body, "a request to rebalance").await?;
    let plan = fleet.core.run(async move |core| placement::rebalance(core, request).await).await?;
    let detail =
        format!("{} moves for {}", plan.moves.len(), serde_json::to_string(&request).unwrap_or_default());
    Ok(changed(json(StatusCode::OK, &plan), detail))
}

/// Succeeds once this node can leave the cluster without taking the last intact copy of a data set with it.
pub(crate) async fn prepare_leave(fleet: &Fleet) -> Result<(), ApiError> {
    let placement::Readiness::Verifying(copies) =
        fleet.core.run(async move |core| placement::prepare_leave(core).await).await?
    else {
        return Ok(());
    };
    let detail = format!(
        "other holders are verifying their copies ({copies} to go); repeat the request within a minute"
    );
    Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, Problem::VERIFYING, "Verifying", detail))
}

/// Refuses to remove another member that holds the last copy of a data set.
pub(crate) async fn check_removal(fleet: &Fleet, member: &str) -> Result<(), ApiError> {
    let member = member.to_owned();
    Ok(fleet.core.run(async move |core| placement::check_removal(core, &member)).await?)
}

/// Refuses an entry of `exports`, given in JSON, whose pool belongs to another node.
pub(crate) async fn check_export(fleet: &Fleet, entry: &str) -> Result<(), ApiError> {
    crate::http::mark_waiting();
    let entry: serde_json::Value = serde_json::from_str(entry).unwrap_or_default();
    let is_pool = !entry["pool"].is_null() && entry["pool"] != 0;
    let Some(path) = entry["path"].as_str().filter(|path| is_pool && path.starts_with('/')) else {
        return Ok(());
    };
    let path = path.to_owned();
    Ok(fleet
        .core
        .run(async move |core| placement::check_new_pool(core, path.as_ref()).await)
        .await
        .map_err(OrderError::Conflict)?)
}

async fn find(fleet: &Fleet, name: &str) -> Result<(Arc<View>, DataSet), ApiError> {
    let view = fleet.core.query(placement::current_view).await;
    if let Some(set) = view.catalog.named(name, view.agreed_ms).cloned() {
        return Ok((view, set));
    }
    let name: String = clean(name.as_bytes()).chars().take(64).collect();
    let current = view.catalog.sets.values().filter(|set| !set.has_ended(view.agreed_ms));
    let nearest = dwcp_config::nearest(&name, current.map(|set| set.rule.name.as_str()));
    let detail = format!("no data set is called '{name}' (`dwcp datasets` lists them)");
    Err(ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_DATASET, "Unknown data set", detail)
        .with_nearest(nearest))
}

async fn describe(fleet: &Fleet, view: Arc<View>, set: DataSet) -> Dataset {
    fleet.core.query(move |core| placement::dataset(core, &view, &set)).await
}
