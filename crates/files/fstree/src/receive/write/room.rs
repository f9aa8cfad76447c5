//! Limits the new data that is incomplete at the same time. A file frees the space of its old version only when it is
//! renamed, so a nearly full disk can be updated only a few files at a time.
use nix::sys::statvfs::fstatvfs;

use crate::destination::dir_cache::Directory;
use crate::storage::fuse_daemons::Backend;
use crate::volume_index::VolumeIndex;

/// The latest measurement of the free space.
#[derive(Debug, Default)]
pub(crate) struct Room {
    volume: Option<VolumeIndex>,
    free_bytes: u64,
    /// The size of the files that have been started since the measurement.
    started_bytes: u64,
}

impl Room {
    /// Accounts for a new file in `parent`, and returns the bytes that may be incomplete there.
    pub(crate) fn budget(&mut self, parent: &Directory, size: u64) -> u64 {
        self.started_bytes = self.started_bytes.saturating_add(size);
        if self.volume != Some(parent.volume) || self.started_bytes > self.free_bytes / 8 {
            *self = Self { volume: Some(parent.volume), free_bytes: free_bytes(parent), started_bytes: 0 };
        }
        match parent.backend() {
            // All files that are created before any of them has data go to the same disk.
            Some(Backend::Pool) => (self.free_bytes / POOL_DIVISOR).min(POOL_BYTES_MAX),
            // Large files and two batches of small ones each get this much.
            Some(Backend::ObjectStore | Backend::Rclone) | None => self.free_bytes / 4,
        }
    }
}

/// The bytes that an ordinary user can still write. A mount without a size limit reports no blocks.
pub(super) fn free_bytes(directory: &Directory) -> u64 {
    let disk = fstatvfs(directory).ok().filter(|disk| disk.blocks() > 0);
    disk.map_or(u64::MAX, |disk| disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// A pool reports the sum of its disks, and seldom has more than this many.
const POOL_DIVISOR: u64 = 32;
/// A quarter of the space that mergerfs leaves on each disk by default (`minfreespace`).
const POOL_BYTES_MAX: u64 = 1 << 30;
