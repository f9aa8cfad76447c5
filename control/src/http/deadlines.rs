//! The deadline of a new transfer, and the route for the allocator's statistics.
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{Direction, PlacementStats, SafeguardedRequest, paths};
use dwcp_config::LocalClock;

use super::problem::ApiError;
use super::status::json;
use crate::app::App;
use crate::jobs::Deadline;

/// Returns the outcomes of deadlines, and the weights and caps by which the uplink is shared.
#[utoipa::path(get, path = paths::PLACEMENT_STATS, tag = "node", responses((status = 200, body = PlacementStats)))]
pub(super) async fn stats(State(app): State<Arc<App>>) -> Response {
    json(StatusCode::OK, &app.placement_stats())
}

/// Validates the deadline of a request. A dry run sends nothing, so it keeps no deadline.
pub(super) fn parse(request: &SafeguardedRequest, now_ms: u64) -> Result<Option<Deadline>, ApiError> {
    let expected_bytes = request.expected_bytes;
    let Some(text) = &request.deadline else {
        return expected_bytes
            .map_or(Ok(None), |_| Err(ApiError::unprocessable("expected_bytes needs a deadline")));
    };
    if expected_bytes.is_some_and(|bytes| i64::try_from(bytes).is_err()) {
        return Err(ApiError::unprocessable(format!("expected_bytes must be at most {}", i64::MAX)));
    }
    if request.direction == Direction::Fetch {
        return Err(ApiError::unprocessable("a fetch cannot have a deadline: send from the peer instead"));
    }
    if dwcp_api::is_stream(request.direction, &request.sources, &request.destination) {
        return Err(ApiError::unprocessable("a stream (`-`) cannot have a deadline: its size is not known"));
    }
    let clock = LocalClock { now_ms, utc_offset_s: dwcp_sys::clock::utc_offset_s };
    let at_ms =
        clock.parse_deadline(text).map_err(|error| ApiError::unprocessable(format!("deadline: {error}")))?;
    Ok((!request.options.dry_run).then_some(Deadline { at_ms, expected_bytes }))
}

/// Waits briefly until the job's size is known and the allocator has judged its deadline, so that the response can
/// include the verdict.
pub(super) async fn await_outlook(app: &App, id: u64, deadline: Deadline) {
    let Some(mut changed) = app.lock().jobs.watch(id) else { return };
    let judged = async {
        let mut is_sized = deadline.expected_bytes.is_some();
        loop {
            let Some((record, _)) = app.lock().jobs.show(id) else { return };
            if record.outlook.as_ref().is_some_and(|outlook| outlook.is_size_known) {
                return;
            }
            if record.is_scanned && !std::mem::replace(&mut is_sized, true) {
                app.allocator.wake.notify_one();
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
