//! Classifies storage by the calls that a worker can make on it without blocking.
use std::os::fd::OwnedFd;

use nix::sys::stat::{SFlag, fstat};
use nix::sys::statfs::{
    BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, F2FS_SUPER_MAGIC, HUGETLBFS_MAGIC, TMPFS_MAGIC, XFS_SUPER_MAGIC,
};

use super::file_system::FileSystem;

/// Which operations on a file can be done without waiting for storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    /// tmpfs: all of them.
    Memory,
    /// A local file system or a block device: reads through io_uring or with `RWF_NOWAIT`, and close(2) of a descriptor
    /// that is not the last.
    Local,
    /// NFS, SMB, FUSE, providers and everything else: none.
    Other,
}

impl Medium {
    pub(super) fn of(file: &OwnedFd) -> Self {
        let kind =
            fstat(file).ok().map(|stat| SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits()));
        let system = FileSystem::of(file).kind;
        match (kind, system) {
            // For a block device, the file system type describes only the device node, so it is ignored.
            (Some(SFlag::S_IFBLK), _) => Self::Local,
            (Some(SFlag::S_IFREG), TMPFS_MAGIC | HUGETLBFS_MAGIC) => Self::Memory,
            (
                Some(SFlag::S_IFREG),
                EXT4_SUPER_MAGIC | XFS_SUPER_MAGIC | BTRFS_SUPER_MAGIC | F2FS_SUPER_MAGIC,
            ) => Self::Local,
            _ => Self::Other,
        }
    }
}
