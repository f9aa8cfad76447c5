//! Recognises a directory that holds the snapshots of `--retain`.
use std::os::fd::AsFd;

use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;

/// The subdirectory with the records of the snapshots.
pub const SNAPSHOT_RECORDS: &str = ".dwcp-snapshots";

pub(crate) fn has_snapshot_records(directory: impl AsFd) -> bool {
    fstatat(directory, SNAPSHOT_RECORDS, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok()
}
