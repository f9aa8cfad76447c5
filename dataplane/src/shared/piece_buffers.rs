//! Buffers for the pieces of orders. They pass between workers and storage threads, and are reused, so that a piece
//! costs neither an allocation nor page faults.
use std::ops::{Deref, DerefMut};

use crossbeam_channel::{Receiver, Sender, bounded};

/// The buffers that are not in use.
pub struct PieceBuffers {
    free: Receiver<Vec<u8>>,
    returns: Sender<Vec<u8>>,
}

/// A buffer that returns to its [`PieceBuffers`] when it is dropped.
pub struct PieceBuffer {
    bytes: Vec<u8>,
    returns: Sender<Vec<u8>>,
}

impl Default for PieceBuffers {
    fn default() -> Self {
        let (returns, free) = bounded(FREE_MAX);
        Self { free, returns }
    }
}

impl PieceBuffers {
    /// Returns a buffer with a capacity of at least `bytes`. It may still hold an earlier piece, because clearing it
    /// would cost as much as filling it.
    #[must_use]
    pub fn take(&self, bytes: usize) -> PieceBuffer {
        let free = if bytes >= REUSED_BYTES_MIN { self.free.try_recv().ok() } else { None };
        // A much larger buffer would defeat the limits on the memory of pieces.
        let fitting = free.filter(|free| (bytes..=4 * bytes).contains(&free.capacity()));
        // The sizes of pieces are powers of two, so rounding lets the buffer take any other piece of its order.
        let capacity = bytes.saturating_sub(HEADERS_BYTES).next_power_of_two() + HEADERS_BYTES;
        let bytes = fitting.unwrap_or_else(|| Vec::with_capacity(capacity));
        PieceBuffer { bytes, returns: self.returns.clone() }
    }

    /// Frees the buffers that are not in use.
    pub fn release(&self) {
        self.free.try_iter().for_each(drop);
    }
}

impl Deref for PieceBuffer {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for PieceBuffer {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}

impl Drop for PieceBuffer {
    fn drop(&mut self) {
        if self.bytes.capacity() >= REUSED_BYTES_MIN {
            // If enough buffers are free, this one is deallocated.
            drop(self.returns.try_send(std::mem::take(&mut self.bytes)));
        }
    }
}

const FREE_MAX: usize = 16;
const HEADERS_BYTES: usize = 1024;
/// The allocator handles smaller items well.
const REUSED_BYTES_MIN: usize = 16 << 10;
