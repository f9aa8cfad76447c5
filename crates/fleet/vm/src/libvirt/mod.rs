//! One host's side of `dwcp vm`. Both ends run a [`Host`], and the far one gets its [`Request`]s through ssh. Every call
//! blocks.
mod block_job;
mod definition;
mod fitness;
mod host;
pub mod migration;
mod overlays;
mod path_map;
mod sockets;
mod stage;
mod state;
mod survey;
mod virsh;

use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::decide::{Action, View};
pub use definition::Definition;
pub use host::{Host, guests};
pub use path_map::PathMap;
pub use sockets::{Directory, Sockets};
pub use survey::{Needs, Survey, Transfer};

/// A request to the far host. It travels as JSON, so a change needs a new [`PROTOCOL`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The first request, which locks the guest until the connection ends.
    Open {
        /// The guest's name.
        guest: String,
        /// The sockets of this connection.
        sockets: Sockets,
        /// How long to wait for the lock.
        patience_ms: u64,
    },
    /// Performs the actions.
    Act(Vec<Action>),
    /// Checks that the host can take the guest.
    Check(Box<Needs>),
}

/// The far host's view after a request.
pub type Response = Result<View, Problem>;

/// Serves the requests of one connection.
#[derive(Default)]
pub struct Server {
    /// The directory of the sockets is removed before the lock is released.
    open: Option<(sockets::Directory, Host)>,
}

impl Server {
    /// Performs one request.
    ///
    /// # Errors
    /// The request was refused or has failed.
    pub fn handle(&mut self, request: Request) -> Response {
        match (request, &self.open) {
            (Request::Open { guest, sockets, patience_ms }, None) => {
                // The near host has created this directory under a random name.
                if sockets.exist() {
                    return Err(Problem::refusal("the destination is this host", "name another host"));
                }
                let host = Host::open(&guest, std::time::Duration::from_millis(patience_ms), || {})?;
                let directory = sockets.serve(&host)?;
                self.open.insert((directory, host)).1.act(&[])
            }
            (Request::Act(actions), Some((_, host))) => host.act(&actions),
            (Request::Check(needs), Some((_, host))) => {
                let view = host.act(&[])?;
                fitness::check(host, &view, &needs).map(|()| view)
            }
            _ => Err(Problem::failure("the requests have arrived in an unexpected order")),
        }
    }
}

/// A number that no other command has.
#[must_use]
pub fn random() -> u64 {
    use std::hash::BuildHasher as _;
    // The standard library takes the keys of its hasher from the kernel's generator.
    std::hash::RandomState::new().hash_one(std::time::SystemTime::now())
}

/// The version of the requests.
pub const PROTOCOL: u32 = 1;
