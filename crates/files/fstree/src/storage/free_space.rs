//! Checks that a disk has space for a large file, or for the rest of it, so that an attempt fails before its first byte
//! and not hours later. The check runs only if its result is reliable: a file system that compresses or shares blocks
//! can hold more than it reports.
use dwcp_abi::wire::{EntryExtension, extension_records};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, TMPFS_MAGIC, XFS_SUPER_MAGIC, fstatfs};
use nix::sys::statvfs::fstatvfs;
use std::os::fd::OwnedFd;
use std::thread;
use std::time::Duration;

/// Smaller files are not checked, because writing them fails soon enough.
pub(crate) const CHECKED_BYTES_MIN: u64 = 64 << 20;
/// Space of recently deleted files may become free with a delay; XFS releases it in the background. A job pauses for
/// that at most this many times in total.
const PAUSES_MAX: u32 = 5;
const PAUSE: Duration = Duration::from_millis(100);

/// The free-space check of one job.
#[derive(Debug)]
pub(crate) struct FreeSpaceCheck {
    pauses_left: u32,
}

impl Default for FreeSpaceCheck {
    fn default() -> Self {
        Self { pauses_left: PAUSES_MAX }
    }
}

impl FreeSpaceCheck {
    /// Returns an error message if a file that holds `held` bytes cannot grow to `size`, given its records `extra`. The
    /// check is skipped if it needs fewer than `checked_min` bytes.
    pub(crate) fn lacking(
        &mut self,
        file: &OwnedFd,
        size: u64,
        held: u64,
        checked_min: u64,
        extra: &[u8],
    ) -> Option<String> {
        // The receiver skips every page of zeros in a sparse file, so the sender's allocation is no lower bound.
        if needed(size, extra) != Some(size) {
            return None;
        }
        let needed = size.saturating_sub(held);
        if needed < checked_min {
            return None;
        }
        loop {
            let (free, total) = free(file)?;
            if needed <= free.saturating_add(free / 20) {
                return None;
            }
            if self.pauses_left == 0 || needed > total {
                let (needed, free) = (shown(needed), shown(free));
                let received = match held {
                    0 => String::new(),
                    held => format!(" in addition to the {} already received", shown(held)),
                };
                return Some(format!(
                    "needs {needed}{received}, and {free} are free at the receiver: free some space there"
                ));
            }
            self.pauses_left -= 1;
            thread::sleep(PAUSE);
        }
    }
}

/// Returns an error message if the file system of a destination certainly cannot hold `needed` more bytes.
#[must_use]
pub fn lacks_space(destination: &OwnedFd, needed: u64) -> Option<String> {
    FreeSpaceCheck::default().lacking(destination, needed, 0, 1, &[])
}

/// The most bytes that the file will occupy. `None` if that is unknown, because the source has preallocated holes that take
/// no space here.
pub(crate) fn needed(size: u64, extra: &[u8]) -> Option<u64> {
    let allocated = extension_records(extra).map_while(Result::ok).find_map(|extra| match extra {
        EntryExtension::Allocated(bytes) => Some(bytes),
        _ => None,
    });
    allocated.map_or(Some(size), |bytes| (bytes < size).then_some(bytes))
}

/// The free bytes, including root's reserve, and the total bytes of a file's disk. This queries the file, because for a
/// directory ext4 and XFS report the quota, and a soft quota may be exceeded.
fn free(file: &OwnedFd) -> Option<(u64, u64)> {
    let kind = fstatfs(file).ok()?.filesystem_type();
    let disk = fstatvfs(file).ok()?;
    // A tmpfs without a size limit reports no blocks.
    let is_reliable = matches!(kind, EXT4_SUPER_MAGIC | XFS_SUPER_MAGIC | TMPFS_MAGIC) && disk.blocks() > 0;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    is_reliable.then(|| (bytes(disk.blocks_free()), bytes(disk.blocks())))
}

pub(crate) fn shown(bytes: u64) -> String {
    let units = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB")];
    let (unit, name) = units.into_iter().find(|(unit, _)| bytes >= *unit).unwrap_or((1_000_000, "MB"));
    format!("{}.{} {name}", bytes / unit, bytes % unit / (unit / 10))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::entry_extensions::ExtraList;

    #[test]
    fn holes_need_no_space() {
        let needed_with = |allocated| {
            let mut records = ExtraList::default();
            records.push(&EntryExtension::Allocated(allocated));
            needed(1000, records.as_bytes())
        };
        assert_eq!(needed(1000, b""), Some(1000));
        assert_eq!([10, 1000, 1004].map(needed_with), [Some(10), None, None]);
    }

    #[test]
    fn sizes_are_shown_with_one_decimal() {
        let sizes = [0, 67_108_864, 200_000_000_000, 1_899_999_999_999].map(shown);
        assert_eq!(sizes, ["0.0 MB", "67.1 MB", "200.0 GB", "1.8 TB"]);
    }
}
