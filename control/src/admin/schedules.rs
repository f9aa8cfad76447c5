//! Routes for single entries of `schedules:`. A schedule runs programs and may read any file, so only an administrator on
//! the node itself changes one.
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::Response;
use dwcp_api::{ConfigChange, Problem, UNCHANGED_HEADER, paths};
use dwcp_config::Changes;
use serde_json::Value;

use super::config::require_local;
use super::peers_exports::{change, read};
use crate::http::{ApiError, Caller, not_stored, run_blocking};
use crate::schedules::{self, SchedulesHandle, incoming};

/// Adds a schedule, or replaces all its keys. It keeps its history. Local callers only.
#[utoipa::path(put, path = paths::SCHEDULE_PATTERN, tag = "transfers", params(("name" = String, Path, description = "Name of the schedule")),
    request_body(content = Object, content_type = "application/json", description = "The keys of an entry in `schedules:`"),
    responses((status = 200, body = ConfigChange), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn set_schedule(
    State(handle): State<Arc<SchedulesHandle>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let (key, entry) = (format!("schedules.{name}"), Value::from(read(&headers, body).await?).to_string());
    require_local(&caller)?;
    let (node, changes) = (Arc::clone(&handle.node), Changes::from([(key.clone(), Some(entry.clone()))]));
    let previewed = run_blocking(move || node.edit_config().preview(&changes)).await??;
    if let Some(job) = previewed.config.schedules.into_iter().find(|job| job.name == name).map(Arc::new) {
        let request = schedules::check(&handle, &job).await.map_err(ApiError::unprocessable)?;
        schedules::tasks::remember_mounts(&handle, &job, &request).await;
    }
    let response = change(Arc::clone(&handle.node), &caller, key, Some(entry)).await?;
    // From now on, a due time that passes while the node is off counts as missed.
    handle.refresh().await.map_err(not_stored)?;
    handle.store().await.map_err(not_stored)?;
    Ok(response)
}

/// Removes a schedule that was added by `PUT`, and cancels its run. Its snapshots stay. With `PEER:NAME`, this node stops
/// expecting that peer's schedule. Succeeds if the schedule does not exist. Local callers only.
#[utoipa::path(delete, path = paths::SCHEDULE_PATTERN, tag = "transfers", params(("name" = String, Path, description = "Name of the schedule")),
    responses((status = 200, body = ConfigChange), (status = 403, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn remove_schedule(
    State(handle): State<Arc<SchedulesHandle>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    // No entry has a colon in its name, so for a peer's schedule this only checks the caller.
    let mut response = change(Arc::clone(&handle.node), &caller, format!("schedules.{name}"), None).await?;
    if let Some((peer, name)) = name.split_once(':')
        && incoming::forget(&handle.node, peer, name).await.map_err(not_stored)?
    {
        response.headers_mut().remove(UNCHANGED_HEADER);
    }
    handle.refresh().await.map_err(not_stored)?;
    Ok(response)
}
