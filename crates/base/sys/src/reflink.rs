//! Shares blocks between two files instead of copying them (`FICLONERANGE` in ioctl_ficlonerange(2)). Used by the
//! receiver for the unchanged ranges of a large file, and for the unchanged files of a release.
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

/// Makes two files of `length` bytes share the ranges in which they are equal (ioctl_fideduperange(2)). The kernel compares
/// them, so neither content changes.
///
/// # Errors
/// The file system cannot share blocks.
pub fn deduplicate(source: impl AsFd, target: impl AsFd, length: u64) -> Result<(), Errno> {
    for offset in (0..length).step_by(DEDUPE_BYTES as usize) {
        let mut range = DedupeRange {
            src_offset: offset,
            src_length: (length - offset).min(DEDUPE_BYTES),
            dest_count: 1,
            dest_fd: target.as_fd().as_raw_fd().into(),
            dest_offset: offset,
            ..DedupeRange::default()
        };
        // SAFETY: the request accesses the header and `dest_count` destinations, all of which are in `range`. Both
        // descriptors are borrowed, so they are open.
        Errno::result(unsafe { libc::ioctl(source.as_fd().as_raw_fd(), FIDEDUPERANGE, &raw mut range) })?;
        if range.status == -libc::EOPNOTSUPP {
            return Err(Errno::EOPNOTSUPP);
        }
    }
    Ok(())
}

/// A `file_dedupe_range` with one `file_dedupe_range_info`.
#[repr(C)]
#[derive(Default)]
struct DedupeRange {
    src_offset: u64,
    src_length: u64,
    dest_count: u16,
    reserved: [u16; 3],
    dest_fd: i64,
    dest_offset: u64,
    bytes_deduped: u64,
    status: i32,
    info_reserved: u32,
}

/// The size in the request is that of the header.
const FIDEDUPERANGE: libc::Ioctl = libc::_IOWR::<[u64; 3]>(0x94, 54);
/// Some file systems handle no more than this in one call.
const DEDUPE_BYTES: u64 = 16 << 20;
