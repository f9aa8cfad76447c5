//! Attaches, pumps and detaches the local sockets of a peer's connections, and counts their bytes.
use std::net::TcpStream;

use dwcp_abi::wire::Code;
use dwcp_engine::ConnectionKey;

use super::Peer;
use crate::tunnel::lane::Amount;
use crate::tunnel::program::{Moved, Program, Role, reset_words};
use crate::tunnel::sources::Source;
use crate::tunnel::turn::Around;

impl Peer {
    pub(super) fn attach(
        &mut self,
        key: ConnectionKey,
        stream: TcpStream,
        role: Role,
        number: Option<u64>,
        cx: &mut Around<'_>,
    ) {
        self.last_used = cx.now;
        let mut socket = Program::new(stream, role);
        let source = Source::Program(self.name.clone(), key);
        let number = match number {
            Some(number) => {
                cx.sources.change(number, source);
                Ok(number)
            }
            None => cx.sources.add(socket.stream(), source),
        };
        match number {
            Ok(number) => socket.number = number,
            Err(error) => {
                tracing::error!(%error, "cannot poll a tunnelled connection");
                self.mux.reset(key, Code::Io, "the node cannot register another socket");
                return drop(socket);
            }
        }
        match &socket.role {
            Role::Opener(id) => {
                // Also count it per peer, because the listener may be removed first.
                self.figures.begun_open += 1;
                if let Some(listener) = cx.listeners.get_mut(id) {
                    listener.figures.open += 1;
                    listener.figures.opened += 1;
                }
            }
            Role::Target(_) => self.figures.accepted_open += 1,
        }
        self.programs.insert(key, socket);
        self.stirred.insert(key);
    }

    pub(super) fn pump(&mut self, key: ConnectionKey, cx: &mut Around<'_>) -> Amount {
        let Some(socket) = self.programs.get_mut(&key) else { return Amount::All };
        let mut moved = Moved::default();
        let pumped = socket.pump(&mut self.mux, key, cx.scratch, &mut moved);
        match &socket.role {
            Role::Opener(id) => {
                if let Some(early_bytes) = &mut socket.early_bytes {
                    *early_bytes += std::mem::take(&mut moved.sent_bytes);
                }
                if let Some(listener) = cx.listeners.get_mut(id) {
                    listener.figures.bytes_sent += moved.sent_bytes;
                    listener.figures.bytes_received += moved.received_bytes;
                }
            }
            Role::Target(_) => {
                self.figures.bytes_sent += moved.sent_bytes;
                self.figures.bytes_received += moved.received_bytes;
            }
        }
        pumped.unwrap_or_else(|error| {
            let (code, text) = reset_words(&error);
            self.mux.reset(key, code, &text);
            drop(self.detach(key, cx));
            Amount::All
        })
    }

    /// The peer has connected to the target, so the bytes read from the client so far count as sent.
    pub(super) fn handle_opened(&mut self, key: ConnectionKey, cx: &mut Around<'_>) {
        let Some(socket) = self.programs.get_mut(&key) else { return };
        let early_bytes = socket.early_bytes.take().unwrap_or(0);
        if let Role::Opener(id) = &socket.role
            && let Some(listener) = cx.listeners.get_mut(id)
        {
            listener.figures.bytes_sent += early_bytes;
        }
        self.stirred.insert(key);
    }

    /// Removes a local socket from the poller and all tables.
    pub(super) fn detach(&mut self, key: ConnectionKey, cx: &mut Around<'_>) -> Option<Program> {
        let socket = self.programs.remove(&key)?;
        self.stirred.remove(&key);
        cx.sources.forget(socket.number);
        match &socket.role {
            Role::Opener(id) => {
                self.figures.begun_open -= 1;
                if let Some(listener) = cx.listeners.get_mut(id) {
                    listener.figures.open -= 1;
                }
            }
            Role::Target(_) => self.figures.accepted_open -= 1,
        }
        Some(socket)
    }
}
