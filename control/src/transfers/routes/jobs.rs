//! Routes to create, list, show, change, cancel, pause and resume transfers. A request is fully validated before it
//! becomes a job, and is durable before the response is sent.
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use dwcp_abi::wire::{JOB_SOURCES_MAX, LIST_RECORDS_MAX, LISTS_BYTES_MAX};
use dwcp_api::{
    Problem, SafeguardedRequest, Transfer, TransferChange, TransferId, TransferList, TransferQuery, paths,
};
use dwcp_job_adapter::check::{Invalid, check_limit, check_paths, check_request, check_size};
use dwcp_resilience::Refusal;

use crate::http::{ApiError, Caller, ListLimit, changed, idempotency_key, json, read_json, read_json_up_to};
use crate::jobs::{CommandResult, JobRequest, LiveStats, PinnedAt};
use crate::node::Node;
use crate::node::state::NodeState;
use crate::store::PageQuery;
use crate::transfers::TransfersHandle;

/// Submits a transfer. It is durable when the response is sent.
#[utoipa::path(post, path = paths::TRANSFERS, tag = "transfers", request_body = SafeguardedRequest,
    params(("idempotency-key" = Option<String>, Header, description = "1 to 64 letters, digits, `-`, `_`, `.`: a repeated request with the same key returns the original transfer \
     and creates no new one")),
    responses((status = 201, body = Transfer), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn create(
    State(handle): State<Arc<TransfersHandle>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let key = idempotency_key(&headers)?;
    let request = read_request(&headers, body).await?;
    let (mut job, lists) = check_request(&request)?;
    job.options.is_restricted = caller.is_restricted();
    let watch_pins = request.watch_key_and_pins();
    let has_watch_pins = watch_pins.is_some();
    let parsed = super::deadlines::parse(&request, handle.node.now().unix_ms);
    let deadline = parsed.as_ref().ok().copied().flatten();
    let request = Arc::new(JobRequest { deadline, peer: resolve_peer(&handle, &job.peer)?, ..job });
    check_size(&request)?;
    if let Some(key) = &key
        && let Some(response) = replay(&handle, key, &request).await?
    {
        return Ok(response);
    }
    // A repeated request gets its transfer even if the deadline has passed since.
    parsed?;
    super::attachments::store(&handle.node, &request.options.sync, lists).await?;
    if let Some((watch_key, pins)) = watch_pins {
        handle.node.store_watch_pins(watch_key, pins).await.map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidData => {
                ApiError::unprocessable(format!("watch_pins is damaged: {error}"))
            }
            _ => ApiError::refused(format!("cannot store the identity of the watch's sources: {error}")),
        })?;
    }
    let is_enabled = handle.node.settings().config.enabled;
    let admitted = handle.node.change(|state, now| {
        if !state.jobs.is_recovered() {
            return Err(not_stored(state));
        }
        if key.as_ref().is_some_and(|key| state.jobs.find_key(key).is_some()) {
            return Err(conflict("another request with this Idempotency-Key is in progress; retry"));
        }
        state.jobs.admit(is_enabled).map_err(refused)?;
        let pinned_at = if has_watch_pins { PinnedAt::Owner } else { PinnedAt::Neither };
        Ok(state.jobs.create(Arc::clone(&request), key, pinned_at, now))
    });
    let (id, durable) = admitted?;
    if durable.await != Ok(true) {
        return Err(not_stored(&handle.node.lock()));
    }
    if !has_watch_pins {
        handle.node.pin_roots(id, &request).await;
    }
    if let Some(deadline) = deadline {
        super::deadlines::await_outlook(&handle, id, deadline).await;
    }
    created(&handle, id).await
}

/// Parses the request for a transfer, a quote or a watch.
pub(crate) async fn read_request(headers: &HeaderMap, body: Body) -> Result<SafeguardedRequest, ApiError> {
    read_json_up_to(REQUEST_BYTES_MAX, REQUEST_LISTS, headers, body, "a transfer request").await
}

/// Validates a transfer of files without creating it. The result has the peer's name in the dataplane.
pub(crate) fn check_send(
    handle: &TransfersHandle,
    request: &SafeguardedRequest,
) -> Result<JobRequest, ApiError> {
    let (mut job, _) = check_request(request)?;
    check_paths(&job)?;
    job.peer = resolve_peer(handle, &job.peer)?;
    check_size(&job)?;
    Ok(job)
}

fn not_stored(state: &NodeState) -> ApiError {
    let detail = format!("nothing was started: {}", store_error_text(state));
    ApiError::new(StatusCode::INSUFFICIENT_STORAGE, Problem::REFUSED, "Not stored", detail)
}

/// The store's error message, which includes the fix. The store may have recovered since.
fn store_error_text(state: &NodeState) -> &str {
    state.faults.store_error().unwrap_or("the job store rejected the write; see /health?verbose=true")
}

async fn created(handle: &TransfersHandle, id: u64) -> Result<Response, ApiError> {
    let transfer = find(&handle.node, id).await?;
    let mut response = json(StatusCode::CREATED, &transfer);
    if let Ok(location) = HeaderValue::from_str(&paths::transfer(TransferId(id))) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(changed(response, summary(&transfer)))
}

/// Describes a transfer for the audit log.
fn summary(transfer: &Transfer) -> String {
    let Transfer { id, peer, sources, destination, .. } = transfer;
    format!("transfer {id}: {}", crate::jobs::summary(transfer.direction, peer, sources, destination))
}

/// Replays the response to an earlier request with the same key.
async fn replay(
    handle: &TransfersHandle,
    key: &str,
    request: &JobRequest,
) -> Result<Option<Response>, ApiError> {
    let active_job = handle.node.lock().jobs.find_key(key);
    let found = match active_job {
        Some(found) => Some(found),
        None => handle.node.store.by_key(key.to_owned()).await.map_err(unreadable)?,
    };
    let Some(record) = found else { return Ok(None) };
    // An operator may have changed the priority or the limit since the first request, so neither is compared.
    let mut first = JobRequest::clone(&record.request);
    first.options.priority = request.options.priority;
    first.options.bandwidth_limit.clone_from(&request.options.bandwidth_limit);
    // The store has the caller's restriction only while the job is unfinished.
    first.options.is_restricted = request.options.is_restricted;
    // A relative deadline resolves to a different time in each request, so it is not compared either.
    first.deadline = request.deadline;
    if first != *request {
        return Err(conflict("this Idempotency-Key was used for another transfer: use a new one"));
    }
    if find(&handle.node, record.id).await.is_err() {
        return Err(conflict("the first request with this Idempotency-Key is not durable yet; retry"));
    }
    let mut response = created(handle, record.id).await?;
    response.headers_mut().insert("idempotent-replayed", HeaderValue::from_static("true"));
    Ok(Some(response))
}

fn conflict(detail: &str) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Conflict", detail)
}

impl From<Invalid> for ApiError {
    fn from(invalid: Invalid) -> Self {
        match invalid {
            Invalid::Malformed(detail) => Self::invalid(detail),
            Invalid::Unprocessable(detail) => Self::unprocessable(detail),
        }
    }
}

/// The peer's name in the dataplane. A member that is also a configured peer can be given by either name.
fn resolve_peer(handle: &TransfersHandle, peer: &str) -> Result<String, ApiError> {
    // The members refuse a removed node, and adding it as their peer would be the wrong fix.
    if handle.cluster.has_lost_peer_by_removal(peer) {
        let detail = dwcp_cluster::SubmitError::Removed.to_string();
        return Err(ApiError::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            Problem::UNKNOWN_PEER,
            "Unknown peer",
            detail,
        ));
    }
    if let Some(name) = handle.node.mesh().resolve_peer(peer) {
        return Ok(name.to_owned());
    }
    let state = handle.node.lock();
    let nearest = dwcp_config::nearest(peer, state.peers.names());
    let name: String = peer.chars().filter(|c| !c.is_control()).take(64).collect();
    let detail = match state.peers.names().next() {
        Some(_) => format!("no peer is called '{name}': `dwcp peers` lists them"),
        None => "there are no peers yet: run `dwcp peers invite DIRECTORY` on the other node, and `dwcp peers accept` here".to_owned(),
    };
    let failure =
        ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, Problem::UNKNOWN_PEER, "Unknown peer", detail);
    Err(failure.with_nearest(nearest))
}

pub(crate) fn refused(refusal: Refusal) -> ApiError {
    match refusal {
        Refusal::Disabled => ApiError::refused("the node is disabled (enabled: false in the configuration)"),
        Refusal::Draining => ApiError::refused(
            "the node is draining: unless it is stopping, `dwcp undrain` makes it accept transfers again",
        ),
        Refusal::Full { active_max } => {
            ApiError::refused(format!("{active_max} transfers are unfinished, which is the limit"))
        }
    }
}

/// Lists a page of transfers, newest first.
#[utoipa::path(get, path = paths::TRANSFERS, tag = "transfers", params(TransferQuery),
    responses((status = 200, body = TransferList), (status = 400, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn list(
    State(handle): State<Arc<TransfersHandle>>,
    query: Result<Query<TransferQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let limit = query.limit.unwrap_or(TransferQuery::LIMIT_DEFAULT);
    if limit == 0 || limit > TransferQuery::LIMIT_MAX {
        return Err(ApiError::invalid(format!("limit must be from 1 to {}", TransferQuery::LIMIT_MAX)));
    }
    let below = match query.cursor.as_deref().map(str::parse) {
        None => None,
        Some(Ok(below)) => Some(below),
        Some(Err(_)) => return Err(ApiError::invalid("cursor must be the next_cursor of another page")),
    };
    let wanted = |transfer: &Transfer| {
        query.state.is_none_or(|state| transfer.state == state)
            && query.peer.as_ref().is_none_or(|peer| transfer.peer == *peer)
            && below.is_none_or(|below| transfer.id.0 < below)
    };
    // Fetch one extra record to detect whether another page follows.
    let more = usize::from(limit) + 1;
    let mut transfers = stored(&handle, &query, below, limit + 1).await?;
    let now_ms = handle.node.now().unix_ms;
    let active_job: Vec<Transfer> =
        handle.node.lock().jobs.list().map(|(record, live)| record.document(live, now_ms)).collect();
    transfers.retain(|stored| !active_job.iter().any(|active_job| active_job.id == stored.id));
    transfers.extend(active_job.into_iter().filter(wanted));
    transfers.sort_by_key(|transfer| std::cmp::Reverse(transfer.id));
    transfers.truncate(more);
    let has_more = transfers.len() == more;
    transfers.truncate(usize::from(limit));
    let next_cursor = if has_more { transfers.last().map(|last| last.id.to_string()) } else { None };
    Ok(json(StatusCode::OK, &TransferList { schema: TransferList::SCHEMA, transfers, next_cursor }))
}

/// Reads a page from the store. The caller replaces unfinished jobs with their newer in-memory state.
async fn stored(
    handle: &TransfersHandle,
    query: &TransferQuery,
    below: Option<u64>,
    limit: u16,
) -> Result<Vec<Transfer>, ApiError> {
    if query.state.is_some_and(|state| !state.is_final()) {
        return Ok(Vec::new());
    }
    let query = PageQuery { state: query.state, peer: query.peer.clone(), below, limit };
    let page = handle.node.store.page(query).await.map_err(unreadable)?;
    Ok(page.iter().map(|record| record.document(LiveStats::default(), handle.node.now().unix_ms)).collect())
}

/// Returns one transfer.
#[utoipa::path(get, path = paths::TRANSFER_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Transfer ID")),
    responses((status = 200, body = Transfer), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn show(
    State(handle): State<Arc<TransfersHandle>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let document = find(&handle.node, parse_id(&id)?).await?;
    Ok(json(StatusCode::OK, &document))
}

/// Cancels a transfer. Its state changes once the dataplane confirms.
#[utoipa::path(delete, path = paths::TRANSFER_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Transfer ID")),
    responses((status = 202, body = Transfer), (status = 404, body = Problem), (status = 409, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn cancel(
    State(handle): State<Arc<TransfersHandle>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let id = parse_id(&id)?;
    let outcome = handle.node.change(|state, now| state.jobs.cancel(id, now));
    respond_when_durable(&handle, id, outcome).await
}

/// Changes a transfer's priority or bandwidth limit, even while it runs.
#[utoipa::path(patch, path = paths::TRANSFER_PATTERN, tag = "transfers", request_body = TransferChange,
    params(("id" = u64, Path, description = "Transfer ID")),
    responses((status = 202, body = Transfer), (status = 400, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn change(
    State(handle): State<Arc<TransfersHandle>>,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let change: TransferChange = read_json(&headers, body, "a change of a transfer").await?;
    let id = parse_id(&id)?;
    check_limit(change.bandwidth_limit.as_deref().unwrap_or_default())?;
    let priority = change.priority.map(|priority| format!("priority: {}", priority.name()));
    let limit = change.bandwidth_limit.as_ref().map(|limit| format!("bandwidth_limit: {limit}"));
    let detail = priority.into_iter().chain(limit).collect::<Vec<_>>().join("; ");
    let outcome = handle.node.change(|state, _| state.jobs.change(id, change));
    Ok(changed(respond_when_durable(&handle, id, outcome).await?, detail))
}

/// Pauses a transfer. Its state changes once the dataplane has ended the attempt.
#[utoipa::path(post, path = paths::TRANSFER_PAUSE_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Transfer ID")),
    responses((status = 202, body = Transfer), (status = 404, body = Problem), (status = 409, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn pause(
    State(handle): State<Arc<TransfersHandle>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let id = parse_id(&id)?;
    let outcome = handle.node.change(|state, _| state.jobs.pause(id));
    respond_when_durable(&handle, id, outcome).await
}

/// Resumes a paused transfer, reusing the data already transferred.
#[utoipa::path(post, path = paths::TRANSFER_RESUME_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Transfer ID")),
    responses((status = 202, body = Transfer), (status = 404, body = Problem), (status = 409, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn resume(
    State(handle): State<Arc<TransfersHandle>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let id = parse_id(&id)?;
    let job = handle.node.lock().jobs.show(id);
    // The operator confirms the directories as they are now, but the next attempt may be hours away.
    if let Some((record, _)) =
        job.filter(|(record, _)| record.is_paused && record.pinned_at == PinnedAt::Neither)
    {
        handle.node.pin_roots(id, &record.request).await;
    }
    let outcome = handle.node.change(|state, _| state.jobs.resume(id));
    respond_when_durable(&handle, id, outcome).await
}

/// Waits until a command is durable, then builds the response.
async fn respond_when_durable(
    handle: &TransfersHandle,
    id: u64,
    outcome: CommandResult,
) -> Result<Response, ApiError> {
    match outcome {
        CommandResult::Accepted(durable) => {
            if durable.await != Ok(true) {
                return Err(ApiError::refused(store_error_text(&handle.node.lock())));
            }
        }
        CommandResult::Already => {}
        CommandResult::Late => {
            let detail = format!("transfer {id} is ending");
            return Err(ApiError::new(StatusCode::CONFLICT, Problem::FINISHED, "Finished", detail));
        }
        CommandResult::Stream => {
            let detail =
                format!("transfer {id} is a stream: its input cannot be reread, so it cannot be paused");
            return Err(conflict(&detail));
        }
        CommandResult::Unknown => {
            let document = find(&handle.node, id).await?;
            let detail = format!("transfer {id} has ended already: {}", document.state.name());
            return Err(ApiError::new(StatusCode::CONFLICT, Problem::FINISHED, "Finished", detail));
        }
    }
    Ok(json(StatusCode::ACCEPTED, &find(&handle.node, id).await?))
}

/// An ID that is not a number is reported as an unknown transfer.
pub(crate) fn parse_id(text: &str) -> Result<u64, ApiError> {
    text.parse().map_err(|_| {
        ApiError::unknown_transfer(&text.chars().filter(|c| !c.is_control()).take(32).collect::<String>())
    })
}

/// One transfer, from memory or from the store.
pub(crate) async fn find(node: &Node, id: u64) -> Result<Transfer, ApiError> {
    let active = node.lock().jobs.show(id);
    if let Some((record, live)) = active {
        return Ok(record.document(live, node.now().unix_ms));
    }
    let stored = node.store.one(id).await.map_err(unreadable)?;
    let record = stored.ok_or_else(|| ApiError::unknown_transfer(&id.to_string()))?;
    Ok(record.document(LiveStats::default(), node.now().unix_ms))
}

fn unreadable(error: crate::store::StoreError) -> ApiError {
    ApiError::refused(error.to_string())
}

/// The longest lists of patterns and paths take about this much as JSON.
pub(crate) const REQUEST_BYTES_MAX: usize = 2 * LISTS_BYTES_MAX;
/// The lists that may be long. These limits only bound the parser's memory; [`check_request`] applies the exact ones.
const REQUEST_LISTS: &[ListLimit] = &[
    ListLimit {
        keys: &["sources"],
        name: "the sources",
        entries_max: JOB_SOURCES_MAX,
        bytes_max: LISTS_BYTES_MAX,
        advice: "name their directory, or split them over several transfers",
    },
    ListLimit {
        keys: &["rules", "rule_texts", "paths"],
        name: "the patterns and listed paths",
        entries_max: LIST_RECORDS_MAX,
        bytes_max: LISTS_BYTES_MAX,
        advice: "split them over several transfers",
    },
];
