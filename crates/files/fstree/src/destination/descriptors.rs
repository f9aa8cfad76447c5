//! The descriptors that all receivers of the process may hold for files and directories that wait for a flush. More
//! descriptors allow larger batches, but a receiver works without any, so the rest of the process keeps most of its
//! limit.
use nix::sys::resource::{Resource, getrlimit};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The right to hold one descriptor. Dropping it returns the right.
#[derive(Debug)]
pub(crate) struct Permit(());

impl Permit {
    /// Returns `None` if all permits are in use.
    pub(crate) fn take() -> Option<Self> {
        // Relaxed: the counter guards no data.
        let taken = AVAILABLE.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        taken.is_ok().then(|| Self(()))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        AVAILABLE.fetch_add(1, Ordering::Relaxed);
    }
}

static AVAILABLE: LazyLock<AtomicU64> = LazyLock::new(|| {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
    AtomicU64::new((limit.saturating_sub(RESERVED) / 4 * 3).min(PERMITS_MAX))
});

/// Descriptors that stay free for lanes, large files and everything else.
const RESERVED: u64 = 4096;
const PERMITS_MAX: u64 = 32_768;
