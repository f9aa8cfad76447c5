//! Routes to list, create, resume and remove stored watches.
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::watcher::{Event, Watcher};
use dwcp_api::{Problem, SafeguardedRequest, SyncFlag, Watch, WatchList, WatchState, paths};
use dwcp_outcome::CauseKind;
use tokio::sync::MappedMutexGuard;

use crate::http::{ApiError, changed, json, not_stored, read_json_up_to};
use crate::store::StoredWatch;
use crate::transfers::routes::jobs::{REQUEST_BYTES_MAX, check_send};
use crate::watches::{ActiveWatch, WATCHES_MAX, WatchTable, WatchesHandle, remove_key};

/// Lists the stored watches.
#[utoipa::path(get, path = paths::WATCHES, tag = "transfers",
    responses((status = 200, body = WatchList), (status = 503, body = Problem)))]
pub(crate) async fn list(State(handle): State<Arc<WatchesHandle>>) -> Result<Response, ApiError> {
    let watches = table(&handle).await?.values().map(|watch| describe(&handle, watch)).collect();
    Ok(json(StatusCode::OK, &WatchList { schema: WatchList::SCHEMA, watches }))
}

/// Stores a watch, which runs this send and then sends each change of its sources. Returns 200 if a watch with the same
/// request exists.
#[utoipa::path(post, path = paths::WATCHES, tag = "transfers", request_body = SafeguardedRequest,
    responses((status = 200, body = Watch), (status = 201, body = Watch), (status = 400, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn create(
    State(handle): State<Arc<WatchesHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let mut request: SafeguardedRequest =
        read_json_up_to(REQUEST_BYTES_MAX, &headers, body, "a transfer request").await?;
    request.check_watch().map_err(ApiError::unprocessable)?;
    // No client reads the reports.
    request.sync.flags.retain(|flag| !matches!(flag, SyncFlag::Report | SyncFlag::Itemize));
    let job = check_send(&handle.transfers, &request)?;
    if job.options.sync.lists_sources() {
        return Err(ApiError::unprocessable(format!(
            "a watch takes at most {} sources, of 16 KiB together; name their directory",
            dwcp_api::SOURCES_MAX
        )));
    }
    request.peer = job.peer;
    let pins = pin(&handle, &request).await?;
    let mut table = table(&handle).await?;
    if let Some(existing) =
        table.values().find(|watch| watch.request == request && watch.first_order.is_none())
    {
        let checked = existing.check_peer(&handle.node.lock().jobs);
        checked.map_err(|change| ApiError::unprocessable(format!("this watch exists, but {change}")))?;
        return Ok(json(StatusCode::OK, &describe(&handle, existing)));
    }
    if table.len() >= WATCHES_MAX {
        return Err(ApiError::refused(format!("the limit of {WATCHES_MAX} watches is reached; remove some")));
    }
    let id = table.keys().next_back().map_or(1, |last| last + 1);
    // IDs are reused, and a crash or a restored backup may have left the file of another watch.
    remove_key(&handle, id)
        .map_err(|error| ApiError::refused(format!("cannot remove an old watch's key: {error}")))?;
    let peer_identity = handle.node.lock().jobs.peers.get(&request.peer);
    let stored = StoredWatch { id, request, first_order: None, pins, peer_identity, is_paused: false };
    handle.node.store.write_watch(stored.clone()).await.map_err(not_stored)?;
    let watch = ActiveWatch::new(stored);
    table.insert(id, Arc::clone(&watch));
    drop(table);
    handle.watches.added.notify_one();
    // The response should show it if the sources have too many directories to watch.
    for _ in 0..START_POLLS {
        if watch.status().state != WatchState::Starting {
            break;
        }
        tokio::time::sleep(START_POLL_INTERVAL).await;
    }
    let detail = summary(&watch);
    tracing::info!(component = "watches", detail, "watch added");
    Ok(changed(json(StatusCode::CREATED, &describe(&handle, &watch)), detail))
}

/// Starts a watch that a restore has paused. It keeps the identity of its sources, if the backup had that.
#[utoipa::path(post, path = paths::WATCH_RESUME_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Watch ID")),
    responses((status = 200, body = WatchList), (status = 404, body = Problem), (status = 503, body = Problem),
        (status = 507, body = Problem)))]
pub(crate) async fn resume_watch(
    State(handle): State<Arc<WatchesHandle>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let table = table(&handle).await?;
    let watch = find(&table, &id)?;
    let resumed = StoredWatch { is_paused: false, ..watch.stored() };
    handle.node.store.write_watch(resumed).await.map_err(not_stored)?;
    watch.is_paused.send_replace(false);
    // If the receiver has lost its pin, the watch waits because its transfer is paused.
    if let Some(transfer) = watch.status().transfer {
        handle.node.change(|state, _| drop(state.jobs.resume(transfer.0)));
    }
    drop(table);
    Ok(changed(list(State(handle)).await?, summary(&watch)))
}

/// Removes a watch and cancels its unfinished transfer. The destination stays as it is.
#[utoipa::path(delete, path = paths::WATCH_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Watch ID")),
    responses((status = 200, body = WatchList), (status = 404, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn remove(
    State(handle): State<Arc<WatchesHandle>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let mut table = table(&handle).await?;
    let watch = find(&table, &id)?;
    if let Some(order) = describe(&handle, &watch).order {
        let text =
            format!("this watch belongs to a standing order; end both with `dwcp orders cancel {order}`");
        return Err(ApiError::unprocessable(text));
    }
    handle.node.store.delete_watch(watch.id).await.map_err(not_stored)?;
    table.remove(&watch.id);
    if let Err(error) = remove_key(&handle, watch.id) {
        tracing::warn!(component = "watches", watch = watch.id, %error, "the key of a removed watch remains");
    }
    drop(table);
    watch.removed.notify_one();
    let detail = summary(&watch);
    tracing::info!(component = "watches", detail, "watch removed");
    Ok(changed(list(State(handle)).await?, detail))
}

fn find(table: &WatchTable, id: &str) -> Result<Arc<ActiveWatch>, ApiError> {
    id.parse().ok().and_then(|id| table.get(&id)).cloned().ok_or_else(|| {
        let detail = "no watch has this ID: `dwcp watches` lists them";
        ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_WATCH, "Unknown watch", detail)
    })
}

async fn table(handle: &WatchesHandle) -> Result<MappedMutexGuard<'_, WatchTable>, ApiError> {
    handle.watches.table(&handle.node.store).await.map_err(|error| ApiError::refused(error.to_string()))
}

/// Asks the dataplane for the identity of the sources.
async fn pin(handle: &WatchesHandle, request: &SafeguardedRequest) -> Result<Vec<u8>, ApiError> {
    crate::http::mark_waiting();
    let unanswered =
        |why: &str| ApiError::refused(format!("the dataplane must identify the sources, but {why}"));
    let roots = handle.node.files.roots.as_ref().ok_or_else(|| unanswered("it is not running"))?;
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
fn describe(handle: &WatchesHandle, watch: &ActiveWatch) -> Watch {
    let mut status = watch.status();
    status.order = watch.first_order.and_then(|first| handle.fleet.core.summary().own_version(first));
    let job = status.transfer.and_then(|id| handle.node.lock().jobs.show(id.0));
    let Some((record, live)) = job else { return status };
    let Some(mut error) = record.document(live, handle.node.now().unix_ms).error else { return status };
    // The transfer's own advice does not fit, because the watch replaces a cancelled transfer with another.
    if record.is_paused && record.causes.iter().any(|cause| cause.kind == CauseKind::PinsLost) {
        let id = watch.id;
        status.state = WatchState::Suspended;
        error = format!(
            "a node has lost the record of which directory the watch began with; check that the destination has no newer \
             data, then run `dwcp watches resume {id}`, or else `dwcp watches remove {id}`"
        );
    }
    Watch { last_error: Some(error), last_error_at: None, ..status }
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
