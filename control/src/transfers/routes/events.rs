//! Streams a transfer's progress as server-sent events, at most a few per second. Each subscriber has its own task, so
//! a slow one delays only itself.
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use dwcp_api::{EVENT_FINISHED, EVENT_PROGRESS, Problem, Transfer, paths};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::jobs::{find, parse_id};
use crate::app::App;
use crate::http::problem::ApiError;

/// Streams server-sent events for a transfer: `progress` whenever it changes and `finished` when it ends.
#[utoipa::path(get, path = paths::TRANSFER_EVENTS_PATTERN, tag = "transfers", params(("id" = u64, Path, description = "Transfer ID")),
    responses((status = 200, content_type = "text/event-stream", body = String), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn follow(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let id = parse_id(&id)?;
    find(&app, id).await?;
    stream(move |events| async move { send_all(&app, id, &events).await })
}

/// Responds with the events that `produce` sends from its own task.
pub(crate) fn stream<F: Future<Output = ()> + Send + 'static>(
    produce: impl FnOnce(mpsc::Sender<Result<Event, Infallible>>) -> F,
) -> Result<Response, ApiError> {
    let Some(permit) = Permit::take() else {
        return Err(ApiError::refused(format!(
            "{FOLLOWERS_MAX} transfers and orders are being followed, which is the limit"
        )));
    };
    let (events, receiver) = mpsc::channel(EVENTS_WAITING_MAX);
    let producing = produce(events);
    tokio::spawn(async move {
        producing.await;
        drop(permit);
    });
    let stream = Sse::new(ReceiverStream::new(receiver)).keep_alive(KeepAlive::new().interval(KEEP_ALIVE));
    Ok(stream.into_response())
}

async fn send_all(app: &App, id: u64, events: &mpsc::Sender<Result<Event, Infallible>>) {
    loop {
        let changed = app.lock().jobs.watch(id);
        let Ok(document) = find(app, id).await else { return };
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

/// A permit that counts towards the subscriber limit.
struct Permit;

static FOLLOWERS: AtomicUsize = AtomicUsize::new(0);

impl Permit {
    fn take() -> Option<Self> {
        let take = |count: usize| (count < FOLLOWERS_MAX).then_some(count + 1);
        FOLLOWERS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).ok().map(|_| Self)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        FOLLOWERS.fetch_sub(1, Ordering::Relaxed);
    }
}

const FOLLOWERS_MAX: usize = 256;
const EVENTS_WAITING_MAX: usize = 2;
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The elapsed time and the rate change even without a dataplane event, so they are refreshed at this interval.
const REFRESH: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);
