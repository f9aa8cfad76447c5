//! Compares the status of a file at the destination with its entry in the manifest.
use std::os::fd::AsFd;

use dwcp_abi::wire::EntryHeader;
use nix::sys::stat::fstat;

/// Whether a file has the entry's size.
pub(super) fn has_size(file: impl AsFd, header: &EntryHeader) -> bool {
    fstat(file).is_ok_and(|stat| stat.st_size.unsigned_abs() == header.size)
}

/// Whether a file has the entry's size, and its mtime as far as any file system stores it. This only selects the files
/// whose content is compared. The receiver that keeps one knows the real granularity.
pub(super) fn may_be_unchanged(file: impl AsFd, header: &EntryHeader) -> bool {
    /// The granularity of FAT.
    const COARSEST_TIME_S: u64 = 2;
    fstat(file).is_ok_and(|stat| {
        stat.st_size.unsigned_abs() == header.size
            && stat.st_mtime.abs_diff(header.mtime_s) <= COARSEST_TIME_S
    })
}
