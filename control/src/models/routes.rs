//! Routes to list, export, import, promote and roll back models, and to train new ones.
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use dwcp_api::{
    ModelBytes, ModelExport, ModelImport, ModelList, Problem, RetrainRequest, TrainingJob, paths,
};
use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::{Component, MODEL_BYTES_MAX, UnknownComponent};
use dwcp_models::{BUDGET_DEFAULT, BUDGET_MAX, ChangeError, ModelDirectory};

use crate::http::{ApiError, changed, json, read_json, read_json_up_to, run_blocking};
use crate::models::tasks::training;
use crate::models::{ModelsHandle, StartError};

/// Lists the models of each learned component, and whether its model or its heuristic decides. The files are read and
/// checked for this request.
#[utoipa::path(get, path = paths::MODELS, tag = "models", responses((status = 200, body = ModelList)))]
pub(crate) async fn list(State(handle): State<Arc<ModelsHandle>>) -> Result<Response, ApiError> {
    let components =
        run_blocking(move || Component::ALL.map(|component| handle.models.describe(component))).await?;
    Ok(json(StatusCode::OK, &ModelList { schema: ModelList::SCHEMA, components: components.into() }))
}

/// Returns a component's active model.
#[utoipa::path(get, path = paths::MODEL_PATTERN, tag = "models",
    params(("component" = String, Path, description = "`compression`, `predictor` or `allocator`")),
    responses((status = 200, body = ModelExport), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn export(
    State(handle): State<Arc<ModelsHandle>>,
    Path(component): Path<String>,
) -> Result<Response, ApiError> {
    let active = handle.models.active(parse_component(&component)?);
    let model = active.model.map_err(|error| conflict(format!("the active model is unusable: {error}")))?;
    let (id, file) = (model.file().id(), ModelBytes(model.file().bytes().to_vec()));
    Ok(json(StatusCode::OK, &ModelExport { schema: ModelExport::SCHEMA, id, file }))
}

/// Validates a model, and then either activates it or stores it as its component's candidate.
#[utoipa::path(post, path = paths::MODELS, tag = "models", request_body = ModelImport,
    responses((status = 200, body = ModelList), (status = 400, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn import(
    State(handle): State<Arc<ModelsHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    // Base64 encoding makes the file a third larger.
    let import: ModelImport =
        read_json_up_to(2 * MODEL_BYTES_MAX, &[], &headers, body, "a model import").await?;
    let model = run_blocking(move || AnyModel::load(&import.file.0)).await?;
    let model = model.map_err(|error| ApiError::unprocessable(error.to_string()))?;
    change(handle, model.component(), move |directory| {
        if import.promote { directory.activate(&model) } else { directory.propose(&model) }
    })
    .await
}

/// Activates a component's candidate, and keeps the active model for a rollback.
#[utoipa::path(post, path = paths::MODEL_PROMOTE_PATTERN, tag = "models",
    params(("component" = String, Path, description = "`compression`, `predictor` or `allocator`")),
    responses((status = 200, body = ModelList), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 507, body = Problem)))]
pub(crate) async fn promote(
    State(handle): State<Arc<ModelsHandle>>,
    Path(component): Path<String>,
) -> Result<Response, ApiError> {
    let component = parse_component(&component)?;
    change(handle, component, move |directory| directory.promote(component)).await
}

/// Activates a component's previous model, or else the built-in one. The active model becomes the candidate.
#[utoipa::path(post, path = paths::MODEL_ROLLBACK_PATTERN, tag = "models",
    params(("component" = String, Path, description = "`compression`, `predictor` or `allocator`")),
    responses((status = 200, body = ModelList), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 507, body = Problem)))]
pub(crate) async fn roll_back(
    State(handle): State<Arc<ModelsHandle>>,
    Path(component): Path<String>,
) -> Result<Response, ApiError> {
    let component = parse_component(&component)?;
    change(handle, component, move |directory| directory.roll_back(component)).await
}

async fn change(
    handle: Arc<ModelsHandle>,
    component: Component,
    operation: impl FnOnce(&ModelDirectory) -> Result<(), ChangeError> + Send + 'static,
) -> Result<Response, ApiError> {
    let owner = Arc::clone(&handle);
    let (result, described) =
        run_blocking(move || (operation(&owner.models.directory), owner.models.describe(component))).await?;
    handle.node.condition.note_change();
    result.map_err(|error| match error {
        ChangeError::Write { .. } => cannot_store(&error),
        ChangeError::NoCandidate(_) | ChangeError::InvalidCandidate(_) | ChangeError::AlreadyShipped(_) => {
            conflict(error.to_string())
        }
    })?;
    let roles = described
        .models
        .iter()
        .map(|model| format!("{} {}", model.role, model.id.as_deref().unwrap_or("invalid")));
    let detail = format!("{component}: {}", roles.collect::<Vec<_>>().join(", "));
    let list = ModelList { schema: ModelList::SCHEMA, components: vec![described] };
    Ok(changed(json(StatusCode::OK, &list), detail))
}

/// Starts training a model on the node's own records. `Location` names the job.
#[utoipa::path(post, path = paths::RETRAIN, tag = "models", request_body = RetrainRequest,
    responses((status = 202, body = TrainingJob), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem),
        (status = 507, body = Problem)))]
pub(crate) async fn retrain(
    State(handle): State<Arc<ModelsHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: RetrainRequest = read_json(&headers, body, "a training request").await?;
    let component: Component = request
        .component
        .parse()
        .map_err(|error: UnknownComponent| ApiError::unprocessable(error.to_string()))?;
    let budget = request.budget_seconds.map_or(BUDGET_DEFAULT, Duration::from_secs);
    if budget.is_zero() || budget > BUDGET_MAX {
        return Err(ApiError::unprocessable(format!(
            "budget_seconds must be from 1 to {}",
            BUDGET_MAX.as_secs()
        )));
    }
    let seed = request.seed.unwrap_or(1);
    let job = run_blocking(move || {
        let program = training::trainer().map_err(conflict)?;
        training::start(&handle, training::Request { program, component, seed, budget }).map_err(|error| {
            match error {
                StartError::Busy(_) => conflict(error.to_string()),
                StartError::Store(_) => cannot_store(&error),
            }
        })
    })
    .await??;
    let mut response = json(StatusCode::ACCEPTED, &job);
    if let Ok(location) = HeaderValue::try_from(paths::JOB_PATTERN.replace("{id}", &job.id.to_string())) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(changed(response, format!("{component}: job {}", job.id)))
}

/// Returns one of the last 100 training jobs.
#[utoipa::path(get, path = paths::JOB_PATTERN, tag = "models",
    params(("id" = String, Path, description = "The job's number")),
    responses((status = 200, body = TrainingJob), (status = 404, body = Problem)))]
pub(crate) async fn job(
    State(handle): State<Arc<ModelsHandle>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let job = run_blocking(move || id.parse().ok().and_then(|id| handle.models.training.find(id))).await?;
    let job = job.ok_or_else(|| {
        let detail = "no training job has this number (`dwcp ml status` shows the latest)";
        ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_ENDPOINT, "Unknown job", detail)
    })?;
    Ok(json(StatusCode::OK, &job))
}

fn parse_component(text: &str) -> Result<Component, ApiError> {
    text.parse().map_err(|error: UnknownComponent| {
        ApiError::new(
            StatusCode::NOT_FOUND,
            Problem::UNKNOWN_ENDPOINT,
            "Unknown component",
            error.to_string(),
        )
    })
}

fn conflict(detail: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Conflict", detail)
}

fn cannot_store(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(StatusCode::INSUFFICIENT_STORAGE, Problem::REFUSED, "Not stored", error.to_string())
}
