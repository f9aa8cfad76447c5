//! The dataplane, which moves all data.
//!
//! - [`worker`]: one pinned thread per core, each with its own proactor, engine and buffers.
//! - [`jobs`] and [`tree`]: helper threads for blocking file system work. [`streams`] connects jobs to clients' pipes.
//! - [`door`]: the connector, which establishes lanes. Its [`listeners`] survive a restart.
//! - [`baselines`] and [`dictionaries`]: reference data for deltas and for compressing small files.
//! - [`tunnel`]: one thread for all tunnelled connections.
//! - [`link`]: IPC with control.
//! - [`bpf`]: the eBPF programs.
//! - [`ways`]: selects the receive mode.
//! - [`steady`]: a clock for expiry that tolerates wall-clock jumps.
//! - [`node`]: the state that threads share. [`logging`] sets up their log.
pub mod baselines;
pub mod bpf;
pub mod dictionaries;
pub mod door;
pub mod features;
pub use dwcp_sys::identity;
pub mod jobs;
pub mod keeper;
pub mod link;
pub mod listeners;
pub mod logging;
pub mod node;
pub mod packs;
pub mod paths;
pub mod plan;
pub mod rdma;
pub mod record;
pub mod stalls;
pub mod steady;
pub mod streams;
pub mod tree;
pub mod tunnel;
pub mod ways;
pub mod worker;
