//! What the handlers of all features share. `server` routes requests to them; none blocks on the dataplane.
pub(crate) mod audit;
mod body;
mod caller;
pub(crate) mod events;
mod json_limits;
pub(crate) mod listeners;
mod problem;
mod unchanged;
mod waits;

use std::sync::Arc;

use crate::http::listeners::ListenerStatus;
use crate::monitoring::stats::HttpStats;
use crate::node::Node;

pub(crate) use audit::changed;
pub(crate) use body::{idempotency_key, json, read_body, read_json, read_json_up_to};
pub(crate) use caller::{Audience, AuthMethod, Caller};
pub(crate) use json_limits::ListLimit;
pub(crate) use problem::{ApiError, RateLimited, invalid_config, not_stored, refuse};
pub(crate) use unchanged::{applied_json, unchanged};
pub(crate) use waits::{mark_waiting, noting_waits};

/// What the server may use to accept, authenticate and count requests. `keyring` is locked while its file is written.
pub(crate) struct ServerHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) http: Arc<HttpStats>,
    pub(crate) listeners: Arc<ListenerStatus>,
    pub(crate) keyring: std::sync::Mutex<crate::auth::tokens::Keyring>,
}

/// Runs blocking work, such as an fsync, off the thread that serves requests.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| ApiError::refused("the operation was aborted; see the log"))
}
