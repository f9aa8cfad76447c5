//! Bypasses the kernel's caches. NFS, SMB and FUSE answer stat(2) from an attribute cache (nfs(5), "Attribute caching"),
//! and another host can write below the page cache of a file or a block device.
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, FcntlArg, PosixFadviseAdvice, fcntl, posix_fadvise};
use nix::libc;
use nix::sys::stat::{FileStat, fstat, fstatat, major};
use nix::sys::statfs::{FUSE_SUPER_MAGIC, FsType, NFS_SUPER_MAGIC, fstatfs};
use rustix::fs::{AtFlags as StatxAt, StatxFlags, statx};

/// As fstatat(2), but a FUSE or network file system must ask its server.
pub(crate) fn fresh_stat(directory: impl AsFd, leaf: &[u8]) -> Result<FileStat, Errno> {
    refresh(&directory, leaf, StatxAt::SYMLINK_NOFOLLOW)?;
    fstatat(directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)
}

/// As [`fresh_stat`], for an open file.
pub(crate) fn fresh_fstat(file: impl AsFd) -> Result<FileStat, Errno> {
    let cached = fstat(&file)?;
    // A file system on a block device has no server.
    if major(cached.st_dev) != 0 {
        return Ok(cached);
    }
    refresh(&file, b"", StatxAt::EMPTY_PATH)?;
    let fresh = fstat(&file)?;
    let version = |stat: &FileStat| (stat.st_size, stat.st_ctime, stat.st_ctime_nsec);
    // FUSE may keep the old version's pages.
    if version(&fresh) != version(&cached) && has_server(&file) {
        drop_pages(file);
    }
    Ok(fresh)
}

fn refresh(at: impl AsFd, name: &[u8], flags: StatxAt) -> Result<(), Errno> {
    use rustix::io::Errno as Raw;
    match statx(at, name, flags | StatxAt::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS) {
        // An old kernel or a seccomp filter lacks the call, so the cache is the only source.
        Ok(_) | Err(Raw::NOSYS | Raw::PERM) => Ok(()),
        Err(errno) => Err(Errno::from_raw(errno.raw_os_error())),
    }
}

/// Makes the next read fetch the clean pages of a file or block device from its storage.
pub(crate) fn drop_pages(file: impl AsFd) {
    if let Err(errno) = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED) {
        tracing::debug!(%errno, "cannot drop the cached pages of a file");
    }
}

/// Makes the last close of a file on SMB reach the server immediately. The client otherwise defers it for seconds, and
/// meanwhile reports the time of the close as the mtime. It does not defer the close of a file that has seen a lock
/// request (`CIFS_INO_CLOSE_ON_LOCK` in `fs/smb/client/file.c`).
pub(crate) fn prevent_deferred_close(file: impl AsFd) {
    let unlock = libc::flock {
        l_type: libc::F_UNLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 1,
        l_pid: 0,
    };
    if is_on_smb(&file)
        && let Err(errno) = fcntl(file, FcntlArg::F_OFD_SETLK(&unlock))
    {
        tracing::debug!(%errno, "the close of a file may be deferred");
    }
}

/// Whether a file is on NFS, SMB or FUSE.
pub(crate) fn has_server(file: impl AsFd) -> bool {
    fstatfs(file).is_ok_and(|system| is_remote(system.filesystem_type()))
}

/// As [`has_server`], without statfs(2), which is itself a request to the server.
pub(crate) fn is_remote(kind: FsType) -> bool {
    kind == NFS_SUPER_MAGIC || kind == FUSE_SUPER_MAGIC || is_smb(kind)
}

pub(crate) fn is_smb(kind: FsType) -> bool {
    SMB_TYPES.contains(&(kind.0 as u32))
}

/// Whether a file is on an SMB mount.
#[must_use]
pub fn is_on_smb(file: impl AsFd) -> bool {
    fstatfs(file).is_ok_and(|system| is_smb(system.filesystem_type()))
}

/// CIFS and SMB2 (include/uapi/linux/magic.h).
const SMB_TYPES: [u32; 2] = [0xff53_4d42, 0xfe53_4d42];
