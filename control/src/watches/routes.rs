//! Routes to list, create and remove stored watches.
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::watcher::{Event, Watcher};
use dwcp_api::{Problem, SafeguardedRequest, SyncFlag, Watch, WatchList, WatchState, paths};
use tokio::sync::MappedMutexGuard;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;
use crate::auth::routes::api_keys::not_stored;
use crate::fleet::orders::current_version;
use crate::http::audit::changed;
use crate::http::body::read_json_up_to;
use crate::http::problem::ApiError;
use crate::http::status::json;
use crate::store::StoredWatch;
use crate::transfers::routes::jobs::{REQUEST_BYTES_MAX, check_send};
use crate::watches::{ActiveWatch, KeyFile, WATCHES_MAX, WatchTable};

pub(crate) fn router() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(list, create)).routes(routes!(remove))
}

/// Lists the stored watches.
#[utoipa::path(get, path = paths::WATCHES, tag = "transfers",
    responses((status = 200, body = WatchList), (status = 503, body = Problem)))]
async fn list(State(app): State<Arc<App>>) -> Result<Response, ApiError> {
    let watches = table(&app).await?.values().map(|watch| describe(&app, watch)).collect();
    Ok(json(StatusCode::OK, &WatchList { schema: WatchList::SCHEMA, watches }))
}

/// Stores a watch, which runs this send and then sends each change of its sources. Returns 200 if a watch with the same
/// request exists.
#[utoipa::path(post, path = paths::WATCHES, tag = "transfers", request_body = SafeguardedRequest,
    responses((status = 200, body = Watch), (status = 201, body = Watch), (status = 400, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem), (status = 507, body = Problem)))]
async fn create(State(app): State<Arc<App>>, headers: HeaderMap, body: Body) -> Result<Response, ApiError> {
    let mut request: SafeguardedRequest =
        read_json_up_to(REQUEST_BYTES_MAX, &headers, body, "a transfer request").await?;
    request.check_watch().map_err(ApiError::unprocessable)?;
    // No client reads the reports.
    request.sync.flags.retain(|flag| !matches!(flag, SyncFlag::Report | SyncFlag::Itemize));
    request.peer = check_send(&app, &request)?;
    let pins = pin(&app, &request).await?;
    let mut table = table(&app).await?;
    if let Some(existing) =
        table.values().find(|watch| watch.request == request && watch.first_order.is_none())
    {
        return Ok(json(StatusCode::OK, &describe(&app, existing)));
    }
    if table.len() >= WATCHES_MAX {
        return Err(ApiError::refused(format!("the limit of {WATCHES_MAX} watches is reached; remove some")));
    }
    let id = table.keys().next_back().map_or(1, |last| last + 1);
    // IDs are reused, and a crash or a restored backup may have left the file of another watch.
    remove_key(&app, id)
        .map_err(|error| ApiError::refused(format!("cannot remove an old watch's key: {error}")))?;
    let stored = StoredWatch { id, request, first_order: None, pins };
    app.store.write_watch(stored.clone()).await.map_err(not_stored)?;
    let watch = ActiveWatch::new(stored);
    table.insert(id, Arc::clone(&watch));
    drop(table);
    app.watches.added.notify_one();
    // The response should show it if the sources have too many directories to watch.
    for _ in 0..START_POLLS {
        if watch.status().state != WatchState::Starting {
            break;
        }
        tokio::time::sleep(START_POLL_INTERVAL).await;
    }
    let detail = summary(&watch);
    tracing::info!(component = "watches", detail, "watch added");
    Ok(changed(json(StatusCode::CREATED, &describe(&app, &watch)), detail))
}

/// Removes a watch and cancels its unfinished transfer. The destination stays as it is.
#[utoipa::path(delete, path = paths::WATCH_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Watch ID")),
    responses((status = 200, body = WatchList), (status = 404, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem), (status = 507, body = Problem)))]
async fn remove(State(app): State<Arc<App>>, Path(id): Path<String>) -> Result<Response, ApiError> {
    let mut table = table(&app).await?;
    let Some(watch) = id.parse().ok().and_then(|id| table.get(&id)).cloned() else {
        let detail = "no watch has this ID: `dwcp watches` lists them";
        return Err(ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_WATCH, "Unknown watch", detail));
    };
    if let Some(order) = describe(&app, &watch).order {
        let text =
            format!("this watch belongs to a standing order; end both with `dwcp orders cancel {order}`");
        return Err(ApiError::unprocessable(text));
    }
    app.store.delete_watch(watch.id).await.map_err(not_stored)?;
    table.remove(&watch.id);
    if let Err(error) = remove_key(&app, watch.id) {
        tracing::warn!(component = "watches", watch = watch.id, %error, "the key of a removed watch remains");
    }
    drop(table);
    watch.removed.notify_one();
    let detail = summary(&watch);
    tracing::info!(component = "watches", detail, "watch removed");
    Ok(changed(list(State(app)).await?, detail))
}

fn remove_key(app: &App, id: u64) -> std::io::Result<()> {
    app.files.roots.as_ref().map_or(Ok(()), |roots| KeyFile::remove(&roots.state, id))
}

async fn table(app: &App) -> Result<MappedMutexGuard<'_, WatchTable>, ApiError> {
    app.watches.table(&app.store).await.map_err(|error| ApiError::refused(error.to_string()))
}

/// Asks the dataplane for the identity of the sources.
async fn pin(app: &App, request: &SafeguardedRequest) -> Result<Vec<u8>, ApiError> {
    let unanswered =
        |why: &str| ApiError::refused(format!("the dataplane must identify the sources, but {why}"));
    let roots = app.files.roots.as_ref().ok_or_else(|| unanswered("it is not running"))?;
    let first = async { Watcher::in_dataplane(&roots.runtime, 0, request, &[]).await?.next().await };
    match tokio::time::timeout(PIN_TIMEOUT, first).await {
        Ok(Ok(Event::Pinned(pins))) => Ok(pins),
        Ok(Ok(Event::Suspended(reason))) => Err(ApiError::unprocessable(reason)),
        Ok(Ok(Event::Batch(_) | Event::Waiting { .. } | Event::Warning(_))) => {
            Err(unanswered("its answer is invalid"))
        }
        Ok(Err(error)) => Err(unanswered(&format!("it cannot be reached: {error}"))),
        Err(_) => Err(unanswered("it does not answer; their file system may be stalled")),
    }
}

/// The status of a watch. If its transfer waits, for example for the peer, the reason replaces the last error.
fn describe(app: &App, watch: &ActiveWatch) -> Watch {
    let mut status = watch.status();
    status.order = watch.first_order.and_then(|first| current_version(app, first)).map(|ledger| ledger.id);
    let job = status.transfer.and_then(|id| app.lock().jobs.show(id.0));
    if let Some(error) = job.and_then(|(record, live)| record.document(live, app.now().unix_ms).error) {
        (status.last_error, status.last_error_at) = (Some(error), None);
    }
    status
}

/// Describes a watch for the logs.
fn summary(watch: &ActiveWatch) -> String {
    let SafeguardedRequest { sources, peer, destination, .. } = &watch.request;
    let first = sources.first().map(ToString::to_string).unwrap_or_default();
    let more = if sources.len() > 1 { format!(" and {} more", sources.len() - 1) } else { String::new() };
    format!("watch {}: {first}{more} to {peer}:{destination}", watch.id)
}

const PIN_TIMEOUT: Duration = Duration::from_secs(3);
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
const START_POLLS: u32 = 150;
