//! The channel to the tunnel thread.
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_channel::{Receiver, Sender, unbounded};
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::connector::{LaneReady, RelayLegs};
use crate::network::paths::PathLease;
use crate::network::peer::PeerName;
use crate::runtime_config::RuntimeConfig;

/// A handle to the tunnel thread, usable from any thread.
#[derive(Debug, Clone)]
pub struct Tunnels {
    messages: Sender<TunnelMessage>,
    wake: Arc<EventFd>,
    counters: Arc<TunnelCounters>,
}

/// The values that the tunnel thread publishes. They guard no other data, so relaxed ordering is enough.
#[derive(Debug, Default)]
pub(crate) struct TunnelCounters {
    pub(crate) iterations: AtomicU64,
    pub(crate) context_bytes: AtomicU64,
    pub(crate) relay_bytes: AtomicU64,
    pub(crate) relay_connections: AtomicU64,
}

/// A message to the tunnel thread. Only the connector and IPC send them, both at a bounded rate.
#[derive(Debug)]
pub enum TunnelMessage {
    /// A new runtime configuration.
    Config(Arc<RuntimeConfig>),
    /// A tunnel lane was established.
    Lane(Box<LaneReady>, PathLease),
    /// No path provides a home lane.
    NoLane {
        /// The peer.
        peer: PeerName,
        /// The cause and the fix.
        reason: String,
    },
    /// A path has failed or was removed.
    PathsChanged,
    /// Relay the bytes between two members.
    Relay(RelayLegs),
    /// Close the relayed connections of a member that has lost its path to this node.
    CloseRelayed(PeerName),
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
    pub(crate) messages: Receiver<TunnelMessage>,
    pub(crate) wake: Arc<EventFd>,
    pub(crate) counters: Arc<TunnelCounters>,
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
        let counters = Arc::<TunnelCounters>::default();
        let tunnels = Self { messages: sender, wake: Arc::clone(&wake), counters: Arc::clone(&counters) };
        Ok((tunnels, TunnelInbox { messages, wake, counters }))
    }

    /// Iterations of the event loop. It runs at least once a second, so an unchanged value means that it hangs.
    #[must_use]
    pub fn iterations(&self) -> u64 {
        self.counters.iterations.load(Ordering::Relaxed)
    }

    /// Memory used for compression history, in bytes.
    #[must_use]
    pub fn context_bytes(&self) -> u64 {
        self.counters.context_bytes.load(Ordering::Relaxed)
    }

    /// The bytes that this node has relayed for other members.
    #[must_use]
    pub fn relay_bytes(&self) -> u64 {
        self.counters.relay_bytes.load(Ordering::Relaxed)
    }

    /// The number of connections that this node is relaying.
    #[must_use]
    pub fn relay_connections(&self) -> u64 {
        self.counters.relay_connections.load(Ordering::Relaxed)
    }

    /// Sends a message to the thread.
    pub fn post(&self, message: TunnelMessage) {
        // Sending fails only if the thread has exited. A full eventfd counter wakes it anyway.
        if self.messages.send(message).is_ok() {
            let _ = self.wake.write(1);
        }
    }
}
