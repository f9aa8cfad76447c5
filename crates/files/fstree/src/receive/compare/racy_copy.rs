//! Recognises a copy whose coarse mtime proves nothing, because it was made in the tick in which its source was written.
//! A second write in that tick would give the source an mtime that the destination stores as the same value. As git does
//! (Documentation/technical/racy-git.txt), the quick check distrusts such a file. Its next copy is younger, and is trusted.
use nix::sys::stat::FileStat;
use rustix::fs::{AtFlags, StatxFlags, statx};

use dwcp_abi::wire::Entry;

use crate::destination::dir_cache::Directory;
use crate::metadata::atime;
use crate::paths::regular::is_unchanged;
use crate::timestamps::{SECOND_NS, nanoseconds};

/// Whether the file `leaf`, whose mtime is not exactly that of `entry`, may be the copy of an earlier write.
pub(super) fn is_racy(parent: &Directory, leaf: &[u8], stat: &FileStat, entry: &Entry<'_>) -> bool {
    // A finer unit is shorter than the tick of the source's clock, for whose end the sender waits.
    let is_coarse = stat.st_mtime_nsec % EXFAT_TICK_NS == 0;
    if !is_coarse || !is_unchanged(stat, &parent.as_stored(&entry.header, stat)) {
        return false;
    }
    let Some(copied_ns) = copied_ns(parent, leaf, stat, entry) else { return false };
    let tick_ns = if stat.st_mtime_nsec == 0 { FAT_TICK_NS } else { EXFAT_TICK_NS.into() };
    // The limit also applies to the other side, so that an mtime in the future does not cause a copy in every run.
    (copied_ns - nanoseconds((stat.st_mtime, stat.st_mtime_nsec))).abs() < tick_ns + MARGIN_NS
}

/// When a copy was made. The ctime cannot tell, because FAT, exFAT and SFTP report the mtime in its place.
fn copied_ns(parent: &Directory, leaf: &[u8], stat: &FileStat, entry: &Entry<'_>) -> Option<i128> {
    if let Ok(found) = statx(parent, leaf, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BTIME)
        && found.stx_mask & StatxFlags::BTIME.bits() != 0
    {
        return Some(nanoseconds((found.stx_btime.tv_sec, found.stx_btime.tv_nsec.into())));
    }
    // The atime says nothing if `--atimes` has copied it from the source, or if it merely repeats the mtime.
    if atime::of(entry.extra).is_some() || !parent.has_atime() {
        return None;
    }
    // FUSE has no birth time. The receiver has set the atime to the present when it set the mtime.
    Some(nanoseconds((stat.st_atime, stat.st_atime_nsec)))
}

const EXFAT_TICK_NS: i64 = 10_000_000;
/// This also covers the file systems that store whole seconds.
const FAT_TICK_NS: i128 = 2 * SECOND_NS;
/// Allows for the time between the sender's read and the creation of the copy, and for the difference of their clocks.
const MARGIN_NS: i128 = 2 * SECOND_NS;
