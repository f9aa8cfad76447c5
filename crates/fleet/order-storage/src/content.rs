//! Reads the content of a piece from files. Nothing here is verified; callers compare the result with the manifest.
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt as _;

use dwcp_abi::wire::EntryHeader;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::stat::fstat;

use crate::manifest::{Extent, Piece};

/// Pairs each extent of a piece with its part of the piece's content.
pub(crate) fn split<'a>(
    piece: &'a Piece<'a>,
    mut plain: &'a mut [u8],
) -> Vec<(&'a Extent<'a>, &'a mut [u8])> {
    piece
        .extents
        .iter()
        .map_while(|extent| Some((extent, plain.split_off_mut(..extent.range.len())?)))
        .collect()
}

/// Fills `out` from an offset. Returns false if the file ends first.
pub(crate) fn fill(file: &File, out: &mut [u8], offset: u64) -> io::Result<bool> {
    match file.read_exact_at(out, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        other => other.map(|()| true),
    }
}

/// Whether a file has the entry's size.
pub(crate) fn has_size(file: impl AsFd, header: &EntryHeader) -> bool {
    fstat(file).is_ok_and(|stat| stat.st_size.unsigned_abs() == header.size)
}

/// Whether a file has the entry's size and mtime.
pub(crate) fn has_size_and_time(file: impl AsFd, header: &EntryHeader) -> bool {
    let expected = (header.size, header.mtime_s, i64::from(header.mtime_ns));
    fstat(file).is_ok_and(|stat| (stat.st_size.unsigned_abs(), stat.st_mtime, stat.st_mtime_nsec) == expected)
}

/// Whether a file has the entry's size, and its mtime as far as any file system stores it. This only selects the files
/// whose content is compared. The receiver that keeps one knows the real granularity.
pub(crate) fn may_be_unchanged(file: impl AsFd, header: &EntryHeader) -> bool {
    /// The granularity of FAT.
    const COARSEST_TIME_S: u64 = 2;
    fstat(file).is_ok_and(|stat| {
        stat.st_size.unsigned_abs() == header.size
            && stat.st_mtime.abs_diff(header.mtime_s) <= COARSEST_TIME_S
    })
}

/// Drops an extent from the page cache, so that the next read shows what the disk holds. After a failed writeback, the
/// cache still serves data that never reached the disk.
pub(crate) fn drop_cached(file: impl AsFd, extent: &Extent<'_>) -> nix::Result<()> {
    // The kernel ignores partial pages, and a length of 0 extends to the end of the file.
    let is_last = extent.offset + extent.range.len() as u64 == extent.entry.header.size;
    let length = if is_last { 0 } else { extent.range.len() as i64 };
    posix_fadvise(file, extent.offset as i64, length, PosixFadviseAdvice::POSIX_FADV_DONTNEED)
}
