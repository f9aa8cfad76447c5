//! Routes to show, start and steer rollouts.
use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{Problem, RolloutPercentage, RolloutReport, RolloutRequest, RolloutStatus, paths};
use dwcp_cluster::WriteError;
use dwcp_config::{Changes, parse_step};
use dwcp_orchestration::rollout::{Action, Phase, Profile, Step, Verdict};
use serde::Deserialize;

use crate::http::{ApiError, json, read_json};
use crate::rollout::operations::RolloutError;
use crate::rollout::{RolloutHandle, report};
use crate::settings::Persist;

const KEY: &str = dwcp_config::Rollout::PERCENTAGE_KEY;

/// Returns this node's rollout percentage, and the running or last rollout.
#[utoipa::path(get, path = paths::ROLLOUT, tag = "rollout", responses((status = 200, body = RolloutStatus)))]
pub(crate) async fn rollout_status(State(handle): State<Arc<RolloutHandle>>) -> Response {
    json(StatusCode::OK, &describe(&handle))
}

/// Sets this node's rollout percentage. 0 keeps the learned models from acting.
#[utoipa::path(put, path = paths::ROLLOUT, tag = "rollout", request_body = RolloutPercentage,
    responses((status = 200, body = RolloutStatus), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn set_percentage(
    State(handle): State<Arc<RolloutHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let RolloutPercentage { percentage } = read_json(&headers, body, "a percentage").await?;
    if let Some(origin) = handle.node.settings().overriding_origin(KEY) {
        return Err(conflict(format!("the percentage is set by {origin}; change it there")));
    }
    let (changes, owner) =
        (Changes::from([(KEY.to_owned(), Some(percentage.to_string()))]), Arc::clone(&handle));
    match tokio::task::spawn_blocking(move || owner.node.edit_config().set(&changes, Persist::Yes)).await {
        Ok(Ok(_)) => Ok(json(StatusCode::OK, &describe(&handle))),
        Ok(Err(error)) => Err(ApiError::unprocessable(error.to_string())),
        Err(error) => Err(ApiError::refused(error.to_string())),
    }
}

/// Starts a rollout. In a cluster it covers all members, and needs the owner key.
#[utoipa::path(post, path = paths::ROLLOUT_START, tag = "rollout", request_body = RolloutRequest,
    responses((status = 201, body = RolloutStatus), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn start_rollout(
    State(handle): State<Arc<RolloutHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let request: RolloutRequest = read_json(&headers, body, "a rollout").await?;
    let profile = profile(&request).map_err(ApiError::unprocessable)?;
    let changes = request.changes.iter().map(|change| (change.0.clone(), Some(change.1.clone()))).collect();
    handle.start_rollout(profile, &changes, request.owner_key.as_deref()).await.map_err(failure)?;
    Ok(json(StatusCode::CREATED, &describe(&handle)))
}

/// Keeps the rollout at its step. A breach still rolls it back.
#[utoipa::path(post, path = paths::ROLLOUT_PAUSE, tag = "rollout",
    responses((status = 200, body = RolloutStatus), (status = 409, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn pause_rollout(State(handle): State<Arc<RolloutHandle>>) -> Result<Response, ApiError> {
    steer(&handle, Action::Pause).await
}

/// Continues a paused rollout.
#[utoipa::path(post, path = paths::ROLLOUT_RESUME, tag = "rollout",
    responses((status = 200, body = RolloutStatus), (status = 409, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn resume_rollout(State(handle): State<Arc<RolloutHandle>>) -> Result<Response, ApiError> {
    steer(&handle, Action::Resume).await
}

/// Undoes the running rollout.
#[utoipa::path(post, path = paths::ROLLOUT_ROLLBACK, tag = "rollout",
    responses((status = 200, body = RolloutStatus), (status = 409, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn roll_back_rollout(
    State(handle): State<Arc<RolloutHandle>>,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    if handle.rollouts.current().is_none_or(|stored| stored.rollout().phase.is_final()) {
        let text =
            format!("no rollout is running; to stop the learned models, run `dwcp config set {KEY}=0`");
        return Err(conflict(text));
    }
    match handle.steer_rollout(Action::RollBack, BY_OPERATOR.into(), None).await {
        Err(RolloutError::Write(error)) => Err(unavailable(format!(
            "rolled back on this node only, until the cluster can record it: {error}"
        ))),
        result => result.map(|()| json(StatusCode::OK, &describe(&handle))).map_err(failure),
    }
}

/// Query of a promotion.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct Promotion {
    /// Promote a step that has not passed.
    #[serde(default)]
    force: bool,
}

/// Moves a rollout whose step has passed to the next one.
#[utoipa::path(post, path = paths::ROLLOUT_PROMOTE, tag = "rollout", params(Promotion),
    responses((status = 200, body = RolloutStatus), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 503, body = Problem)))]
pub(crate) async fn promote_rollout(
    State(handle): State<Arc<RolloutHandle>>,
    query: Result<Query<Promotion>, QueryRejection>,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let Query(Promotion { force }) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let current = handle.rollouts.current().map(|stored| stored.signed.rollout);
    if let Some(rollout) = current.as_ref().filter(|rollout| !force && !rollout.phase.is_final()) {
        let comparison = handle.rollouts.progress(rollout).comparison;
        let why = match comparison.verdict(&rollout.plan.profile) {
            Verdict::Breach(reason) => Some(reason),
            // The canary may have died since the step passed.
            Verdict::Inconclusive(reason) if comparison.canary.missing > 0 => Some(reason),
            _ if rollout.phase == Phase::Passed => None,
            Verdict::Inconclusive(reason) => Some(reason),
            Verdict::Success => Some("it is paused, or its soak time is not over".into()),
        };
        if let Some(why) = why {
            return Err(conflict(format!("the step has not passed: {why}; wait, or add --force")));
        }
    }
    let why = if force { "forced by an operator" } else { BY_OPERATOR };
    handle.steer_rollout(Action::Promote, why.into(), current.as_ref()).await.map_err(failure)?;
    Ok(json(StatusCode::OK, &describe(&handle)))
}

/// Returns this node's report on a rollout that has ended.
#[utoipa::path(get, path = paths::ROLLOUT_REPORT_PATTERN, tag = "rollout",
    params(("id" = u64, Path, description = "The rollout's number")),
    responses((status = 200, body = RolloutReport), (status = 404, body = Problem)))]
pub(crate) async fn rollout_report(
    State(handle): State<Arc<RolloutHandle>>,
    id: Result<Path<u64>, PathRejection>,
) -> Result<Response, ApiError> {
    let read = move || report::read(&handle.node.files.state_dir, id.ok()?.0);
    let report = tokio::task::spawn_blocking(read).await.ok().flatten().ok_or_else(|| {
        let detail = "this node has no such report; it writes one when a rollout ends";
        ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_REPORT, "Unknown report", detail)
    })?;
    Ok(json(StatusCode::OK, &report))
}

async fn steer(handle: &Arc<RolloutHandle>, action: Action) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    handle.steer_rollout(action, BY_OPERATOR.into(), None).await.map_err(failure)?;
    Ok(json(StatusCode::OK, &describe(handle)))
}

fn describe(handle: &RolloutHandle) -> RolloutStatus {
    let (settings, current) = (handle.node.settings(), handle.rollouts.current());
    RolloutStatus {
        schema: RolloutStatus::SCHEMA,
        percentage: settings.config.rollout.percent(),
        origin: settings.origins.get(KEY).cloned().unwrap_or_else(|| "default".into()),
        rollout: current
            .map(|stored| report::describe(stored.rollout(), &handle.rollouts.progress(stored.rollout()))),
    }
}

fn profile(request: &RolloutRequest) -> Result<Profile, String> {
    let mut profile = Profile::named(request.profile.as_deref().unwrap_or("v3"))?;
    let step = |text: &str| {
        let (percent, soak) = parse_step(text)?;
        Some(Step { percent, soak_s: soak?.as_secs() })
    };
    if let Some(steps) = &request.steps {
        let steps = steps.split(',').map(step).collect::<Option<_>>();
        profile.steps = steps.ok_or("write each step as PERCENT:DURATION, such as 10:1h,50:1h,100:6h")?;
    }
    profile.is_automatic = request.automatic.unwrap_or(profile.is_automatic);
    // Short steps get a shorter default interval, so that each is still analysed several times.
    let shortest_s = profile.steps.iter().map(|step| step.soak_s).min().unwrap_or_default();
    profile.interval_s = request.interval_s.unwrap_or((shortest_s / 6).clamp(1, profile.interval_s));
    profile.min_transfers = request.min_transfers.unwrap_or(profile.min_transfers);
    profile.validate()?;
    Ok(profile)
}

fn failure(error: RolloutError) -> ApiError {
    let text = error.to_string();
    match error {
        RolloutError::Invalid(_) | RolloutError::Write(WriteError::Rejected(_)) => {
            ApiError::unprocessable(text)
        }
        RolloutError::Disk(_) | RolloutError::Write(WriteError::NoQuorum(_) | WriteError::InDoubt(_)) => {
            unavailable(text)
        }
        RolloutError::Refused(_) | RolloutError::Cluster(_) | RolloutError::Write(_) => conflict(text),
    }
}

/// 409: the request does not fit the state of the rollout, so repeating it would not help.
fn conflict(detail: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, Problem::REFUSED, "Refused", detail)
}

fn unavailable(detail: String) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, Problem::REFUSED, "Unavailable", detail)
}

const BY_OPERATOR: &str = "requested by an operator";
