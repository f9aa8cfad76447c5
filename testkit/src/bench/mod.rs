//! The directories, data and servers that only the benchmarks need.
pub mod corpus;
mod disk_image;
pub mod payload;
mod scratch;
mod servers;
mod ssh_server;
mod volume;

pub use scratch::Scratch;
pub use servers::{RsyncDaemon, await_listener, serve, start_dataplane};
pub use ssh_server::SshServer;
pub use volume::Volume;
