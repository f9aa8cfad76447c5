//! Reuses the buffers of pieces that are hashed or decompressed. The page faults of a new buffer cost more than its hash.
use std::sync::{Arc, Mutex, Weak};

use crate::lock;

/// The free buffers of one hasher or receiver. There are never more than were in use at one time.
#[derive(Debug, Default)]
pub(crate) struct Buffers(Arc<Mutex<Vec<Vec<u8>>>>);

/// The content of a piece. If it came from [`Buffers`] that still exist, it returns there when it is dropped.
#[derive(Default)]
pub(crate) struct Buffer {
    pub(crate) bytes: Vec<u8>,
    free: Weak<Mutex<Vec<Vec<u8>>>>,
}

impl Buffers {
    /// Returns a buffer of this length, with any content.
    pub(crate) fn take(&self, length: usize) -> Buffer {
        let reused = lock(&self.0).pop().filter(|bytes| bytes.capacity() >= length);
        let mut bytes = reused.unwrap_or_else(|| vec![0; length]);
        bytes.resize(length, 0);
        Buffer { bytes, free: Arc::downgrade(&self.0) }
    }

    /// Frees the buffers that are not in use.
    pub(crate) fn release(&self) {
        lock(&self.0).clear();
    }
}

impl From<Vec<u8>> for Buffer {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, free: Weak::new() }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(free) = self.free.upgrade() {
            lock(&free).push(std::mem::take(&mut self.bytes));
        }
    }
}
