//! The limits and allocator settings of a process that runs a dataplane.
pub mod kernel_features;
pub mod logging;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Adapts this process to a dataplane. Call it before the dataplane starts.
pub fn prepare_process() {
    dwcp_sys::process::survive_file_size_limit();
    // Return large allocations, such as baselines, to the kernel when they are freed. Pack buffers are smaller and
    // reused.
    dwcp_sys::process::return_allocations_from(2 << 20);
    // The usual soft limit of 1024 open files protects programs that use select(2). Small files are received faster if
    // thousands of them can stay open until their flush.
    let limits = getrlimit(Resource::RLIMIT_NOFILE);
    if let Err(errno) = limits.and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard)) {
        tracing::debug!(%errno, "cannot raise the limit of open files");
    }
}
