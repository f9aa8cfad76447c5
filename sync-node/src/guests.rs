//! Runs the requests of `dwcp vm` on a thread, so that heartbeats and lanes continue while they block.
use std::sync::mpsc;
use std::time::Duration;

use dwcp_vm::libvirt::{Request, Server};

use crate::Failure;
use crate::link::LinkEnd;
use crate::message::Message;

/// The thread starts with the first request, so `dwcp sync` does not pay for it.
#[derive(Default)]
pub(crate) struct GuestThread {
    running: Option<Running>,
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
            empty => empty.insert(start(link)?),
        };
        running.requests.try_send(request).map_err(|_| Failure::general("it received too many requests"))
    }
}

fn start(link: &LinkEnd) -> Result<Running, Failure> {
    let (requests, queued) = mpsc::sync_channel(1);
    let (ending, ended) = mpsc::channel();
    let sender = link.sender();
    let serve = move || {
        let mut server = Server::default();
        for request in queued {
            sender.blocking_send(Message::GuestResponse(Box::new(server.handle(request))));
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
