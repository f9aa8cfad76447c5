//! Routes to list, show, run, pause and resume schedules. Adding and removing one changes the configuration, which
//! `crate::admin` does.
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{Applied, Problem, Schedule, ScheduleList, paths};

use super::{SchedulesHandle, tasks};
use crate::http::{ApiError, applied_json, changed, json, not_stored};
use crate::transfers::routes::jobs::refused;

/// Lists this node's schedules, and those of the peers that send to it.
#[utoipa::path(get, path = paths::SCHEDULES, tag = "transfers", operation_id = "list_schedules",
    responses((status = 200, body = ScheduleList), (status = 503, body = Problem)))]
pub(crate) async fn list(State(handle): State<Arc<SchedulesHandle>>) -> Result<Response, ApiError> {
    Ok(json(StatusCode::OK, &handle.list().await.map_err(|error| ApiError::refused(error.to_string()))?))
}

/// Returns one schedule with its last runs.
#[utoipa::path(get, path = paths::SCHEDULE_PATTERN, tag = "transfers", operation_id = "show_schedule",
    params(("name" = String, Path, description = "Name of the schedule")),
    responses((status = 200, body = Schedule), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn show(
    State(handle): State<Arc<SchedulesHandle>>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    Ok(json(StatusCode::OK, &find(&handle, &name).await?))
}

/// Starts a run now, even if the schedule is paused. The run is in `running`, or first in `runs` if it has ended already.
/// Returns 409 while another run is in progress.
#[utoipa::path(post, path = paths::SCHEDULE_RUN_PATTERN, tag = "transfers", operation_id = "run_schedule",
    params(("name" = String, Path, description = "Name of the schedule")),
    responses((status = 200, body = Schedule), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn run(
    State(handle): State<Arc<SchedulesHandle>>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    find(&handle, &name).await?;
    tasks::admits_jobs(&handle).map_err(refused)?;
    // A run that cannot be stored would wait, and start long after its command has failed.
    handle.store().await.map_err(not_stored)?;
    if !tasks::start(&handle, &name) {
        let detail = format!(
            "a run of {name} is in progress, and runs never overlap; see `dwcp schedules show {name}`"
        );
        return Err(ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Running", detail));
    }
    handle.store().await.map_err(not_stored)?;
    Ok(changed(json(StatusCode::OK, &find(&handle, &name).await?), format!("schedule {name}")))
}

/// Keeps a schedule from starting runs. A run in progress continues, and the schedule still becomes overdue.
#[utoipa::path(post, path = paths::SCHEDULE_PAUSE_PATTERN, tag = "transfers", operation_id = "pause_schedule",
    params(("name" = String, Path, description = "Name of the schedule")),
    responses((status = 200, body = Schedule), (status = 404, body = Problem), (status = 503, body = Problem),
        (status = 507, body = Problem)))]
pub(crate) async fn pause(
    State(handle): State<Arc<SchedulesHandle>>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    set_paused(&handle, &name, true).await
}

/// Ends a pause. If runs were missed meanwhile, one starts now.
#[utoipa::path(post, path = paths::SCHEDULE_RESUME_PATTERN, tag = "transfers", operation_id = "resume_schedule",
    params(("name" = String, Path, description = "Name of the schedule")),
    responses((status = 200, body = Schedule), (status = 404, body = Problem), (status = 503, body = Problem),
        (status = 507, body = Problem)))]
pub(crate) async fn resume(
    State(handle): State<Arc<SchedulesHandle>>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    set_paused(&handle, &name, false).await
}

async fn set_paused(handle: &SchedulesHandle, name: &str, is_paused: bool) -> Result<Response, ApiError> {
    let was_paused = find(handle, name).await?.paused;
    handle.table().change(name, |entry| entry.is_paused = is_paused);
    if let Err(error) = handle.store().await {
        handle.table().change(name, |entry| entry.is_paused = was_paused);
        return Err(not_stored(error));
    }
    let applied = Applied { document: find(handle, name).await?, changed: was_paused != is_paused };
    Ok(changed(applied_json(StatusCode::OK, &applied), format!("schedule {name}")))
}

async fn find(handle: &SchedulesHandle, name: &str) -> Result<Schedule, ApiError> {
    handle.refresh().await.map_err(|error| ApiError::refused(error.to_string()))?;
    let (now_ms, table) = (handle.node.now().unix_ms, handle.table());
    if let Some(entry) = table.configured().find(|entry| entry.job.name == name) {
        return Ok(entry.describe(now_ms, usize::MAX));
    }
    let names = Vec::from_iter(table.configured().map(|entry| entry.job.name.as_str()));
    let detail = "no schedule has this name: `dwcp schedules` lists them";
    let unknown = ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_SCHEDULE, "Unknown schedule", detail);
    Err(unknown.with_nearest(dwcp_config::nearest(name, names)))
}
