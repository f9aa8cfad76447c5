//! The status that identifies one version of a file.
use std::os::fd::AsFd;

use dwcp_abi::wire::EntryHeader;
use nix::errno::Errno;
use nix::libc::{S_IFBLK, S_IFMT, S_IFREG};
use nix::sys::stat::FileStat;
use nix::unistd::{Whence, lseek};

use super::caches::fresh_fstat;

/// The file status that must not change while a file is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FileStamp {
    /// Device.
    pub device: u64,
    /// Inode.
    pub inode: u64,
    /// Size in bytes.
    pub size: i64,
    /// The mtime, in seconds and nanoseconds.
    pub mtime: (i64, i64),
    /// The ctime, in seconds and nanoseconds. No process can set it back.
    pub ctime: (i64, i64),
}

impl FileStamp {
    /// The current status of an open file.
    ///
    /// # Errors
    /// `fstat` fails, or the size of a block device cannot be read.
    pub fn of_file(file: impl AsFd) -> std::io::Result<Self> {
        Ok(Self::of(&stat_file(file)?))
    }

    /// Whether it has an entry's size and mtime.
    #[must_use]
    pub fn has_size_and_mtime(&self, header: &EntryHeader) -> bool {
        self.size.unsigned_abs() == header.size && self.mtime == (header.mtime_s, header.mtime_ns.into())
    }

    /// The device, inode, size and mtime as bytes. Adding or removing another name of the file changes none of them.
    pub(crate) fn without_ctime(&self) -> [u8; 40] {
        let words = [self.device, self.inode, self.size as u64, self.mtime.0 as u64, self.mtime.1 as u64];
        std::array::from_fn(|at| words[at / 8].to_le_bytes()[at % 8])
    }

    /// The stamp in a regular file's status.
    #[must_use]
    pub const fn of(stat: &FileStat) -> Self {
        Self {
            device: stat.st_dev,
            inode: stat.st_ino,
            size: stat.st_size,
            mtime: (stat.st_mtime, stat.st_mtime_nsec),
            ctime: (stat.st_ctime, stat.st_ctime_nsec),
        }
    }
}

/// As fstat(2), but bypasses the attribute cache and fills in the size of a block device. Moves a device's offset.
pub(crate) fn stat_file(file: impl AsFd) -> Result<FileStat, Errno> {
    let mut stat = fresh_fstat(&file)?;
    if stat.st_mode & S_IFMT == S_IFBLK {
        stat.st_size = lseek(file, 0, Whence::SeekEnd)?;
    }
    Ok(stat)
}

pub(super) const fn is_regular(stat: &FileStat) -> bool {
    stat.st_mode & S_IFMT == S_IFREG
}
