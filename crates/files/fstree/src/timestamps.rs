//! The timestamps that the receiver sets on a file.
use dwcp_abi::wire::EntryHeader;
use nix::sys::time::TimeSpec;

/// The atime that is set along with an mtime. With `UTIME_OMIT`, file systems that use libfuse 2, such as exfat-fuse,
/// ignore the call and report success.
pub(crate) const ATIME: TimeSpec = TimeSpec::UTIME_NOW;

/// The mtime in a header.
pub(crate) fn mtime(header: &EntryHeader) -> TimeSpec {
    TimeSpec::new(header.mtime_s, i64::from(header.mtime_ns))
}
