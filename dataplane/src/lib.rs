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
mod backoff;
pub mod bpf;
pub mod connector;
pub mod file_table;
pub mod kernel_features;
pub use dwcp_sys::identity;
pub mod clock_guard;
pub mod ipc;
pub mod jobs;
pub mod lane_pool;
pub mod listeners;
pub mod logging;
mod open_file;
pub mod pacing;
pub mod pack_table;
pub mod peer;
pub mod pipes;
pub mod rdma;
pub mod recv_mode;
pub mod runtime_config;
pub mod shared;
pub mod stalls;
pub mod tls_record;
pub mod tunnel;
pub mod worker;

use dwcp_baselines as baselines;
use dwcp_baselines::dictionaries;
use dwcp_fstree as tree;
