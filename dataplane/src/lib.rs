//! The dataplane: moves bytes. One pinned thread per core ([`worker`]), each with its own ring, engine and buffers;
//! helper threads for what blocks ([`jobs`] with their [`tree`]s, the [`door`] for new lanes); [`baselines`] that
//! differences are sent to; one thread for [`tunnel`]s; [`link`] to control; [`listeners`] that outlive the process;
//! programs' ends of [`streams`]; [`bpf`] programs in the kernel; [`dictionaries`] for small files; [`ways`] chooses how
//! bytes come in; a [`steady`] clock says what is old. [`node`] is what the threads share, [`logging`] what they say.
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
