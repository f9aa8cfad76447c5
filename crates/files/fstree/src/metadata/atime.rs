//! `--atimes`: the access time of a regular file, which travels as an extension record.
use std::os::fd::AsFd;

use dwcp_abi::wire::{AccessTime, EntryExtension, extension_records};
use nix::errno::Errno;
use nix::sys::stat::{FileStat, UtimensatFlags, futimens, utimensat};
use nix::sys::time::TimeSpec;

/// The record of a file's access time.
pub(crate) fn record(stat: &FileStat) -> EntryExtension<'static> {
    let nanoseconds = u32::try_from(stat.st_atime_nsec).unwrap_or(0);
    EntryExtension::AccessTime(AccessTime { seconds: stat.st_atime, nanoseconds })
}

/// The access time in an entry's records.
pub(crate) fn of(extra: &[u8]) -> Option<TimeSpec> {
    extension_records(extra).find_map(|record| {
        let Ok(EntryExtension::AccessTime(time)) = record else { return None };
        // Larger values have special meanings for utimensat(2).
        Some(TimeSpec::new(time.seconds, time.nanoseconds.min(999_999_999).into()))
    })
}

/// Sets a file's access time if its entry has one. Call this after the mtime is set, which also sets the access time.
pub(crate) fn set(file: impl AsFd, extra: &[u8]) {
    log_failure(of(extra).map(|time| futimens(file, &time, &TimeSpec::UTIME_OMIT)));
}

/// As [`set`], for a file that is not open.
pub(crate) fn set_by_name(parent: impl AsFd, leaf: &[u8], extra: &[u8]) {
    let no_follow = UtimensatFlags::NoFollowSymlink;
    log_failure(of(extra).map(|time| utimensat(parent, leaf, &time, &TimeSpec::UTIME_OMIT, no_follow)));
}

/// A file system that refuses this call also refuses to set the mtime, which the job's result reports.
fn log_failure(result: Option<Result<(), Errno>>) {
    if let Some(Err(errno)) = result {
        tracing::debug!(%errno, "cannot set the access time of a file");
    }
}
