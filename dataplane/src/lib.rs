//! The dataplane, which moves all data.
//!
//! - [`worker`]: one pinned thread per core, each with its own proactor, engine and buffers.
//! - [`jobs`]: threads for blocking file system work ([`dwcp_fstree`], [`dwcp_baselines`]). [`pipes`] connects stream
//!   jobs to their clients.
//! - [`connector`]: establishes lanes. Its [`listeners`] survive a restart.
//! - [`tunnel`]: one thread for all tunnelled connections.
//! - [`swarm`]: one thread that decides which pieces of orders the workers send and request.
//! - [`ipc`]: the connection to control, or to the program that embeds the dataplane.
//! - [`bpf`]: the eBPF programs.
//! - [`recv_mode`]: selects the receive mode.
//! - [`clock_guard`]: a clock for expiry that tolerates wall-clock jumps.
//! - [`temporary`]: the settings of a node that `dwcp sync` starts for one run.
//! - [`shared`]: the state and the messages that threads share. [`logging`] sets up their log.
mod backoff;
pub mod bpf;
pub mod connector;
pub mod current_file;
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
mod process;
pub mod rdma;
pub mod recv_mode;
pub mod runtime_config;
pub mod shared;
pub mod stalls;
pub mod swarm;
mod tcp_control;
pub mod temporary;
pub mod tls_record;
pub mod tunnel;
pub mod worker;

pub use process::prepare_process;

use dwcp_baselines as baselines;
use dwcp_baselines::dictionaries;
use dwcp_fstree as tree;
