//! Shares blocks between two files instead of copying them (`FICLONERANGE` in ioctl_ficlonerange(2)). Used by the
//! receiver for the unchanged ranges of a large file.
#![expect(unsafe_code, reason = "an ioctl that neither nix nor rustix wraps")]
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;

/// Makes `length` bytes at `offset` of `target` share the blocks at the same offset of `source`. Does nothing if
/// `length` is 0.
///
/// # Errors
/// `EOPNOTSUPP` or `EXDEV` if the files cannot share blocks, `EINVAL` if the range is not aligned to blocks, and the
/// errors of a write.
pub fn clone_range(source: impl AsFd, target: impl AsFd, offset: u64, length: u64) -> Result<(), Errno> {
    if length == 0 {
        // The kernel would clone everything up to the end of the source.
        return Ok(());
    }
    let range = libc::file_clone_range {
        src_fd: i64::from(source.as_fd().as_raw_fd()),
        src_offset: offset,
        src_length: length,
        dest_offset: offset,
    };
    // SAFETY: the request only reads one `file_clone_range`, which outlives the call. Both descriptors are borrowed, so
    // they are open.
    let result = unsafe { libc::ioctl(target.as_fd().as_raw_fd(), libc::FICLONERANGE, &raw const range) };
    Errno::result(result).map(drop)
}
