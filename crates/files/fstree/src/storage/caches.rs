//! Bypasses the kernel's caches. NFS, SMB and FUSE answer stat(2) from an attribute cache (nfs(5), "Attribute caching"),
//! and another host can write below the page cache of a file or a block device.
use std::ops::Range;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, FcntlArg, PosixFadviseAdvice, fcntl, posix_fadvise};
use nix::libc;
use nix::sys::stat::{FileStat, fstat, fstatat, major, makedev};
use nix::sys::statfs::FUSE_SUPER_MAGIC;
use rustix::fs::{AtFlags as StatxAt, Statx, StatxFlags, statx};

use super::file_system::FileSystem;

/// The part of a file's status that is needed without a round trip.
pub(crate) struct CachedStatus {
    pub(crate) device: u64,
    pub(super) inode: u64,
    pub(super) size: u64,
    pub(super) is_block_device: bool,
    ctime: (i64, i64),
}

/// Reads the attribute cache, even if it has expired.
pub(crate) fn cached_status(file: impl AsFd) -> Result<CachedStatus, Errno> {
    let Some(found) = query(&file, b"", StatxAt::EMPTY_PATH | StatxAt::STATX_DONT_SYNC)? else {
        return fstat(file).map(|stat| CachedStatus {
            device: stat.st_dev,
            inode: stat.st_ino,
            size: stat.st_size.unsigned_abs(),
            is_block_device: stat.st_mode & libc::S_IFMT == libc::S_IFBLK,
            ctime: (stat.st_ctime, stat.st_ctime_nsec),
        });
    };
    Ok(CachedStatus {
        device: makedev(found.stx_dev_major.into(), found.stx_dev_minor.into()),
        inode: found.stx_ino,
        size: found.stx_size,
        is_block_device: u32::from(found.stx_mode) & libc::S_IFMT == libc::S_IFBLK,
        ctime: (found.stx_ctime.tv_sec, found.stx_ctime.tv_nsec.into()),
    })
}

/// As fstatat(2), but a FUSE or network file system must ask its server.
pub(crate) fn fresh_stat(directory: impl AsFd, leaf: &[u8]) -> Result<FileStat, Errno> {
    query(&directory, leaf, StatxAt::SYMLINK_NOFOLLOW | StatxAt::STATX_FORCE_SYNC)?;
    fstatat(directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)
}

/// As [`fresh_stat`], for an open file.
pub(crate) fn fresh_fstat(file: impl AsFd) -> Result<FileStat, Errno> {
    let cached = cached_status(&file)?;
    if may_cache_status(cached.device) {
        query(&file, b"", StatxAt::EMPTY_PATH | StatxAt::STATX_FORCE_SYNC)?;
    }
    let fresh = fstat(&file)?;
    drop_stale_pages(file, &fresh, cached.size, cached.ctime);
    Ok(fresh)
}

/// As [`fresh_fstat`], in one system call. `before` is an earlier status of the same descriptor.
pub(crate) fn refreshed(file: impl AsFd, before: &FileStat) -> Result<FileStat, Errno> {
    if !may_cache_status(before.st_dev) {
        return fstat(file);
    }
    let Some(found) = query(&file, b"", StatxAt::EMPTY_PATH | StatxAt::STATX_FORCE_SYNC)? else {
        return fstat(file);
    };
    let mut fresh = *before;
    fresh.st_ino = found.stx_ino;
    fresh.st_mode = found.stx_mode.into();
    fresh.st_nlink = found.stx_nlink.into();
    fresh.st_uid = found.stx_uid;
    fresh.st_gid = found.stx_gid;
    fresh.st_size = found.stx_size.cast_signed();
    fresh.st_blocks = found.stx_blocks.cast_signed();
    fresh.st_mtime = found.stx_mtime.tv_sec;
    fresh.st_mtime_nsec = found.stx_mtime.tv_nsec.into();
    fresh.st_ctime = found.stx_ctime.tv_sec;
    fresh.st_ctime_nsec = found.stx_ctime.tv_nsec.into();
    drop_stale_pages(file, &fresh, before.st_size.unsigned_abs(), (before.st_ctime, before.st_ctime_nsec));
    Ok(fresh)
}

/// A file system on a block device has no server.
pub(crate) const fn may_cache_status(device: u64) -> bool {
    major(device) == 0
}

/// FUSE may keep the pages of the version that had this size and ctime.
fn drop_stale_pages(file: impl AsFd, fresh: &FileStat, size: u64, ctime: (i64, i64)) {
    let has_changed = fresh.st_size.unsigned_abs() != size || (fresh.st_ctime, fresh.st_ctime_nsec) != ctime;
    if has_changed && has_server(&file) {
        drop_pages(file);
    }
}

/// Call this before comparing a file at the destination. If a FUSE file system ignores case, the kernel caches each
/// spelling of a name as its own file. After `A` has replaced `a`, it may therefore still serve the old pages of `a`.
pub(crate) fn drop_aliased_pages(file: impl AsFd) {
    if FileSystem::of(&file).kind == FUSE_SUPER_MAGIC {
        drop_pages(file);
    }
}

fn query(at: impl AsFd, name: &[u8], flags: StatxAt) -> Result<Option<Statx>, Errno> {
    use rustix::io::Errno as Raw;
    match statx(at, name, flags, StatxFlags::BASIC_STATS) {
        Ok(found) => Ok(Some(found)),
        // An old kernel or a seccomp filter lacks the call, so stat(2) is the only source.
        Err(Raw::NOSYS | Raw::PERM) => Ok(None),
        Err(errno) => Err(Errno::from_raw(errno.raw_os_error())),
    }
}

/// Makes the next read fetch the clean pages of a file or block device from its storage.
pub(crate) fn drop_pages(file: impl AsFd) {
    if let Err(errno) = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED) {
        tracing::debug!(%errno, "cannot drop the cached pages of a file");
    }
}

/// Drops a range of a file of `size` bytes from the page cache, so that the next read shows what the disk holds. After a
/// failed writeback, the cache still serves data that never reached the disk.
///
/// # Errors
/// The file system refuses the advice.
pub fn drop_cached_range(file: impl AsFd, range: Range<u64>, size: u64) -> Result<(), Errno> {
    // The kernel ignores partial pages, and a length of 0 extends to the end of the file.
    let length = if range.end == size { 0 } else { range.end - range.start };
    posix_fadvise(
        file,
        range.start.cast_signed(),
        length.cast_signed(),
        PosixFadviseAdvice::POSIX_FADV_DONTNEED,
    )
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
    FileSystem::of(file).has_server()
}

/// Whether a file is on an SMB mount.
#[must_use]
pub fn is_on_smb(file: impl AsFd) -> bool {
    FileSystem::of(file).is_smb()
}
