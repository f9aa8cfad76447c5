//! Streams a transfer's progress as server-sent events, at most a few per second. Each subscriber has its own task, so
//! a slow one delays only itself.
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::response::sse::Event;
use dwcp_api::{EVENT_FINISHED, EVENT_PROGRESS, Problem, Transfer, paths};
use tokio::sync::mpsc;

use super::jobs::{find, parse_id};
use crate::http::ApiError;
use crate::http::events::{MayStream, stream};
use crate::node::Node;

/// Streams server-sent events for a transfer: `progress` whenever it changes and `finished` when it ends.
#[utoipa::path(get, path = paths::TRANSFER_EVENTS_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Transfer ID")),
    responses((status = 200, content_type = "text/event-stream", body = String), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn follow(
    State(node): State<Arc<Node>>,
    Extension(may_stream): Extension<MayStream>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let id = parse_id(&id)?;
    find(&node, id).await?;
    stream(may_stream, move |events| async move { send_all(&node, id, &events).await })
}

async fn send_all(node: &Node, id: u64, events: &mpsc::Sender<Result<Event, Infallible>>) {
    loop {
        let changed = node.lock().jobs.watch(id);
        let Ok(document) = find(node, id).await else { return };
        let is_final = document.state.is_final();
        if events.send(Ok(event(&document))).await.is_err() || is_final {
            return;
        }
        // The job may have ended between the two lookups; the store then has it.
        let Some(mut changed) = changed else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        tokio::select! {
            // An error means that the job has ended, which the next lookup shows.
            result = changed.changed() => drop(result),
            () = tokio::time::sleep(REFRESH) => {}
            () = events.closed() => return,
        }
        // The pause limits the rate of progress events. It must not delay the final one.
        let ended = async { while changed.changed().await.is_ok() {} };
        drop(tokio::time::timeout(PAUSE, ended).await);
    }
}

fn event(document: &Transfer) -> Event {
    let name = if document.state.is_final() { EVENT_FINISHED } else { EVENT_PROGRESS };
    // Our responses always serialize, to a single line.
    Event::default().event(name).data(serde_json::to_string(document).unwrap_or_default())
}

/// The elapsed time and the rate change even without a dataplane event, so they are refreshed at this interval.
const REFRESH: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);
