//! Reads a file from its storage instead of the page cache, so that a comparison finds a disk that holds wrong bytes.
//!
//! Dropping the cache is not enough, because the kernel keeps dirty and mapped pages (posix_fadvise(2)). A direct read
//! writes dirty pages back first, and ignores mapped ones.
use std::os::fd::OwnedFd;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::uio::pread;
use nix::unistd::fdatasync;

use super::caches::drop_pages;

/// The alignment of a direct read's buffer, offset and length. It suits sectors of up to this size.
pub(crate) const ALIGNMENT: usize = 4096;

/// Calls `read`, which must use [`fill`], while the file bypasses the cache. No other thread may use the descriptor.
pub(crate) fn bypassing_cache<T>(file: &OwnedFd, read: impl Fn() -> Result<T, Errno>) -> Result<T, Errno> {
    // Some file systems serve a direct read from the cache, as btrfs does for compressed data.
    drop_pages(file);
    let flags = OFlag::from_bits_retain(fcntl(file, FcntlArg::F_GETFL)?);
    let direct = fcntl(file, FcntlArg::F_SETFL(flags | OFlag::O_DIRECT)).and_then(|_| read());
    fcntl(file, FcntlArg::F_SETFL(flags))?;
    if !matches!(direct, Err(Errno::EINVAL | Errno::EOPNOTSUPP)) {
        return direct;
    }
    // The file system has no direct I/O, or needs a coarser alignment.
    match fdatasync(file) {
        // A file system that cannot flush has no dirty pages.
        Ok(()) | Err(Errno::EINVAL | Errno::EROFS | Errno::ENOSYS | Errno::EOPNOTSUPP) => {}
        Err(errno) => return Err(errno),
    }
    drop_pages(file);
    read().inspect(|_| drop_pages(file))
}

/// Reads `length` bytes at an aligned offset into a part of `buffer`, which needs twice [`ALIGNMENT`] to spare. Returns
/// `None` if the file ends first.
pub(crate) fn fill<'a>(
    file: &OwnedFd,
    buffer: &'a mut [u8],
    offset: u64,
    length: usize,
) -> Result<Option<&'a [u8]>, Errno> {
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    let aligned = &mut buffer[start..][..length.next_multiple_of(ALIGNMENT)];
    let mut filled = 0;
    while filled < length {
        match pread(file, &mut aligned[filled..], (offset + filled as u64).cast_signed()) {
            Ok(0) => return Ok(None),
            Ok(count) => filled += count,
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(Some(&aligned[..length]))
}
