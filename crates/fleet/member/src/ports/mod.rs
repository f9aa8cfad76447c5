//! The core's only ways to the outside. It reads tables in memory through [`Host`] and [`Replica`]. Whatever takes time,
//! or changes a disk or another node, is an [`Output`].
mod cluster;
mod dataplane;
mod gossip;
mod host;
mod output;

pub use cluster::Replica;
pub(crate) use cluster::{Cluster, LocalMember};
pub use dataplane::Query;
pub(crate) use dataplane::Swarms;
pub(crate) use gossip::Facts;
pub use gossip::{Gossip, OLDEST_VERSION, SILENT_AFTER};
pub use host::{Host, Links, PartTable};
pub(crate) use output::Outbox;
pub use output::{
    AuditEntry, Completion, FileChange, FileRequest, HookFailure, HookRun, OutgoingCall, Output, Reply,
    Trouble, Work,
};
