//! `fsync` and `close` with their results checked. Network and FUSE file systems accept a write into a cache and report
//! its failure only from one of these two calls (close(2), "Dealing with error returns from close()").
use super::caches::{fresh_fstat, prevent_deferred_close};
use super::file_system::{is_remote, is_smb};
use crate::paths::beneath::{Links, open_directory};
use nix::errno::Errno;
use nix::sys::stat::futimens;
use nix::sys::statfs::{
    BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, F2FS_SUPER_MAGIC, FsType, XFS_SUPER_MAGIC, fstatfs,
};
use nix::sys::time::TimeSpec;
use nix::unistd::{close, dup, fsync};
use std::os::fd::OwnedFd;

/// The times that were set on a file before its flush.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Times {
    pub(crate) atime: TimeSpec,
    pub(crate) mtime: TimeSpec,
}

impl Times {
    /// Sets the times again if the flush may have replaced them. A server stamps a file when its cached data arrives.
    fn restore(self, file: &OwnedFd, kind: FsType) {
        if !is_remote(kind) {
            return;
        }
        // An SMB server may apply the time of a write later, so its current answer proves nothing.
        let is_kept = !is_smb(kind)
            && fresh_fstat(file)
                .is_ok_and(|stat| TimeSpec::new(stat.st_mtime, stat.st_mtime_nsec) == self.mtime);
        if !is_kept && let Err(errno) = futimens(file, &self.atime, &self.mtime) {
            // If the file system refuses times, the first call has recorded that for the job's result.
            tracing::debug!(%errno, "cannot set the times of a file after its flush");
        }
    }
}

/// Makes a file durable, preserves its `times`, and closes it. `kind` is the type of its file system.
pub(crate) fn sync_and_close(file: OwnedFd, times: Option<Times>, kind: FsType) -> Result<(), Errno> {
    sync_file(&file)?;
    if let Some(times) = times {
        times.restore(&file, kind);
    }
    if is_smb(kind) {
        prevent_deferred_close(&file);
    }
    close(file)
}

/// As [`sync_and_close`], for a file that other threads still have open. The kernel flushes a file whenever one of its
/// descriptors is closed, so closing a duplicate returns the same errors as closing the last one.
pub(crate) fn sync_shared(file: &OwnedFd, times: Option<Times>) -> Result<(), Errno> {
    let kind = fstatfs(file).map_or(FsType(0), |system| system.filesystem_type());
    sync_and_close(dup(file)?, times, kind)
}

/// What [`sync_directory`] has achieved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectorySync {
    Done,
    /// `fsync` needs a descriptor that is open for reading, and the process may not read the directory.
    Unreadable,
}

/// Makes the entries of a directory durable, if its file system can do that.
pub(crate) fn sync_directory(directory: &OwnedFd) -> Result<DirectorySync, Errno> {
    let synced = match fsync(directory) {
        // The descriptor has `O_PATH`.
        Err(Errno::EBADF) => open_directory(directory, b".", Links::Refuse).and_then(fsync),
        other => other,
    };
    match synced {
        Err(Errno::EACCES) => Ok(DirectorySync::Unreadable),
        // The directory has been removed.
        Ok(()) | Err(Errno::ENOENT | Errno::ESTALE) => Ok(DirectorySync::Done),
        Err(errno) if is_unsupported(errno) => Ok(DirectorySync::Done),
        Err(errno) => Err(errno),
    }
}

/// A file system without `fsync` is accepted; `close` is then the only check. A failed write can cause the same error
/// number, so the call is repeated: a failed write is reported only once, whereas a file system without `fsync` rejects
/// every call.
fn sync_file(file: &OwnedFd) -> Result<(), Errno> {
    match fsync(file) {
        Err(errno) if is_unsupported(errno) && fsync(file) == Err(errno) => Ok(()),
        other => other,
    }
}

fn is_unsupported(errno: Errno) -> bool {
    matches!(errno, Errno::EINVAL | Errno::EOPNOTSUPP | Errno::ENOSYS)
}

/// Local file systems that implement `syncfs` in full. ext2 and ext3 have the number of ext4.
pub(crate) const SYNCFS_TYPES: [FsType; 4] =
    [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC, F2FS_SUPER_MAGIC];
