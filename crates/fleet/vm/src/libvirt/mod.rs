//! One host's side of `dwcp vm`. Both ends run a [`Host`], and the far one gets its [`Request`]s through ssh. Every call
//! blocks.
mod backup;
mod block_job;
mod checkpoint;
mod companion;
mod definition;
mod domain;
mod drill;
mod edit;
mod export;
mod files;
mod fitness;
mod host;
pub mod migration;
mod nbd;
mod observe;
mod overlays;
mod path_map;
mod plan;
mod scratch;
mod server;
mod side_files;
mod sockets;
mod sources;
mod stage;
pub mod start_hook;
mod state;
mod survey;
mod virsh;

pub use drill::{Drill, Signs};
pub use export::Export;
pub use host::Host;
pub use observe::guests;
pub use path_map::PathMap;
pub use server::{PROTOCOL, Request, Response, Server};
pub use sockets::{Directory, Sockets};
pub use sources::Transfer;
pub use survey::{Needs, Survey};

/// A number that no other command has.
#[must_use]
pub fn random() -> u64 {
    use std::hash::BuildHasher as _;
    // The standard library takes the keys of its hasher from the kernel's generator.
    std::hash::RandomState::new().hash_one(std::time::SystemTime::now())
}
