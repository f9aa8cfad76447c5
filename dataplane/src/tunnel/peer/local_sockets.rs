//! Attaches, pumps and detaches the local sockets of a peer's connections, and counts their bytes.

use dwcp_abi::wire::ErrorCode;
use dwcp_engine::ConnectionKey;

use super::Peer;
use crate::tunnel::event_loop::LoopContext;
use crate::tunnel::lane::Progress;
use crate::tunnel::local_socket::{LocalSocket, Moved, Role, reset_reason};
use crate::tunnel::poller::Source;
use crate::tunnel::stream::Stream;

impl Peer {
    pub(super) fn attach(
        &mut self,
        key: ConnectionKey,
        stream: Stream,
        role: Role,
        number: Option<u64>,
        cx: &mut LoopContext<'_>,
    ) {
        self.last_used = cx.now;
        let mut socket = LocalSocket::new(stream, role);
        let source = Source::LocalSocket(self.name.clone(), key);
        let number = match number {
            Some(number) => {
                cx.poller.change(number, source);
                Ok(number)
            }
            None => cx.poller.add(socket.stream(), source),
        };
        match number {
            Ok(number) => socket.number = number,
            Err(error) => {
                tracing::error!(%error, "cannot poll a tunnelled connection");
                self.mux.reset(key, ErrorCode::Io, "the node cannot register another socket");
                return drop(socket);
            }
        }
        match &socket.role {
            Role::Opener(id) => {
                // Also count it per peer, because the listener may be removed first.
                self.stats.outgoing_open += 1;
                if let Some(listener) = cx.listeners.get_mut(id) {
                    listener.stats.open += 1;
                    listener.stats.opened += 1;
                }
            }
            Role::Target(_) => self.stats.incoming_open += 1,
        }
        self.sockets.insert(key, socket);
        self.active.insert(key);
    }

    pub(super) fn pump(&mut self, key: ConnectionKey, cx: &mut LoopContext<'_>) -> Progress {
        let Some(socket) = self.sockets.get_mut(&key) else { return Progress::Done };
        let mut moved = Moved::default();
        let pumped = socket.pump(&mut self.mux, key, cx.scratch, &mut moved);
        match &socket.role {
            Role::Opener(id) => {
                if let Some(early_bytes) = &mut socket.early_bytes {
                    *early_bytes += std::mem::take(&mut moved.sent_bytes);
                }
                if let Some(listener) = cx.listeners.get_mut(id) {
                    listener.stats.bytes_sent += moved.sent_bytes;
                    listener.stats.bytes_received += moved.received_bytes;
                }
            }
            Role::Target(_) => {
                self.stats.bytes_sent += moved.sent_bytes;
                self.stats.bytes_received += moved.received_bytes;
            }
        }
        pumped.unwrap_or_else(|error| {
            let (code, text) = reset_reason(&error);
            self.mux.reset(key, code, &text);
            drop(self.detach(key, cx));
            Progress::Done
        })
    }

    /// The peer has connected to the target, so the bytes read from the client so far count as sent.
    pub(super) fn handle_opened(&mut self, key: ConnectionKey, cx: &mut LoopContext<'_>) {
        let Some(socket) = self.sockets.get_mut(&key) else { return };
        let early_bytes = socket.early_bytes.take().unwrap_or(0);
        if let Role::Opener(id) = &socket.role
            && let Some(listener) = cx.listeners.get_mut(id)
        {
            listener.stats.bytes_sent += early_bytes;
        }
        self.active.insert(key);
    }

    /// Removes a local socket from the poller and all tables.
    pub(super) fn detach(&mut self, key: ConnectionKey, cx: &mut LoopContext<'_>) -> Option<LocalSocket> {
        let socket = self.sockets.remove(&key)?;
        self.active.remove(&key);
        cx.poller.remove(socket.number);
        match &socket.role {
            Role::Opener(id) => {
                self.stats.outgoing_open -= 1;
                if let Some(listener) = cx.listeners.get_mut(id) {
                    listener.stats.open -= 1;
                }
            }
            Role::Target(_) => self.stats.incoming_open -= 1,
        }
        Some(socket)
    }
}
