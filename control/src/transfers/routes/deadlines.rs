//! The deadline of a new transfer, and the routes for its quote and for the scheduler's statistics.
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{
    Counts, Direction, PlacementStats, Problem, SafeguardedRequest, Timestamp, TransferDeadline,
    TransferQuote, paths,
};
use dwcp_config::LocalClock;

use super::jobs::{check_send, read_request};
use crate::http::{ApiError, changed, json};
use crate::jobs::{Deadline, JobRequest, Outgoing, WireBytes};
use crate::transfers::TransfersHandle;
use crate::transfers::source_sample::sample;

/// Returns the outcomes of deadlines, and the weights and caps by which the uplink is shared.
#[utoipa::path(get, path = paths::PLACEMENT_STATS, tag = "node", responses((status = 200, body = PlacementStats)))]
pub(crate) async fn stats(State(handle): State<Arc<TransfersHandle>>) -> Response {
    json(StatusCode::OK, &handle.scheduler.placement_stats())
}

/// Returns the verdict that a transfer's deadline would get now, without creating the transfer. `expected_bytes` states
/// how much it would send; a fetch needs it. The node samples the sources of a send, which may take half a minute.
#[utoipa::path(post, path = paths::TRANSFER_QUOTE, tag = "transfers", operation_id = "quote_transfer",
    request_body = SafeguardedRequest,
    responses((status = 200, body = TransferQuote), (status = 400, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn quote(
    State(handle): State<Arc<TransfersHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let mut request = read_request(&headers, body).await?;
    request.options.dry_run = false;
    let deadline = parse(&request, handle.node.now().unix_ms)?
        .ok_or_else(|| ApiError::unprocessable("a quote needs a deadline"))?;
    let request = Arc::new(JobRequest { deadline: Some(deadline), ..check_send(&handle, &request)? });
    let settings = handle.node.settings();
    let source = match &handle.node.files.roots {
        Some(roots) if request.direction == Direction::Send => {
            sample(&roots.runtime, &settings.config, &request).await
        }
        Some(_) | None => None,
    };
    let counts = Counts { bytes_total: deadline.expected_bytes.unwrap_or(0), ..Counts::default() };
    let size = WireBytes::new(&request, &counts, deadline.expected_bytes.is_some(), source.as_ref());
    let others = match request.direction {
        Direction::Send => handle.node.lock().jobs.outgoing(),
        Direction::Fetch => handle.node.lock().jobs.due_fetches(),
    };
    let detail = format!("quote for a transfer with {}", request.peer);
    // A dry run has no first bytes to wait for, so data without a sample counts as incompressible.
    let job = Outgoing::planned(request, WireBytes { is_ratio_known: true, ..size });
    let outlook = handle.scheduler.circumstances(&settings.config).quote(&job, &others);
    let deadline = TransferDeadline {
        at: Timestamp::from_unix_ms(deadline.at_ms),
        state: outlook.state,
        promised: false,
        earliest_at: outlook.earliest_ms.map(Timestamp::from_unix_ms),
        reason: outlook.reason,
    };
    let quote = TransferQuote { schema: TransferQuote::SCHEMA, deadline, bytes_wire: size.total as u64 };
    Ok(changed(json(StatusCode::OK, &quote), detail))
}

/// Validates the deadline of a request. A dry run sends nothing, so it keeps no deadline.
pub(crate) fn parse(request: &SafeguardedRequest, now_ms: u64) -> Result<Option<Deadline>, ApiError> {
    let expected_bytes = request.expected_bytes;
    let Some(text) = &request.deadline else {
        return expected_bytes
            .map_or(Ok(None), |_| Err(ApiError::unprocessable("expected_bytes needs a deadline")));
    };
    if expected_bytes.is_some_and(|bytes| i64::try_from(bytes).is_err()) {
        return Err(ApiError::unprocessable(format!("expected_bytes must be at most {}", i64::MAX)));
    }
    if dwcp_api::is_stream(request.direction, &request.sources, &request.destination) {
        return Err(ApiError::unprocessable("a stream (`-`) cannot have a deadline: its size is not known"));
    }
    let clock = LocalClock::system(now_ms);
    let at_ms =
        clock.parse_deadline(text).map_err(|error| ApiError::unprocessable(format!("deadline: {error}")))?;
    Ok((!request.options.dry_run).then_some(Deadline { at_ms, expected_bytes }))
}

/// Waits briefly until the job's source is sampled and the scheduler has judged its deadline, so that the response can
/// include the verdict.
pub(crate) async fn await_outlook(handle: &TransfersHandle, id: u64, deadline: Deadline) {
    crate::http::mark_waiting();
    let Some(mut changed) = handle.node.lock().jobs.watch(id) else { return };
    handle.sampler_wake.notify_one();
    let judged = async {
        let mut is_sized = deadline.expected_bytes.is_some();
        loop {
            let Some((record, _)) = handle.node.lock().jobs.show(id) else { return };
            if record.outlook.as_ref().is_some_and(|outlook| outlook.is_size_known) {
                return;
            }
            if record.is_scanned && !std::mem::replace(&mut is_sized, true) {
                handle.node.jobs_changed.notify_one();
            }
            if changed.changed().await.is_err() {
                return;
            }
        }
    };
    // After the timeout the response says why the outlook is unknown.
    let _ = tokio::time::timeout(OUTLOOK_TIMEOUT, judged).await;
}

const OUTLOOK_TIMEOUT: Duration = Duration::from_secs(2);
