//! The atomic types used for shared memory: the real ones, or loom's in this module's loom tests. All of [`crate::shm`]
//! imports them from here.
#[cfg(not(all(loom, test)))]
pub(super) use core::sync::atomic::fence;
#[cfg(not(all(loom, test)))]
pub use core::sync::atomic::{AtomicU64, Ordering};
#[cfg(all(loom, test))]
pub(super) use loom::sync::atomic::fence;
#[cfg(all(loom, test))]
pub use loom::sync::atomic::{AtomicU64, Ordering};

/// Memory shared between two processes, as atomic words. An implementation must keep the memory mapped and its size
/// fixed.
pub trait Memory {
    /// The words. Every call returns the same slice.
    fn words(&self) -> &[AtomicU64];
}

impl Memory for &[AtomicU64] {
    fn words(&self) -> &[AtomicU64] {
        self
    }
}
