//! Finds out how a destination file system differs from a local one: the granularity of its timestamps, the owner of
//! new files, and whether it has holes, random writes and `chmod`. No system call reports these, so each is tested on a
//! temporary file. A probe runs only when its result is needed, and its result is cached for one attempt of a job.
use super::dir_cache::Directory;
use super::files::{Access, create_exclusive, remove};
use super::unnamed::LinkMethod;
use crate::metadata::{is_refusal, mode};
use crate::paths::temp_name::{NameBuffer, TemporaryNames};
use crate::storage::durable::SYNCFS_TYPES;
use crate::storage::fuse_daemons::{Backend, backend};
use crate::timestamps::{ATIME, SECOND_NS};
use dwcp_abi::wire::EntryHeader;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FileStat, UtimensatFlags, fchmod, fstat, fstatat, futimens, major, utimensat};
use nix::sys::statfs::{FsType, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC};
use nix::sys::time::TimeSpec;
use nix::sys::uio::{pread, pwrite};
use nix::unistd::{close, fdatasync, ftruncate, geteuid};
use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

/// The probed properties of one file system.
#[derive(Debug)]
pub(crate) struct Capabilities {
    pub(crate) kind: FsType,
    /// A dry run must leave no trace, so it can probe only with unnamed files.
    is_dry_run: bool,
    times: OnceLock<StoredTimes>,
    writes: OnceLock<Writes>,
    backend: OnceLock<Option<Backend>>,
    link_method: OnceLock<Option<LinkMethod>>,
}

/// How a file system stores the times of a file.
#[derive(Debug, Clone, Copy)]
struct StoredTimes {
    granularity_ns: i128,
    /// It has an atime of its own. Mounts of object stores report the mtime in its place.
    has_atime: bool,
}

/// What a file system allows on a new file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Writes {
    /// The file can be resized, written in any order, synced and read back while it is open. Object-store mounts
    /// accept only one sequential pass.
    pub(crate) random: bool,
    /// Its mode is known to be changeable.
    pub(crate) chmod: bool,
    /// The file system is on a disk and has no holes, so extending a file writes zeros. FAT and exFAT are like that.
    pub(crate) fills_holes: bool,
}

impl Writes {
    const POSIX: Self = Self { random: true, chmod: true, fills_holes: false };
    const OBJECT_STORE: Self = Self { random: false, chmod: false, fills_holes: false };
}

impl Capabilities {
    /// Whether the file system is known to have no server.
    pub(crate) fn is_local(&self) -> bool {
        [TMPFS_MAGIC, OVERLAYFS_SUPER_MAGIC].contains(&self.kind) || SYNCFS_TYPES.contains(&self.kind)
    }

    /// Starts with what the type of the file system implies.
    pub(crate) fn new(kind: FsType, is_dry_run: bool) -> Self {
        let is_posix = kind == TMPFS_MAGIC || SYNCFS_TYPES.contains(&kind);
        let writes = if is_posix { OnceLock::from(Writes::POSIX) } else { OnceLock::new() };
        let backend = if is_posix { OnceLock::from(None) } else { OnceLock::new() };
        Self { kind, is_dry_run, backend, times: OnceLock::new(), writes, link_method: OnceLock::new() }
    }
}

impl Directory {
    /// If this file system would store the time in `header` as the time in `stat`, returns `header` with the time from
    /// `stat`. Use the result to compare an entry with a file in this directory.
    pub(crate) fn as_stored(&self, header: &EntryHeader, stat: &FileStat) -> EntryHeader {
        let stored = modified_ns(stat);
        let wanted = i128::from(header.mtime_s) * SECOND_NS + i128::from(header.mtime_ns);
        let is_rounded = stored != wanted
            && GRANULARITIES_NS.iter().any(|granularity| is_rounding(stored, wanted, *granularity))
            && match self.stored_times() {
                Some(times) => is_rounding(stored, wanted, times.granularity_ns),
                // A dry run cannot probe here, so it assumes that a time that looks truncated was truncated.
                None => self.capabilities.is_dry_run && stored < wanted,
            };
        match u32::try_from(stat.st_mtime_nsec) {
            Ok(mtime_ns) if is_rounded => EntryHeader { mtime_s: stat.st_mtime, mtime_ns, ..*header },
            _ => *header,
        }
    }

    /// Whether a file has the owner that this process's new files get in this directory. That is not the effective
    /// user on NFS with `root_squash` or `all_squash`, or on SMB, FAT and FUSE mounts with `uid=`.
    pub(crate) fn is_own(&self, stat: &FileStat) -> bool {
        let owner = |file, _: &[u8]| {
            let new = fstat(&file);
            _ = close_probe(file);
            new.map(|new| new.st_uid)
        };
        let probe = || self.with_file(owner);
        stat.st_uid == geteuid().as_raw() || cached(&self.new_owner, probe) == Some(stat.st_uid)
    }

    pub(crate) fn backend(&self) -> Option<Backend> {
        *self.capabilities.backend.get_or_init(|| backend(self.inode.0))
    }

    /// What the file system allows on a new file. If the probe cannot run, the real write reports the reason.
    pub(crate) fn writes(&self) -> Writes {
        let probe = || {
            if self.backend() == Some(Backend::ObjectStore) {
                return Ok(Writes::OBJECT_STORE);
            }
            self.with_file(|file, _| probe_writes(file))
        };
        cached(&self.capabilities.writes, probe).unwrap_or(Writes::POSIX)
    }

    /// How an unnamed file can be linked on this file system, if at all.
    pub(super) fn link_method(
        &self,
        probe: impl FnOnce() -> Result<Option<LinkMethod>, Errno>,
    ) -> Option<LinkMethod> {
        cached(&self.capabilities.link_method, probe).flatten()
    }

    /// Whether this file system is known to store an atime that is independent of the mtime.
    pub(crate) fn has_atime(&self) -> bool {
        self.stored_times().is_some_and(|times| times.has_atime)
    }

    fn stored_times(&self) -> Option<StoredTimes> {
        let time = TimeSpec::new(PROBE_S, PROBE_NS);
        let unnamed = || {
            let flags = OFlag::O_TMPFILE | OFlag::O_WRONLY | OFlag::O_CLOEXEC;
            let file = openat(self, c".", flags, mode(0o600))?;
            futimens(&file, &ATIME, &time)?;
            fstat(&file)
        };
        // Closing the file first makes a network file system return the server's time instead of a cached one.
        let named = |file, name: &[u8]| {
            // A full disk refuses the content, but still stores times.
            _ = close_probe(file);
            match utimensat(self, name, &ATIME, &time, UtimensatFlags::NoFollowSymlink) {
                Err(errno) if !is_refusal(errno) => Err(errno),
                Ok(()) | Err(_) => fstatat(self, name, AtFlags::AT_SYMLINK_NOFOLLOW),
            }
        };
        let probe = || unnamed().or_else(|_| self.with_file(named));
        let interpret = |stat: FileStat| StoredTimes {
            granularity_ns: granularity_of(modified_ns(&stat)),
            has_atime: stat.st_atime != stat.st_mtime,
        };
        cached(&self.capabilities.times, || probe().map(interpret))
    }

    /// Creates a temporary file, passes it and its name to `probe`, and removes it.
    fn with_file<T>(&self, probe: impl FnOnce(OwnedFd, &[u8]) -> Result<T, Errno>) -> Result<T, Errno> {
        if self.capabilities.is_dry_run {
            return Err(Errno::EROFS);
        }
        let mut space = NameBuffer::new();
        let name = TemporaryNames::new(RandomState::new().hash_one(()).to_be_bytes()).inline(0, &mut space);
        let result = probe(create_exclusive(self, name, mode(0o600), Access::ReadWrite)?, name);
        remove(self, name);
        result
    }
}

/// A probe that could not run is not cached: it may work in another directory.
fn cached<T: Copy>(cell: &OnceLock<T>, probe: impl FnOnce() -> Result<T, Errno>) -> Option<T> {
    if let Some(known) = cell.get() {
        return Some(*known);
    }
    let found = probe().inspect_err(|errno| tracing::debug!(%errno, "cannot probe the file system")).ok()?;
    Some(*cell.get_or_init(|| found))
}

/// Performs the same operations on a small file that the receiver performs on a partial file.
fn probe_writes(file: OwnedFd) -> Result<Writes, Errno> {
    let chmod = !fchmod(&file, mode(0o700)).is_err_and(is_refusal);
    let random = || {
        ftruncate(&file, 8192)?;
        let stat = fstat(&file)?;
        // Network file systems may derive the block count from the size.
        let fills_holes = major(stat.st_dev) != 0 && stat.st_blocks * 512 >= 8192;
        pwrite(&file, b"b", 4096)?;
        fdatasync(&file)?;
        pwrite(&file, b"a", 0)?;
        pread(&file, &mut [0], 4096)?;
        ftruncate(&file, 4097)?;
        fdatasync(&file).map(|()| fills_holes)
    };
    let probed = random();
    let closed = close_probe(file);
    match probed.and_then(|fills_holes| closed.map(|()| fills_holes)) {
        Ok(fills_holes) => Ok(Writes { random: true, chmod, fills_holes }),
        Err(errno @ (Errno::ENOSPC | Errno::EDQUOT)) => Err(errno),
        Err(errno) => {
            tracing::info!(%errno, "the destination rejects random writes; large files are spooled");
            Ok(Writes { random: false, chmod, fills_holes: false })
        }
    }
}

/// Closes a probe's file after giving it content. `rclone mount` stores an empty file only after `close` has returned, so
/// such a file could reappear after its removal.
fn close_probe(file: OwnedFd) -> Result<(), Errno> {
    let written = pwrite(&file, b"a", 0);
    close(file).and(written.map(drop))
}

/// The finest granularity that explains how the probe's time was stored; 1 if none does.
fn granularity_of(stored: i128) -> i128 {
    let wanted = i128::from(PROBE_S) * SECOND_NS + i128::from(PROBE_NS);
    let explains = |granularity: &i128| stored != wanted && is_rounding(stored, wanted, *granularity);
    GRANULARITIES_NS.into_iter().find(explains).unwrap_or(1)
}

/// Linux truncates timestamps, but some servers round them up.
fn is_rounding(stored: i128, wanted: i128, granularity: i128) -> bool {
    stored % granularity == 0 && (stored - wanted).abs() < granularity
}

fn modified_ns(stat: &FileStat) -> i128 {
    i128::from(stat.st_mtime) * SECOND_NS + i128::from(stat.st_mtime_nsec)
}

/// The timestamp granularities of, in order: SMB and NTFS; some NFS servers; object stores; exFAT; SFTP and ext4 with
/// small inodes; FAT.
const GRANULARITIES_NS: [i128; 6] = [100, 1_000, 1_000_000, 10_000_000, SECOND_NS, 2 * SECOND_NS];
/// An odd second without a zero digit in its fraction, so that each granularity truncates it differently.
const PROBE_S: i64 = 1_000_000_001;
const PROBE_NS: i64 = 111_111_111;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_granularity_is_recognised() {
        let wanted = i128::from(PROBE_S) * SECOND_NS + i128::from(PROBE_NS);
        for granularity in GRANULARITIES_NS {
            assert_eq!(granularity_of(wanted - wanted % granularity), granularity);
        }
        assert_eq!(granularity_of(wanted), 1);
        assert_eq!(granularity_of(i128::from(PROBE_S + 1) * SECOND_NS), SECOND_NS, "rounded up");
        assert_eq!(granularity_of(1_800_000_000 * SECOND_NS), 1, "the time was not set at all");
    }
}
