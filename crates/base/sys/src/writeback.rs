//! Control over the writeback of one file (sync_file_range(2)). No call makes the file durable. Used by the
//! receiver of a tree.
#![expect(unsafe_code, reason = "sync_file_range, which nix does not wrap")]
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;

/// Starts writing the file's dirty pages, without waiting for them. A later `fsync` still reports their errors.
///
/// # Errors
/// The system's error.
pub fn start_writeback(file: impl AsFd) -> Result<(), Errno> {
    sync_range(file, WHOLE_FILE, libc::SYNC_FILE_RANGE_WRITE)
}

/// As [`start_writeback`], for a range that is not empty.
///
/// # Errors
/// The system's error.
pub fn start_writeback_of(file: impl AsFd, range: Range<u64>) -> Result<(), Errno> {
    sync_range(file, range, libc::SYNC_FILE_RANGE_WRITE)
}

/// Waits for the pages that are being written.
///
/// # Errors
/// A write has failed, and no other process has been told of that.
pub fn await_writeback(file: impl AsFd) -> Result<(), Errno> {
    sync_range(file, WHOLE_FILE, libc::SYNC_FILE_RANGE_WAIT_BEFORE)
}

fn sync_range(file: impl AsFd, range: Range<u64>, flags: libc::c_uint) -> Result<(), Errno> {
    let (offset, length) = (range.start.cast_signed(), (range.end - range.start).cast_signed());
    // SAFETY: the call takes no pointer, and the descriptor is borrowed for its duration.
    Errno::result(unsafe { libc::sync_file_range(file.as_fd().as_raw_fd(), offset, length, flags) }).map(drop)
}

/// The length 0 means the rest of the file.
const WHOLE_FILE: Range<u64> = 0..0;
