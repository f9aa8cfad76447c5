//! Tunnels carry applications' TCP connections over dedicated lanes to a peer, which connects them to their targets.
//! One thread ([`turn`]) serves the whole node. It listens, connects, and moves data between local sockets and lanes as
//! directed by the core ([`dwcp_engine::Mux`], one per peer). Workers never see tunnelled data, so interactive traffic
//! never queues behind bulk data in a socket.
//!
//! Each node decides which targets its peers may reach ([`crate::runtime_config::RuntimeConfig::allows_tunnel`]).
mod baseline_loader;
mod baseline_query;
mod baseline_reply;
mod compression;
mod context;
mod event_loop;
mod history;
mod lane;
mod listener;
mod local_socket;
mod pacing;
mod peer;
mod poller;
mod stats;
mod target;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, unbounded};
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::connector::{ConnectorHandle, DialFailed, LaneReady, PeerName};
use crate::runtime_config::RuntimeConfig;
use crate::shared::SharedState;

pub use stats::Report;

/// A handle to the tunnel thread, usable from any thread.
#[derive(Debug, Clone)]
pub struct Tunnels {
    messages: Sender<Message>,
    wake: Arc<EventFd>,
    iterations: Arc<AtomicU64>,
    context_bytes: Arc<AtomicU64>,
}

/// A message to the tunnel thread. Only the connector and IPC send them, both at a bounded rate.
#[derive(Debug)]
pub enum Message {
    /// A new runtime configuration.
    Config(Arc<RuntimeConfig>),
    /// A tunnel lane was established.
    Lane(Box<LaneReady>),
    /// A dial for tunnel lanes failed.
    DialFailed(DialFailed),
    /// Measure the RTT.
    Ping {
        /// The peer to ping.
        peer: PeerName,
        /// Returned with the result.
        token: u64,
    },
    /// Close everything and exit.
    Stop,
}

/// The receiving side of [`Tunnels`].
#[derive(Debug)]
pub struct TunnelInbox {
    messages: Receiver<Message>,
    wake: Arc<EventFd>,
    iterations: Arc<AtomicU64>,
    context_bytes: Arc<AtomicU64>,
}

impl Tunnels {
    /// Creates both sides of the channel.
    ///
    /// # Errors
    /// Fails if the eventfd cannot be created.
    pub fn channel() -> io::Result<(Self, TunnelInbox)> {
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        let wake = Arc::new(EventFd::from_flags(flags).map_err(io::Error::from)?);
        let (sender, messages) = unbounded();
        let (iterations, context_bytes) = (Arc::<AtomicU64>::default(), Arc::<AtomicU64>::default());
        let tunnels = Self {
            messages: sender,
            wake: Arc::clone(&wake),
            iterations: Arc::clone(&iterations),
            context_bytes: Arc::clone(&context_bytes),
        };
        Ok((tunnels, TunnelInbox { messages, wake, iterations, context_bytes }))
    }

    /// Iterations of the event loop. It runs at least once a second, so an unchanged value means that it hangs.
    #[must_use]
    pub fn iterations(&self) -> u64 {
        // Relaxed: the counter guards no other data.
        self.iterations.load(Ordering::Relaxed)
    }

    /// Memory used for compression history and baseline files, in bytes.
    #[must_use]
    pub fn context_bytes(&self) -> u64 {
        // Relaxed: the counter guards no other data.
        self.context_bytes.load(Ordering::Relaxed)
    }

    /// Sends a message to the thread.
    pub fn post(&self, message: Message) {
        // Sending fails only if the thread has exited. A full eventfd counter wakes it anyway.
        if self.messages.send(message).is_ok() {
            let _ = self.wake.write(1);
        }
    }
}

/// Starts the thread, which runs until [`Message::Stop`].
///
/// # Errors
/// Fails if the thread or its epoll instance cannot be created.
pub fn start(
    inbox: TunnelInbox,
    connector: ConnectorHandle,
    node: Arc<SharedState>,
) -> io::Result<JoinHandle<()>> {
    let event_loop = event_loop::EventLoop::new(inbox, connector, node)?;
    thread::Builder::new().name("dwcp-tunnel".to_owned()).spawn(move || event_loop.run())
}
