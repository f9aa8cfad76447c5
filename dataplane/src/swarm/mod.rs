//! The swarm thread moves the data of orders over its own lanes, as directed by one [`dwcp_swarm::Swarm`] per order.
//! It never touches storage: each part has threads that call [`dwcp_pieces`], so a stalled disk stops only its own
//! order. Control declares the parts on a Unix socket ([`dwcp_abi::ipc::swarm`]), and they keep running without it.
mod audit;
mod context;
mod control;
mod destination;
mod dialler;
mod downstream;
mod dry_run;
mod event_loop;
mod inbox;
mod limits;
mod link;
mod locations;
mod part;
mod poller;
mod pool;
mod probe;
mod queries;
mod storage;
mod stream;
mod upstream;
mod verify;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crate::connector::ConnectorHandle;
use crate::identity::Identity;
use crate::shared::SharedState;
pub use inbox::{SwarmInbox, Swarms};

/// What the thread needs from the rest of the dataplane.
pub struct Resources<'a> {
    /// Dials lanes.
    pub connector: ConnectorHandle,
    /// The configuration, the rate limits and the baselines.
    pub node: Arc<SharedState>,
    /// Signs manifests.
    pub identity: &'a Identity,
    /// The state directory.
    pub state: &'a Path,
    /// The runtime directory, which gets the socket.
    pub runtime: &'a Path,
}

/// Starts the thread, which runs until [`Swarms::stop`].
///
/// # Errors
/// Fails if the thread, its socket or its epoll instance cannot be created.
pub fn start(inbox: SwarmInbox, resources: Resources<'_>) -> io::Result<JoinHandle<()>> {
    let event_loop = event_loop::EventLoop::new(inbox, resources)?;
    thread::Builder::new().name("dwcp-swarm".to_owned()).spawn(move || event_loop.run())
}
