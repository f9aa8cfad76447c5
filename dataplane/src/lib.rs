//! The dataplane, which moves all data.
//!
//! - [`worker`]: one pinned thread per core, each with its own proactor, engine and buffers.
//! - [`jobs`]: threads for blocking file system work ([`dwcp_fstree`], [`dwcp_baselines`]). [`pipes`] connects stream
//!   jobs to their clients.
//! - [`connector`]: establishes lanes. [`network`] has what all lanes need.
//! - [`tunnel`]: one thread for all tunnelled connections.
//! - [`swarm`]: one thread that decides which pieces of orders the workers send and request.
//! - [`ipc`]: the connection to control, or to the program that embeds the dataplane.
//! - [`bpf`]: the eBPF programs.
//! - [`files`]: the files and packs that job threads share with the workers.
//! - [`temporary`]: the settings of a node that `dwcp sync` starts for one run.
//! - [`shared`]: the state and the messages that threads share.
//! - [`process`]: the limits, the log and the kernel features of the process.
#[cfg_attr(not(feature = "ebpf"), path = "bpf/absent.rs")]
pub mod bpf;
pub mod connector;
pub mod files;
pub mod ipc;
pub mod jobs;
pub mod network;
pub mod pacing;
pub mod pipes;
pub mod process;
pub mod runtime_config;
pub mod shared;
pub mod swarm;
pub mod sync_node;
pub mod tls_record;
pub mod tunnel;
pub mod worker;

pub use dwcp_sys::identity;
pub use process::prepare_process;

use dwcp_baselines as baselines;
use dwcp_baselines::dictionaries;
use dwcp_fstree as tree;
