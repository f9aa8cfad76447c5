//! The swarm thread decides which pieces of orders this node requests and sends, with one [`dwcp_swarm::Swarm`] per
//! order. It moves no data. The workers run its lanes, and each part has threads that call [`dwcp_order_storage`], so a stalled
//! disk stops only its own order.
//!
//! Control declares the parts on a Unix socket ([`dwcp_abi::ipc::swarm`]), and they keep running without it.
mod arrivals;
mod audit;
mod context;
mod control;
mod destination;
mod downstream;
mod dry_run;
mod event_loop;
mod inbox;
mod lane;
mod link;
mod locations;
mod part;
mod pins;
mod pool;
mod preconnect;
mod probe;
mod queries;
mod recall;
mod recent_scan;
mod releases;
mod storage;
mod stream;
mod upstream;
mod verify;
mod versions;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crate::identity::Identity;
use crate::shared::SharedState;
pub use inbox::{SwarmInbox, Swarms};
pub(crate) use lane::FIELDS_BYTES_MAX;
pub(crate) use stream::{PREFIX_BYTES, write_message};

/// What the thread needs from the rest of the dataplane.
pub struct Resources<'a> {
    /// The configuration, the workers and the baselines.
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
/// Fails if the thread or its socket cannot be created.
pub fn start(inbox: SwarmInbox, resources: Resources<'_>) -> io::Result<JoinHandle<()>> {
    let event_loop = event_loop::EventLoop::new(inbox, resources)?;
    thread::Builder::new().name("dwcp-swarm".to_owned()).spawn(move || event_loop.run())
}
