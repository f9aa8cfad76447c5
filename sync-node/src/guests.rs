//! Runs the requests of `dwcp vm` on a thread, so that heartbeats and lanes continue while they block.
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use dwcp_vm::libvirt::{Request, Server};
use tokio::sync::Notify;

use crate::Failure;
use crate::link::LinkEnd;
use crate::message::Message;

/// The thread starts with the first request, so `dwcp sync` does not pay for it.
#[derive(Default)]
pub(crate) struct GuestThread {
    running: Option<Running>,
    replaced: Arc<Notify>,
}

struct Running {
    requests: mpsc::SyncSender<Request>,
    /// Disconnects when the thread has cleaned up.
    ended: mpsc::Receiver<()>,
}

impl GuestThread {
    /// Starts a request, whose response is sent on the link.
    pub(crate) fn submit(&mut self, request: Request, link: &LinkEnd) -> Result<(), Failure> {
        let running = match &mut self.running {
            Some(running) => running,
            empty => empty.insert(start(link, Arc::clone(&self.replaced))?),
        };
        running.requests.try_send(request).map_err(|_| Failure::general("it received too many requests"))
    }

    /// Completes if the near host has connected again. Its new connection waits for the guest's lock until this node ends.
    pub(crate) async fn replaced(&self) {
        self.replaced.notified().await;
    }
}

fn start(link: &LinkEnd, replaced: Arc<Notify>) -> Result<Running, Failure> {
    let (requests, queued) = mpsc::sync_channel(1);
    let (ending, ended) = mpsc::channel();
    let sender = link.sender();
    let serve = move || {
        let mut server = Server::default();
        loop {
            match queued.recv_timeout(CHECK_INTERVAL) {
                Ok(request) => sender.blocking_send(Message::GuestResponse(Box::new(server.handle(request)))),
                Err(RecvTimeoutError::Timeout) if server.is_replaced() => replaced.notify_one(),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        drop(server);
        drop(ending);
    };
    let spawned = std::thread::Builder::new().name("guest".to_owned()).spawn(serve);
    spawned.map_err(|error| Failure::general(format!("cannot start a thread: {error}")))?;
    Ok(Running { requests, ended })
}

impl Drop for GuestThread {
    /// An idle thread removes its sockets. A busy one may be cut off, because a rerun repeats every action.
    fn drop(&mut self) {
        let Some(Running { requests, ended }) = self.running.take() else { return };
        drop(requests);
        // Nothing is sent, so the result is an error in any case.
        let _ = ended.recv_timeout(Duration::from_secs(1));
    }
}

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
