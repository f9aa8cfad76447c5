//! The resource limits of this process (getrlimit(2)), for the queues and batches that must shrink to fit them.
use std::sync::LazyLock;

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};

use crate::process::effective_capabilities;

/// The limit on open files. It is read once, so a process that raises it must do that first.
#[must_use]
pub fn open_files() -> u64 {
    static LIMIT: LazyLock<u64> = LazyLock::new(|| soft(Resource::RLIMIT_NOFILE));
    *LIMIT
}

/// Scales a bound on descriptors to this process's limit on open files.
#[must_use]
pub fn descriptors(usual: usize) -> usize {
    descriptors_within(usual, open_files())
}

/// Scales a bound on descriptors to a limit on open files. The result is between 1 and `usual`.
#[must_use]
pub fn descriptors_within(usual: usize, open_files: u64) -> usize {
    let spare = open_files.min(OPEN_FILES_AMPLE).saturating_sub(OPEN_FILES_FIXED);
    let scaled = usual as u64 * spare / (OPEN_FILES_AMPLE - OPEN_FILES_FIXED);
    scaled.max(1) as usize
}

/// The lower of `ulimit -v` and `ulimit -d`. Both count buffers and stacks, whether or not they are touched.
#[must_use]
pub fn mapped_bytes() -> u64 {
    soft(Resource::RLIMIT_AS).min(soft(Resource::RLIMIT_DATA))
}

/// Whether `RLIMIT_MEMLOCK` is finite and applies to the calling thread.
pub(crate) fn is_locked_memory_limited() -> bool {
    let is_exempt = effective_capabilities().is_ok_and(|capabilities| capabilities & CAP_IPC_LOCK != 0);
    !is_exempt && soft(Resource::RLIMIT_MEMLOCK) != RLIM_INFINITY
}

pub(crate) fn soft(resource: Resource) -> u64 {
    getrlimit(resource).map_or(u64::MAX, |(soft, _)| soft)
}

/// include/uapi/linux/capability.h
const CAP_IPC_LOCK: u32 = 1 << 14;
/// With this limit, all usual bounds of one transfer can be reached at the same time.
const OPEN_FILES_AMPLE: u64 = 2048;
/// The descriptors that a transfer needs regardless of its bounds.
const OPEN_FILES_FIXED: u64 = 64;
