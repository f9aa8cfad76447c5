//! Responds with server-sent events, and limits the number of subscribers.
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::http::ApiError;

/// Whether a request's connection may be held open. A host must keep some connections for clients that poll instead.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MayStream(pub(crate) bool);

/// Responds with the events that `produce` sends from its own task.
pub(crate) fn stream<F: Future<Output = ()> + Send + 'static>(
    MayStream(may_stream): MayStream,
    produce: impl FnOnce(mpsc::Sender<Result<Event, Infallible>>) -> F,
) -> Result<Response, ApiError> {
    if !may_stream {
        return Err(ApiError::refused(
            "too many connections are open for another stream of events; poll instead",
        ));
    }
    let Some(permit) = Permit::take() else {
        return Err(ApiError::refused(format!(
            "{FOLLOWERS_MAX} transfers and orders are being followed, which is the limit; poll instead"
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
