//! Pending ping requests.
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use super::App;

/// Delivers the RTT in nanoseconds, or an error message.
pub(super) type PingAnswer = tokio::sync::oneshot::Sender<Result<u64, String>>;

impl App {
    /// Starts a ping to `peer`. Returns `None` if no dataplane is attached or too many pings are pending.
    pub(crate) fn ping(
        self: &Arc<Self>,
        peer: &str,
    ) -> Option<tokio::sync::oneshot::Receiver<Result<u64, String>>> {
        let token = self.next_ping.fetch_add(1, Ordering::Relaxed);
        let (sender, response) = tokio::sync::oneshot::channel();
        let mut pings = self.pings.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop requests that have timed out.
        pings.retain(|_, sender| !sender.is_closed());
        if pings.len() >= PINGS_MAX {
            return None;
        }
        pings.insert(token, sender);
        drop(pings);
        self.change(|shared, _| shared.jobs.command_ping(peer, token)).then_some(response)
    }

    pub(super) fn handle_pong(&self, pong: &dwcp_abi::ipc::Pong<'_>) {
        let sender = self.pings.lock().unwrap_or_else(PoisonError::into_inner).remove(&pong.token);
        let response = if pong.rtt_ns > 0 { Ok(pong.rtt_ns) } else { Err(crate::jobs::clean(pong.text)) };
        // The request may have timed out.
        drop(sender.map(|sender| sender.send(response)));
    }
}

/// Maximum number of concurrent pings.
const PINGS_MAX: usize = 64;
