//! Whether a disk has room for a large file, or for the rest of it: said before the first byte of an attempt, and not
//! hours later. Only where that is sure: what compresses or shares blocks may take more than it says.
use dwcp_abi::wire::{Extra, extras};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, TMPFS_MAGIC, XFS_SUPER_MAGIC, fstatfs};
use nix::sys::statvfs::fstatvfs;
use std::os::fd::OwnedFd;
use std::thread;
use std::time::Duration;

/// Smaller files find out soon enough.
pub(super) const ASKED_BYTES_MIN: u64 = 64 << 20;
/// What was deleted a moment ago gives its room back a little later: XFS does that in the background. A job waits for
/// that so often, over all its files.
const PAUSES_MAX: u32 = 5;
const PAUSE: Duration = Duration::from_millis(100);

/// How the objects of one job ask for room.
#[derive(Debug)]
pub(super) struct Room {
    pauses_left: u32,
}

impl Default for Room {
    fn default() -> Self {
        Self { pauses_left: PAUSES_MAX }
    }
}

impl Room {
    /// What a file that holds so many bytes lacks to become one of `size` bytes with these records, in words. Nothing
    /// where it needs fewer than `asked_min`.
    pub(super) fn lacking(
        &mut self,
        file: &OwnedFd,
        (size, held, asked_min): (u64, u64, u64),
        extra: &[u8],
    ) -> Option<String> {
        // Holes that it holds take none: it may need more, and never needs less.
        let needed = needed(size, extra)?.saturating_sub(held);
        if needed < asked_min {
            return None;
        }
        loop {
            let (free, most) = free(file)?;
            if needed <= free.saturating_add(free / 20) {
                return None;
            }
            if self.pauses_left == 0 || needed > most {
                let (needed, free) = (shown(needed), shown(free));
                let beside = match held {
                    0 => String::new(),
                    held => format!(" beside the {} that are there", shown(held)),
                };
                return Some(format!(
                    "needs {needed}{beside}, and {free} are free at the receiver: make room there"
                ));
            }
            self.pauses_left -= 1;
            thread::sleep(PAUSE);
        }
    }
}

/// Bytes that the file will take. None where nobody can say: it has room at the sender for holes that take none here.
pub(super) fn needed(size: u64, extra: &[u8]) -> Option<u64> {
    let allocated = extras(extra).map_while(Result::ok).find_map(|extra| match extra {
        Extra::Allocated(bytes) => Some(bytes),
        _ => None,
    });
    allocated.map_or(Some(size), |bytes| (bytes < size).then_some(bytes))
}

/// Bytes that are free on a file's disk, with those that are kept for root, and all that it has. The file is asked, and not its directory:
/// of that ext4 and XFS tell the quota, and a soft one may be exceeded.
fn free(file: &OwnedFd) -> Option<(u64, u64)> {
    let kind = fstatfs(file).ok()?.filesystem_type();
    let disk = fstatvfs(file).ok()?;
    // A tmpfs without a limit has no blocks at all.
    let is_sure = matches!(kind, EXT4_SUPER_MAGIC | XFS_SUPER_MAGIC | TMPFS_MAGIC) && disk.blocks() > 0;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    is_sure.then(|| (bytes(disk.blocks_free()), bytes(disk.blocks())))
}

fn shown(bytes: u64) -> String {
    let units = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB")];
    let (unit, name) = units.into_iter().find(|(unit, _)| bytes >= *unit).unwrap_or((1_000_000, "MB"));
    format!("{}.{} {name}", bytes / unit, bytes % unit / (unit / 10))
}

#[cfg(test)]
mod tests {
    use super::super::extra::ExtraList;
    use super::*;

    #[test]
    fn holes_need_no_room() {
        let needed_with = |allocated| {
            let mut records = ExtraList::default();
            records.push(&Extra::Allocated(allocated));
            needed(1000, records.as_bytes())
        };
        assert_eq!(needed(1000, b""), Some(1000));
        assert_eq!([10, 1000, 1004].map(needed_with), [Some(10), None, None]);
    }

    #[test]
    fn sizes_are_said_in_few_digits() {
        let sizes = [0, 67_108_864, 200_000_000_000, 1_899_999_999_999].map(shown);
        assert_eq!(sizes, ["0.0 MB", "67.1 MB", "200.0 GB", "1.8 TB"]);
    }
}
