//! Positional reads, for code that reads sources, targets and plain files alike.
use std::os::fd::OwnedFd;

use dwcp_sys::fs::read_full;
use nix::errno::Errno;

/// Bytes that can be read at any offset. A read may block.
pub trait ReadAt {
    /// Reads until the buffer is full or the data ends, and returns the number of bytes.
    ///
    /// # Errors
    /// The storage's error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno>;
}

impl ReadAt for OwnedFd {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
        read_full(self, buffer, offset)
    }
}
