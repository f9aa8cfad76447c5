//! Reads that are served from the page cache or not at all. A worker without io_uring tries this before it hands a read
//! to a thread.
#![expect(unsafe_code, reason = "preadv2, which nix does not wrap")]

use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;

/// Reads as many bytes at `offset` as are cached, without waiting for storage (preadv2(2), `RWF_NOWAIT`).
///
/// # Errors
/// `EAGAIN` if the first byte is not cached, `EOPNOTSUPP` if the file system lacks the flag, or any error of a read.
pub fn read_cached(file: impl AsFd, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
    let offset = libc::off_t::try_from(offset).map_err(|_| Errno::EINVAL)?;
    let vector = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    let fd = file.as_fd().as_raw_fd();
    // SAFETY: the one vector describes `buffer`, which is exclusively borrowed for the call; the kernel keeps no
    // pointer.
    let count = unsafe { libc::preadv2(fd, &raw const vector, 1, offset, libc::RWF_NOWAIT) };
    Errno::result(count).map(isize::cast_unsigned)
}
