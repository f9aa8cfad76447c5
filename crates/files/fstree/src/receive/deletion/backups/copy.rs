//! Copies an entry with its metadata into a backup tree in which it cannot be linked, and compares an entry with its
//! replacement.
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;

use dwcp_sys::xattr;
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat};
use nix::sys::stat::{FileStat, Mode, SFlag, UtimensatFlags, fchmod, fstat, fstatat, mknodat, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, fchown, fchownat, symlinkat};

use super::Existing;
use crate::destination::dir_cache::Directory;
use crate::metadata::{kind_of, mode};
use crate::storage::extents::holes;
use crate::timestamps::ATIME;

/// Copies `old` to the unused name `name` in `to`. Owner, mode, time and extended attributes follow as far as the
/// backup's file system and this user's rights allow.
pub(crate) fn copy(old: Existing<'_>, stat: &FileStat, to: &Directory, name: &[u8]) -> Result<(), Errno> {
    if kind_of(stat) == Some(Type::File) {
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let (from, copy) = (open(old, old.leaf)?, File::from(openat(to, name, flags, mode(0o600))?));
        copy_file(&from, &copy, stat)
            .map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))?;
        nix::unistd::close(OwnedFd::from(copy))?;
    } else {
        if kind_of(stat) == Some(Type::Symlink) {
            symlinkat(readlinkat(old.directory, old.leaf)?.as_os_str(), to, name)?;
        } else {
            let kind = SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits());
            mknodat(to, name, kind, mode(stat.st_mode & 0o777), stat.st_rdev)?;
        }
        let (owner, group) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
        tolerate(fchownat(to, name, Some(owner), Some(group), AtFlags::AT_SYMLINK_NOFOLLOW));
    }
    let modified = TimeSpec::new(stat.st_mtime, stat.st_mtime_nsec);
    tolerate(utimensat(to, name, &ATIME, &modified, UtimensatFlags::NoFollowSymlink));
    Ok(())
}

fn copy_file(from: &OwnedFd, to: &File, stat: &FileStat) -> io::Result<()> {
    let (reader, size) = (File::from(from.try_clone()?), stat.st_size.unsigned_abs());
    let mut buffer = vec![0; BLOCK_BYTES];
    let mut end = 0;
    for extent in holes(from, size, BLOCK_BYTES as u64) {
        for offset in (extent.offset..extent.offset + extent.length).step_by(BLOCK_BYTES) {
            end = (offset + BLOCK_BYTES as u64).min(extent.offset + extent.length);
            let block = &mut buffer[..(end - offset) as usize];
            reader.read_exact_at(block, offset)?;
            to.write_all_at(block, offset)?;
        }
    }
    if end < size {
        to.set_len(size)?;
    }
    adopt(to, from, stat, stat.st_mode);
    to.sync_all()
}

/// Gives a new directory of the backup tree the metadata of its original. It stays writable for its owner.
pub(super) fn adopt_directory(directory: &Directory, original: Option<OwnedFd>) {
    if let Some(original) = original
        && let Ok(stat) = fstat(&original)
    {
        adopt(directory, &original, &stat, stat.st_mode | 0o700);
    }
}

/// Set-ID bits and the group's rights are dropped if they would apply to another user or group than the original's.
fn adopt(file: impl AsFd, from: &OwnedFd, original: &FileStat, bits: u32) {
    let has_group = fchown(&file, None, Some(Gid::from_raw(original.st_gid))).is_ok();
    let has_owner = fchown(&file, Some(Uid::from_raw(original.st_uid)), None).is_ok();
    // Without its ACL, the mask would become the group's permissions.
    let has_acl = copy_attributes(from, &file);
    let allowed = 0o1707 | if has_group && has_acl { 0o2070 } else { 0 } | if has_owner { 0o4000 } else { 0 };
    tolerate(fchmod(&file, mode(bits & allowed)));
}

/// Returns false if the original has an access ACL that the copy lacks.
fn copy_attributes(from: &OwnedFd, to: impl AsFd) -> bool {
    const ACCESS_ACL: &CStr = c"system.posix_acl_access";
    for inherited in [ACCESS_ACL, c"system.posix_acl_default"] {
        tolerate(xattr::remove(&to, inherited));
    }
    let mut buffer = vec![0; BLOCK_BYTES];
    let mut copy =
        |name: &CStr| xattr::value(from, name, &mut buffer).and_then(|value| xattr::set(&to, name, value));
    let mut names = vec![0; BLOCK_BYTES];
    let names = xattr::list(from, &mut names).unwrap_or_default().split_inclusive(|byte| *byte == 0);
    let (acls, others): (Vec<_>, Vec<_>) =
        names.filter_map(|name| CStr::from_bytes_with_nul(name).ok()).partition(|name| *name == ACCESS_ACL);
    // The ACL comes last, because it may take away the write permission that the others need.
    for name in others {
        tolerate(copy(name));
    }
    acls.into_iter().all(|name| copy(name).is_ok())
}

/// Whether the file `new` in the same directory has the kind and content of `old`, and for a regular file its time and
/// mode. A backup of such an entry would only displace an older, useful one.
pub(super) fn is_identical(old: Existing<'_>, stat: &FileStat, new: &[u8]) -> bool {
    let Ok(other) = fstatat(old.directory, new, AtFlags::AT_SYMLINK_NOFOLLOW) else { return false };
    if (kind_of(stat), stat.st_size, stat.st_rdev) != (kind_of(&other), other.st_size, other.st_rdev) {
        return false;
    }
    match kind_of(stat) {
        Some(Type::File) => {
            (stat.st_mode, stat.st_mtime, stat.st_mtime_nsec)
                == (other.st_mode, other.st_mtime, other.st_mtime_nsec)
                && has_equal_bytes(old, new, stat.st_size.unsigned_abs()).unwrap_or(false)
        }
        Some(Type::Symlink) => readlinkat(old.directory, old.leaf)
            .is_ok_and(|target| readlinkat(old.directory, new) == Ok(target)),
        _ => true,
    }
}

pub(super) fn has_equal_bytes(old: Existing<'_>, new: &[u8], size: u64) -> io::Result<bool> {
    let files = [File::from(open(old, old.leaf)?), File::from(open(old, new)?)];
    let mut blocks = [Vec::new(), Vec::new()];
    for offset in (0..size).step_by(BLOCK_BYTES) {
        for (file, block) in files.iter().zip(&mut blocks) {
            block.resize((size - offset).min(BLOCK_BYTES as u64) as usize, 0);
            file.read_exact_at(block, offset)?;
        }
        if blocks[0] != blocks[1] {
            return Ok(false);
        }
    }
    Ok(true)
}

fn open(beside: Existing<'_>, name: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    openat(beside.directory, name, flags, Mode::empty())
}

/// A backup without some of its metadata is better than none.
fn tolerate(result: Result<(), Errno>) {
    if let Err(errno) = result {
        tracing::debug!(%errno, "a backup lacks some metadata of its original");
    }
}

/// The size of the copy buffer. It is also enough for the names of all extended attributes, and for one value
/// (xattr(7)).
const BLOCK_BYTES: usize = 256 << 10;
