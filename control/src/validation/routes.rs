//! The routes behind `dwcp validate`: facts that only control knows, and validation on behalf of a remote caller.
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{
    ExpectedSettings, Installation, NodeValidation, PathText, Problem, StoreIntegrity, ValidationRequest,
    paths,
};
use dwcp_member::calls::{decode_result, encode_request};

use crate::http::{ApiError, json, read_json, run_blocking};
use crate::settings;
use crate::store::{TempFile, inspect};
use crate::validation::{CALL_TIMEOUT, SERVICE, ValidationHandle};

/// Describes control's process and listeners, and compares the configuration on disk with the active one.
#[utoipa::path(get, path = paths::VALIDATION_INSTALLATION, tag = "node",
    responses((status = 200, body = Installation), (status = 503, body = Problem)))]
pub(crate) async fn installation(State(handle): State<Arc<ValidationHandle>>) -> Result<Response, ApiError> {
    Ok(json(StatusCode::OK, &run_blocking(move || describe(&handle)).await?))
}

fn describe(handle: &ValidationHandle) -> Installation {
    let (active, on_disk) = {
        let _no_change = handle.node.config.begin_change();
        (handle.node.settings(), settings::load(handle.node.config.sources()))
    };
    let text = |path: &Path| PathText::new(std::path::absolute(path).ok()?.as_os_str().as_bytes()).ok();
    let files = on_disk.as_ref().map_or(active.source.as_slice(), |settings| &settings.files);
    let addresses = handle.listeners.addresses();
    Installation {
        schema: Installation::SCHEMA,
        pid: std::process::id(),
        runtime_directory: handle.node.files.roots.as_ref().and_then(|roots| text(&roots.runtime)),
        logs_directory: dwcp_log::directory().as_deref().and_then(text),
        http_address: addresses.http.map(|address| address.to_string()),
        https_address: addresses.https.map(|address| address.to_string()),
        scraped_at: handle.listeners.scraped_at(),
        config_files: files.iter().filter_map(|file| text(file)).collect(),
        config_errors: on_disk
            .as_ref()
            .err()
            .iter()
            .flat_map(|all| &all.0)
            .map(ToString::to_string)
            .collect(),
        config_warnings: on_disk.as_ref().map(|settings| settings.warnings.clone()).unwrap_or_default(),
        disk_hash: on_disk.as_ref().ok().map(|settings| settings.hash.clone()),
        active_hash: active.hash.clone(),
    }
}

/// Copies the state database to a temporary file and checks the integrity of the copy. This does not count as a backup.
#[utoipa::path(post, path = paths::VALIDATION_STORE, tag = "state",
    responses((status = 200, body = StoreIntegrity), (status = 503, body = Problem)))]
pub(crate) async fn store(State(handle): State<Arc<ValidationHandle>>) -> Result<Response, ApiError> {
    let temp = TempFile::next_to(&handle.node.files.store);
    let summary = match handle.node.store.copy(temp.path().to_owned()).await {
        Ok(()) => run_blocking(move || inspect(temp.path())).await?,
        Err(error) => Err(error),
    };
    let transfers = summary.as_ref().map_or(0, |summary| summary.transfers);
    let error = summary.err().map(|error| error.to_string());
    Ok(json(StatusCode::OK, &StoreIntegrity { schema: StoreIntegrity::SCHEMA, transfers, error }))
}

/// Runs the checks of `dwcp validate` on this node, or on a member of its cluster. A node runs one validation at a time.
#[utoipa::path(post, path = paths::VALIDATION, tag = "node", request_body = ValidationRequest,
    responses((status = 200, body = NodeValidation), (status = 400, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn validate(
    State(handle): State<Arc<ValidationHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let ValidationRequest { member, expected } = read_json(&headers, body, "a validation request").await?;
    if expected.rollout_percentage > Some(100) {
        return Err(ApiError::invalid("expected.rollout_percentage must be from 0 to 100"));
    }
    let results = match member {
        Some(name) => call_member(&handle, &name, expected).await?,
        None => {
            let results = handle.validator.run(&handle.listeners.socket(), expected).await;
            results.map_err(|error| ApiError::refused(error.to_string()))?
        }
    };
    Ok(json(StatusCode::OK, &results))
}

async fn call_member(
    handle: &ValidationHandle,
    name: &str,
    expected: ExpectedSettings,
) -> Result<NodeValidation, ApiError> {
    let local = handle.cluster.member().map_err(|error| ApiError::unprocessable(error.to_string()))?;
    let replica = local.roster().by_name(name).map(|member| member.replica).ok_or_else(|| {
        ApiError::unprocessable("the cluster has no member of that name; `dwcp cluster list` shows them")
    })?;
    let request = encode_request(&expected);
    let reply = local.call(replica, SERVICE, request, CALL_TIMEOUT).await;
    let reply = reply.map_err(|error| ApiError::refused(error.to_string()))?;
    match decode_result(&reply) {
        // A member cannot answer in another's name.
        Some(Ok(results)) => Ok(NodeValidation { node: name.to_owned(), ..results }),
        Some(Err(cause)) => {
            let message: String = cause.to_string().chars().take(REASON_CHARS_MAX).collect();
            Err(ApiError::refused(message))
        }
        None => Err(ApiError::refused("the member's reply is malformed; run `dwcp validate` on it")),
    }
}

const REASON_CHARS_MAX: usize = 300;
