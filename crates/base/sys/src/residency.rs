//! Finds out which pages of a file are in the page cache, without reading them. Used by the readers of source files.
#![expect(unsafe_code, reason = "cachestat and mincore, which nix does not wrap, and mmap")]
use std::num::NonZeroUsize;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::LazyLock;

use nix::errno::Errno;
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};
use nix::unistd::{SysconfVar, sysconf};

/// The size of a page.
#[must_use]
pub fn page_bytes() -> u64 {
    static BYTES: LazyLock<u64> =
        LazyLock::new(|| sysconf(SysconfVar::PAGE_SIZE).ok().flatten().map_or(4096, i64::unsigned_abs));
    *BYTES
}

/// The number of cached pages in a range of bytes (cachestat(2)). On overlayfs the result is always 0.
///
/// # Errors
/// `ENOSYS` before Linux 6.5, and `EPERM` if the caller neither owns the file nor may write to it.
pub fn count_cached(file: impl AsFd, range: &Range<u64>) -> Result<u64, Errno> {
    let request = [range.start, range.end - range.start];
    let mut counts = [0_u64; 5];
    let fd = file.as_fd().as_raw_fd();
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and the kernel keeps neither pointer.
    let result = unsafe { libc::syscall(SYS_CACHESTAT, fd, request.as_ptr(), counts.as_mut_ptr(), 0) };
    Errno::result(result).map(|_| counts[0])
}

/// Whether each page in a range of bytes is cached (mincore(2)). If the caller neither owns the file nor may write to
/// it, the kernel reports every page as cached.
///
/// # Errors
/// The range is empty or does not start at a page, or the file cannot be mapped.
pub fn cached_pages(file: impl AsFd, range: &Range<u64>) -> Result<Vec<bool>, Errno> {
    let length = NonZeroUsize::new((range.end - range.start) as usize).ok_or(Errno::EINVAL)?;
    let offset = range.start.cast_signed();
    let mut pages = vec![0_u8; length.get().div_ceil(page_bytes() as usize)];
    // SAFETY: the kernel chooses the address, and nothing accesses the mapping.
    let mapping = unsafe { mmap(None, length, ProtFlags::PROT_NONE, MapFlags::MAP_SHARED, file, offset) }?;
    // SAFETY: `pages` has one byte for each page of the mapping.
    let result = Errno::result(unsafe { libc::mincore(mapping.as_ptr(), length.get(), pages.as_mut_ptr()) });
    // SAFETY: this is the mapping from above, and no reference to it exists.
    unsafe { munmap(mapping, length.get()) }?;
    result.map(|_| pages.into_iter().map(|page| page & 1 == 1).collect())
}

/// include/uapi/asm-generic/unistd.h; x86-64 has the same number.
const SYS_CACHESTAT: libc::c_long = 451;
