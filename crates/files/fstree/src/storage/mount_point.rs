//! Examines a mount point without asking its server, which may be dead or hung. `--one-file-system` must not depend on a
//! file system that it does not read.
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstat, fstatat, makedev};
use rustix::fs::{AtFlags as StatxAt, StatxAttributes, StatxFlags, statx};

/// The status of a name, which is not followed if it is a symbolic link. With `spares_mounts`, a mount point has the status
/// that the kernel has cached.
///
/// # Errors
/// As fstatat(2).
pub fn status(parent: impl AsFd, leaf: &[u8], spares_mounts: bool) -> Result<FileStat, Errno> {
    if spares_mounts && let Some((_, stat)) = find(&parent, leaf) {
        return Ok(stat);
    }
    fstatat(parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)
}

/// The mount's ID and cached status, if a file system without a block device of its own is mounted on this directory.
pub(crate) fn find(parent: impl AsFd, leaf: &[u8]) -> Option<(u64, FileStat)> {
    // With an empty mask, even the FUSE mount of another user answers.
    let flags = StatxAt::SYMLINK_NOFOLLOW | StatxAt::NO_AUTOMOUNT | StatxAt::STATX_DONT_SYNC;
    let found = statx(&parent, leaf, flags, StatxFlags::empty()).ok()?;
    let kind = u32::from(found.stx_mode) & nix::libc::S_IFMT;
    let is_mounted_file = kind != 0 && kind != nix::libc::S_IFDIR;
    if !found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        || found.stx_dev_major != 0
        || is_mounted_file
    {
        return None;
    }
    let mut stat = fstat(parent).ok()?;
    let device = makedev(0, found.stx_dev_minor.into());
    // A bind mount within one file system is no boundary.
    if device == stat.st_dev {
        return None;
    }
    (stat.st_dev, stat.st_ino) = (device, found.stx_ino);
    // A server that has never answered leaves no permissions in the cache. The parent's metadata then stands in.
    if found.stx_mode & 0o777 != 0 {
        (stat.st_mode, stat.st_uid, stat.st_gid) = (found.stx_mode.into(), found.stx_uid, found.stx_gid);
        (stat.st_mtime, stat.st_mtime_nsec) = (found.stx_mtime.tv_sec, found.stx_mtime.tv_nsec.into());
        (stat.st_atime, stat.st_atime_nsec) = (found.stx_atime.tv_sec, found.stx_atime.tv_nsec.into());
        stat.st_size = found.stx_size.cast_signed();
    }
    Some((found.stx_mnt_id, stat))
}
