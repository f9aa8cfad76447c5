//! A temporary node, which `dwcp sync` runs for one command at each end. It is a dataplane inside the process that needs
//! it, without control. This crate has the node, the protocol between the ends, and all of the far end. The near end's
//! part is in `cli/src/sync_node`.
mod confinement;
mod descriptor_table;
mod directory;
mod empty_destination;
mod failure;
mod guests;
mod home;
mod host;
mod join;
pub mod link;
mod login_files;
pub mod message;
mod node;
mod paths;
pub mod pattern;
pub mod relay;
mod rings;
pub mod storage_concurrency;

pub use descriptor_table::grow_descriptor_table;
pub use directory::protecting_rules;
pub use dwcp_dataplane::sync_node::Providers;
pub use empty_destination::is_empty_destination;
pub use failure::Failure;
pub use home::HOME_OPTION;
pub use host::{NO_TERMINAL, SUBCOMMAND, serve};
pub use node::{Node, Setup};
pub use paths::NamedPaths;
pub use rings::Rings;
