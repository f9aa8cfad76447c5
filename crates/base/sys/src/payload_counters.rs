//! Process-wide counters of how payload moves through memory. Any thread may add to them without a lock, and the
//! dataplane publishes them in its node statistics.
use std::sync::atomic::{AtomicU64, Ordering};

/// Payload bytes that were copied unchanged in user space. The output of a cipher or a codec is not a copy, and frame
/// headers are not payload.
pub static COPIED: ByteCounter = ByteCounter::new();
/// Bytes that were read with `O_DIRECT`.
pub static DIRECT_READ: ByteCounter = ByteCounter::new();
/// Bytes that were written with `O_DIRECT`.
pub static DIRECT_WRITTEN: ByteCounter = ByteCounter::new();

/// Copies payload, and counts it in [`COPIED`]. Panics if the lengths differ.
pub fn copy_payload(to: &mut [u8], from: &[u8]) {
    to.copy_from_slice(from);
    COPIED.add(from.len());
}

/// A counter with a cache line of its own. It uses relaxed ordering, because it publishes no other data.
#[derive(Debug)]
#[repr(align(64))]
pub struct ByteCounter(AtomicU64);

impl ByteCounter {
    const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Adds to the counter.
    pub fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The sum since the process started.
    pub fn total(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
