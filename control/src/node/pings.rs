//! Pending ping requests.
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use super::Node;
use crate::util::{clean, lock};

/// The RTT in nanoseconds, or an error message.
type PingResult = Result<u64, String>;

/// The pings that the dataplane has not answered yet.
#[derive(Default)]
pub(crate) struct PendingPings(Mutex<Table>);

#[derive(Default)]
struct Table {
    by_token: HashMap<u64, oneshot::Sender<PingResult>>,
    last_token: u64,
}

impl PendingPings {
    /// Registers a ping and returns its token; `None` if too many are pending.
    fn register(&self, sender: oneshot::Sender<PingResult>) -> Option<u64> {
        let table = &mut *lock(&self.0);
        // Drop requests that have timed out.
        table.by_token.retain(|_, sender| !sender.is_closed());
        if table.by_token.len() >= PINGS_MAX {
            return None;
        }
        table.last_token += 1;
        table.by_token.insert(table.last_token, sender);
        Some(table.last_token)
    }

    pub(crate) fn handle_pong(&self, pong: &dwcp_abi::ipc::Pong<'_>) {
        let sender = lock(&self.0).by_token.remove(&pong.token);
        let result = if pong.rtt_ns > 0 { Ok(pong.rtt_ns) } else { Err(clean(pong.text)) };
        // The request may have timed out.
        drop(sender.map(|sender| sender.send(result)));
    }
}

impl Node {
    /// Starts a ping to `peer`. Returns `None` if no dataplane is attached or too many pings are pending.
    pub(crate) fn ping(self: &Arc<Self>, peer: &str) -> Option<oneshot::Receiver<PingResult>> {
        let (sender, response) = oneshot::channel();
        let token = self.pings.register(sender)?;
        self.change(|state, _| state.jobs.command_ping(peer, token)).then_some(response)
    }
}

/// Maximum number of concurrent pings.
const PINGS_MAX: usize = 64;
