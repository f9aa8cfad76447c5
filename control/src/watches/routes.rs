//! Routes to list, create, resume and remove stored watches.
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::watcher::{Event, Watcher};
use dwcp_api::{Problem, RuleFile, SafeguardedRequest, SyncFlag, Watch, WatchList, WatchState, paths};
use dwcp_outcome::CauseKind;
use tokio::sync::MappedMutexGuard;

use crate::http::{ApiError, Caller, changed, json, not_stored, unchanged};
use crate::store::StoredWatch;
use crate::transfers::routes::jobs::{check_send, read_request};
use crate::watches::key_file::{read_rule_files, write_rule_files};
use crate::watches::{ActiveWatch, WATCHES_MAX, WatchTable, WatchesHandle, remove_key};

/// Lists the stored watches.
#[utoipa::path(get, path = paths::WATCHES, tag = "transfers",
    responses((status = 200, body = WatchList), (status = 503, body = Problem)))]
pub(crate) async fn list(State(handle): State<Arc<WatchesHandle>>) -> Result<Response, ApiError> {
    let watches = table(&handle).await?.values().map(|watch| describe(&handle, watch)).collect();
    Ok(json(StatusCode::OK, &WatchList { schema: WatchList::SCHEMA, watches }))
}

/// Stores a watch, which runs this send and then sends each change of its sources. Returns 200 if a watch with the same
/// sources and destination exists. That watch then gets the options of this request.
#[utoipa::path(post, path = paths::WATCHES, tag = "transfers", request_body = SafeguardedRequest,
    responses((status = 200, body = Watch), (status = 201, body = Watch), (status = 400, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn create(
    State(handle): State<Arc<WatchesHandle>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let mut request = read_request(&headers, body).await?;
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
    let mut rule_files = std::mem::take(&mut request.rule_files);
    let pins = pin(&handle, &request).await?;
    let warning = drop_unreadable(&handle, &request, &mut rule_files).await;
    let mut table = table(&handle).await?;
    let count_before = table.len();
    let earlier = earlier_watch(&handle, &mut table, &request).await?;
    // The receiver has pinned the destination under its first spelling.
    earlier.iter().for_each(|earlier| request.destination.clone_from(&earlier.request.destination));
    let state = handle.node.files.roots.as_ref().map(|roots| roots.state.clone()).unwrap_or_default();
    let is_restricted = caller.is_restricted();
    let stored = match &earlier {
        Some(earlier)
            if earlier.request == request
                && earlier.is_restricted == is_restricted
                && read_rule_files(&state, earlier.id).is_ok_and(|known| known == rule_files) =>
        {
            warning.iter().for_each(|warning| earlier.note_error(warning));
            let response = json(StatusCode::OK, &describe(&handle, earlier));
            let has_removed_duplicates = table.len() < count_before;
            return Ok(if has_removed_duplicates { response } else { unchanged(response) });
        }
        // The pins stay, so that other options cannot make the watch adopt a bare mount point.
        Some(earlier) => StoredWatch { request, is_restricted, ..earlier.stored() },
        None => {
            let peer_identity = handle.node.lock().jobs.peers.get(&request.peer);
            StoredWatch {
                id: free_id(&handle, &table)?,
                request,
                first_order: None,
                pins,
                peer_identity,
                is_paused: false,
                is_restricted,
            }
        }
    };
    // After a crash between the two writes, the watch has its new rules, and is at worst suspended.
    handle.node.store.write_watch(stored.clone()).await.map_err(not_stored)?;
    let recorded = write_rule_files(&state, stored.id, &rule_files);
    let watch = ActiveWatch::new(stored);
    warning.iter().for_each(|warning| watch.note_error(warning));
    table.insert(watch.id, Arc::clone(&watch));
    drop(table);
    earlier.iter().for_each(|earlier| earlier.removed.notify_one());
    handle.watches.added.notify_one();
    recorded.map_err(|error| {
        ApiError::refused(format!(
            "watch {} is stored, but the list of its rule files is not: {error}; run the command again",
            watch.id
        ))
    })?;
    // The response should show it if the sources have too many directories to watch.
    await_state(&watch, |state| state != WatchState::Starting).await;
    let detail = summary(&watch);
    let (status, event) = if earlier.is_some() {
        (StatusCode::OK, "watch changed")
    } else {
        (StatusCode::CREATED, "watch added")
    };
    tracing::info!(component = "watches", detail, "{event}");
    Ok(changed(json(status, &describe(&handle, &watch)), detail))
}

/// The watch that a request repeats, perhaps with other options. A watch with the old rules must not keep running beside the
/// new one, so any further ones are removed.
async fn earlier_watch(
    handle: &WatchesHandle,
    table: &mut WatchTable,
    request: &SafeguardedRequest,
) -> Result<Option<Arc<ActiveWatch>>, ApiError> {
    let is_rival = |watch: &&Arc<ActiveWatch>| {
        let other = &watch.request;
        watch.first_order.is_none() && request.overlaps(&other.peer, &other.sources, &other.destination)
    };
    let rivals = Vec::from_iter(table.values().filter(is_rival).cloned());
    if let Some(other) = rivals.iter().find(|watch| watch.request.sources != request.sources) {
        return Err(ApiError::unprocessable(format!(
            "{} has one of these sources, and would keep its old rules; run `dwcp watches remove {}` first",
            summary(other),
            other.id
        )));
    }
    let Some((first, others)) = rivals.split_first() else { return Ok(None) };
    let checked = first.check_peer(&handle.node.lock().jobs);
    checked.map_err(|change| ApiError::unprocessable(format!("this watch exists, but {change}")))?;
    for other in others {
        discard(handle, table, other).await?;
    }
    Ok(Some(Arc::clone(first)))
}

fn free_id(handle: &WatchesHandle, table: &WatchTable) -> Result<u64, ApiError> {
    if table.len() >= WATCHES_MAX {
        return Err(ApiError::refused(format!("the limit of {WATCHES_MAX} watches is reached; remove some")));
    }
    let id = table.keys().next_back().map_or(1, |last| last + 1);
    // IDs are reused, and a crash or a restored backup may have left the file of another watch.
    remove_key(handle, id)
        .map_err(|error| ApiError::refused(format!("cannot remove an old watch's key: {error}")))?;
    Ok(id)
}

/// Drops the rule files that the dataplane does not see as the client did, and returns a message about the last one.
async fn drop_unreadable(
    handle: &WatchesHandle,
    request: &SafeguardedRequest,
    files: &mut Vec<RuleFile>,
) -> Option<String> {
    let mut warning = None;
    for file in std::mem::take(files) {
        let mut probe = request.clone();
        probe.rule_files = vec![file.clone()];
        if pin(handle, &probe).await.is_ok() {
            files.push(file);
        } else {
            warning = Some(format!(
                "the service cannot read the rule file {}, so it will not notice an edit; run the command again after each one",
                file.path
            ));
        }
    }
    warning
}

async fn await_state(watch: &ActiveWatch, is_awaited: impl Fn(WatchState) -> bool) {
    for _ in 0..START_POLLS {
        if is_awaited(watch.status().state) {
            return;
        }
        tokio::time::sleep(START_POLL_INTERVAL).await;
    }
}

/// Starts a watch that a restore has paused. It keeps the identity of its sources, if the backup had that. Returns 422 if the
/// watch stays suspended for another reason.
#[utoipa::path(post, path = paths::WATCH_RESUME_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Watch ID")),
    responses((status = 200, body = WatchList), (status = 404, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem), (status = 507, body = Problem)))]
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
    crate::http::mark_waiting();
    // A watch without its destination also starts transfers, so only one that has ended proves anything.
    await_state(&watch, |state| matches!(state, WatchState::Watching | WatchState::Retrying)).await;
    let status = describe(&handle, &watch);
    if status.state == WatchState::Suspended {
        let reason = status.last_error.unwrap_or_default();
        return Err(ApiError::unprocessable(format!("watch {} stays suspended: {reason}", watch.id)));
    }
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
    discard(&handle, &mut table, &watch).await?;
    drop(table);
    Ok(changed(list(State(handle)).await?, summary(&watch)))
}

async fn discard(
    handle: &WatchesHandle,
    table: &mut WatchTable,
    watch: &ActiveWatch,
) -> Result<(), ApiError> {
    handle.node.store.delete_watch(watch.id).await.map_err(not_stored)?;
    table.remove(&watch.id);
    if let Err(error) = remove_key(handle, watch.id) {
        tracing::warn!(component = "watches", watch = watch.id, %error, "the key of a removed watch remains");
    }
    watch.removed.notify_one();
    tracing::info!(component = "watches", detail = summary(watch), "watch removed");
    Ok(())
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
