//! Tunnels carry applications' TCP connections over dedicated lanes to a peer, which connects them to their targets.
//! One thread serves the whole node. It listens, connects, and moves data between local sockets and lanes as
//! directed by the core ([`dwcp_engine::Mux`], one per peer). Workers never see tunnelled data, so interactive traffic
//! never queues behind bulk data in a socket.
//!
//! Each node decides which targets its peers may reach ([`crate::runtime_config::RuntimeConfig::allows_tunnel`]).
//!
//! The same thread copies the bytes of the connections that this node [relays](relay) for other members.
mod compression;
mod event_loop;
mod history;
mod lane;
mod listener;
mod local_socket;
mod pacing;
mod peer;
mod poller;
mod relay;
#[cfg(test)]
mod relay_tests;
mod stats;
mod stream;
mod target;

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crate::shared::{SharedState, TunnelInbox};

pub use crate::shared::{TunnelMessage as Message, TunnelReport as Report};

/// Starts the thread, which runs until [`crate::shared::TunnelMessage::Stop`].
///
/// # Errors
/// Fails if the thread or its epoll instance cannot be created.
pub fn start(inbox: TunnelInbox, node: Arc<SharedState>) -> io::Result<JoinHandle<()>> {
    let event_loop = event_loop::EventLoop::new(inbox, node)?;
    thread::Builder::new().name("dwcp-tunnel".to_owned()).spawn(move || event_loop.run())
}
