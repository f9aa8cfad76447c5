//! Copies the content of one local file to another, and makes holes in a file.
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;

use dwcp_sys::reflink::clone_range;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use super::extents::holes;
use super::zero_pages::next_data;

/// Copies the first `size` bytes of `from` to a file that reads as zeros. Holes stay holes, and the files share their
/// blocks if the file system can do that.
pub(crate) fn copy_data(from: &OwnedFd, to: &OwnedFd, size: u64) -> Result<(), Errno> {
    copy_range(from, to, 0..size)?;
    let to = File::from(to.try_clone().map_err(errno_of)?);
    // A longer file has its resume map after the content.
    if to.metadata().map_err(errno_of)?.len() < size {
        to.set_len(size).map_err(errno_of)?;
    }
    Ok(())
}

/// Copies one range in the same way. It must start at a chunk's offset.
pub(crate) fn copy_range(
    from: &OwnedFd,
    to: &OwnedFd,
    Range { start, end }: Range<u64>,
) -> Result<(), Errno> {
    let to = File::from(to.try_clone().map_err(errno_of)?);
    let aligned = end - end % SHARED_ALIGNMENT;
    // A length of 0 would stand for the rest of the file.
    let is_shared = aligned > start && clone_range(from, &to, start, aligned - start).is_ok();
    let rest = if is_shared { aligned } else { start }..end;
    for_each_block(from, rest, |offset, block| to.write_all_at(block, offset).map_err(errno_of))
}

/// Turns the pages of zeros in the first `size` bytes of a file into holes.
pub(crate) fn punch_zero_pages(file: &OwnedFd, size: u64) -> Result<(), Errno> {
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    for_each_block(file, 0..size, |offset, block| {
        let mut zeros_start = 0;
        while (zeros_start as usize) < block.len() {
            let (data_start, data_end) = next_data(block, zeros_start);
            if data_start > zeros_start {
                let start = offset + u64::from(zeros_start);
                fallocate(file, flags, start as i64, i64::from(data_start - zeros_start))?;
            }
            zeros_start = data_end;
        }
        Ok(())
    })
}

/// Reads the blocks of a file that are not holes.
fn for_each_block(
    file: &OwnedFd,
    Range { start, end: size }: Range<u64>,
    mut handle: impl FnMut(u64, &[u8]) -> Result<(), Errno>,
) -> Result<(), Errno> {
    let reader = File::from(file.try_clone().map_err(errno_of)?);
    let mut buffer = vec![0; size.min(BLOCK_BYTES) as usize];
    for extent in holes(file, size, PAGE_BYTES) {
        let end = extent.offset + extent.length;
        for offset in (extent.offset.max(start)..end).step_by(BLOCK_BYTES as usize) {
            let block = &mut buffer[..(end - offset).min(BLOCK_BYTES) as usize];
            reader.read_exact_at(block, offset).map_err(errno_of)?;
            handle(offset, block)?;
        }
    }
    Ok(())
}

pub(super) fn errno_of(error: io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

/// The largest block size of XFS and btrfs.
const SHARED_ALIGNMENT: u64 = 64 << 10;
const PAGE_BYTES: u64 = 4096;
const BLOCK_BYTES: u64 = 1 << 20;
