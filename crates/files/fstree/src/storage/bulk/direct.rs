//! A file's descriptor for direct I/O, and the rules on when it can be used.
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dwcp_sys::limits;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::sys::stat::{Mode, SFlag, fstat};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC};
use rustix::fs::{AtFlags, StatxFlags, statx};

use super::trial::{Direction, Trial};
use crate::storage::file_system::FileSystem;

#[derive(Debug)]
pub(super) struct DirectFile {
    pub(super) fd: OwnedFd,
    pub(super) trial: Arc<Trial>,
    /// Relaxed is enough, because either kind of I/O is correct.
    is_refused: AtomicBool,
}

impl DirectFile {
    /// Opens the file a second time, because `O_DIRECT` applies to all duplicates of a descriptor.
    pub(super) fn open(file: &OwnedFd, direction: Direction) -> Option<Self> {
        if limits::open_files() < OPEN_FILES_MIN {
            return None;
        }
        let stat = fstat(file).ok()?;
        let is_device = stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFBLK.bits();
        // tmpfs has nothing below its cache. Direct I/O would disable compression on btrfs and f2fs, and change the
        // consistency rules of NFS, SMB and FUSE.
        if !is_device
            && !matches!(FileSystem::with_device(file, stat.st_dev).kind, EXT4_SUPER_MAGIC | XFS_SUPER_MAGIC)
        {
            return None;
        }
        if is_always_buffered(file) {
            return None;
        }
        let inherited = OFlag::from_bits_truncate(fcntl(file, FcntlArg::F_GETFL).ok()?)
            & (OFlag::O_ACCMODE | OFlag::O_NOATIME);
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let opened = open(path.as_str(), inherited | OFlag::O_DIRECT | OFlag::O_CLOEXEC, Mode::empty());
        let fd = opened.inspect_err(|errno| tracing::debug!(%errno, "cannot use direct I/O")).ok()?;
        let device = if is_device { stat.st_rdev } else { stat.st_dev };
        Some(Self { fd, trial: Trial::of(device, direction), is_refused: AtomicBool::new(false) })
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.trial.is_direct() && !self.is_refused.load(Ordering::Relaxed)
    }

    /// The number of bytes that a direct access has moved. The caller moves the rest through the page cache.
    pub(super) fn moved(&self, result: Result<usize, Errno>) -> Result<usize, Errno> {
        // The device needs a coarser alignment than `suits` ensures.
        if result == Err(Errno::EINVAL) {
            self.is_refused.store(true, Ordering::Relaxed);
            return Ok(0);
        }
        result
    }
}

/// Whether an access is aligned, and large enough to be a request of its own.
pub(super) fn suits(offset: u64, bytes: &[u8]) -> bool {
    let values = [offset as usize, bytes.as_ptr().addr(), bytes.len()];
    bytes.len() >= REQUEST_BYTES_MIN && values.iter().all(|value| value.is_multiple_of(ALIGNMENT))
}

/// ext4 accepts `O_DIRECT` but uses the page cache for some files, as with `data=journal`. Since Linux 6.1, statx(2)
/// reports an alignment of 0 for those.
fn is_always_buffered(file: &OwnedFd) -> bool {
    statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).is_ok_and(|found| {
        found.stx_mask & StatxFlags::DIOALIGN.bits() != 0 && found.stx_dio_offset_align == 0
    })
}

/// The largest logical block size of common disks.
const ALIGNMENT: usize = 4096;
const REQUEST_BYTES_MIN: usize = 64 << 10;
/// Under a lower limit, a job's budget has no room for further descriptors.
const OPEN_FILES_MIN: u64 = 4096;
