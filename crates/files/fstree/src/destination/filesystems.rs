//! The file systems that a receiver writes to, and how each of them makes writes durable.
use super::dir_cache::Directory;
use super::probe::Capabilities;
use super::running;
use crate::metadata::refused::RefusedMetadata;
use crate::own_files::{OWN_FILE, OwnFiles};
use crate::storage::durable::SYNCFS_TYPES;
use crate::storage::durable::{DirectorySync, sync_directory};
use crate::storage::file_system::{FileSystem, is_smb};
use crate::volume_index::VolumeIndex;
use crate::window::{Operation, Window};
use dwcp_sys::limits::descriptors;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, openat};
use nix::sys::stat::{FileStat, Mode, fstat};
use nix::sys::statfs::{FsType, NFS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, fstatfs};
use nix::unistd::{sync, syncfs};
use std::os::fd::OwnedFd;
use std::sync::{Arc, LazyLock, OnceLock};

/// How writes to a file system become durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Durability {
    /// The file system is in memory: there is nothing to flush.
    Volatile,
    /// One `syncfs` writes everything and reports every failed write.
    Syncfs,
    /// Each file and each directory needs its own `fsync`. FUSE and SMB, for example, return success from `syncfs`
    /// without contacting their server.
    PerFile,
}

impl Durability {
    fn of(kind: FsType) -> Self {
        if kind == TMPFS_MAGIC {
            Self::Volatile
        } else if SYNCFS_TYPES.contains(&kind) && *SYNCFS_REPORTS_ERRORS {
            Self::Syncfs
        } else {
            Self::PerFile
        }
    }
}

#[derive(Debug)]
struct Volume {
    device: u64,
    /// Saves a statfs(2) for each large file.
    _type: Arc<FileSystem>,
    window: Window,
    durability: Durability,
    /// The next flush must call `syncfs`.
    dirty: bool,

    file_system: SyncHandle,
    capabilities: Arc<Capabilities>,
}

/// A handle for `syncfs`. Its clones share one open directory, so each failed write is reported to exactly one of them.
#[derive(Debug, Clone)]
pub(crate) struct SyncHandle {
    directory: Arc<OwnedFd>,
    /// `directory` is open for reading. `syncfs` rejects an `O_PATH` descriptor.
    is_readable: bool,
}

/// Every file system on which this job has opened a directory, up to [`VOLUMES_MAX`]. Any further file systems share
/// one extra index and are flushed file by file.
#[derive(Debug, Default)]
pub(crate) struct Volumes {
    known: Vec<Volume>,
    /// Changed directories that need their own `fsync`.
    dirty_directories: Vec<DirtyDirectory>,
    /// The first error from syncing directories ahead of [`Volumes::flush`], which returns it.
    failure: Option<Errno>,
    /// The file systems on which a changed directory has had no `fsync`, because it is unreadable.
    with_unreadable: Vec<VolumeIndex>,
    serial_last: u64,
    /// The result of [`Volumes::fsyncs_per_syncfs`].
    fsyncs_per_syncfs: OnceLock<u64>,
    /// The number of directories that have had their own `fsync`.
    synced_directories: u64,
    /// Probes must not create named files.
    pub(crate) is_dry_run: bool,
    /// No directory among these is adopted.
    pub(crate) own_files: OwnFiles,
    /// Metadata that could not be set.
    pub(crate) refused: RefusedMetadata,
    /// The tag to [announce](running::announce) in the first directory, which is the destination or holds it.
    pub(crate) unannounced_tag: Option<u64>,
    /// Holds the lock of the announcement.
    announcement: Option<OwnedFd>,
}

#[derive(Debug)]
struct DirtyDirectory {
    serial: u64,
    volume: VolumeIndex,
    window: Window,
    descriptor: OwnedFd,
}

impl Volumes {
    /// Wraps an open directory and registers its file system.
    pub(crate) fn adopt(&mut self, descriptor: OwnedFd) -> Result<Arc<Directory>, Errno> {
        self.adopt_with(&fstat(&descriptor)?, descriptor)
    }

    /// As [`Volumes::adopt`], for a caller that knows the directory's status.
    pub(crate) fn adopt_with(
        &mut self,
        status: &FileStat,
        descriptor: OwnedFd,
    ) -> Result<Arc<Directory>, Errno> {
        if self.own_files.contains(status) {
            return Err(OWN_FILE);
        }
        self.register(status, descriptor)
    }

    /// As [`Volumes::adopt`], for the spool directory. It is among the own files, but the node has chosen it, and not the job.
    pub(super) fn adopt_spool(&mut self, descriptor: OwnedFd) -> Result<Arc<Directory>, Errno> {
        self.register(&fstat(&descriptor)?, descriptor)
    }

    fn register(&mut self, status: &FileStat, descriptor: OwnedFd) -> Result<Arc<Directory>, Errno> {
        let device = status.st_dev;
        let volume = self.index(&descriptor, device)?;
        if let Some(tag) = self.unannounced_tag.take() {
            self.announcement = running::announce(&descriptor, tag);
        }
        let capabilities = match self.get(volume) {
            Some(known) => Arc::clone(&known.capabilities),
            None => Arc::new(Capabilities::new(fstatfs(&descriptor)?.filesystem_type(), self.is_dry_run)),
        };
        self.serial_last += 1;
        Ok(Arc::new(Directory {
            descriptor,
            volume,
            window: self.get(volume).map_or_else(|| Window::of(device), |known| known.window.clone()),
            serial: self.serial_last,
            inode: (device, status.st_ino),
            capabilities,
            new_owner: OnceLock::new(),
            is_exact: OnceLock::new(),
            listed: OnceLock::new(),
        }))
    }

    fn index(&mut self, directory: &OwnedFd, device: u64) -> Result<VolumeIndex, Errno> {
        if let Some(at) = self.known.iter().position(|volume| volume.device == device) {
            let volume = &mut self.known[at];
            if !volume.file_system.is_readable && is_readable(directory)? {
                volume.file_system = SyncHandle::of(directory)?;
            }
            return Ok(VolumeIndex(at as u8));
        }
        if self.known.len() == VOLUMES_MAX {
            return Ok(VolumeIndex(VOLUMES_MAX as u8));
        }
        let mounted = FileSystem::with_device(directory, device);
        let kind = mounted.kind;
        let durability = Durability::of(kind);
        self.known.push(Volume {
            device,
            _type: mounted,
            window: Window::of(device),
            durability,
            dirty: false,

            file_system: SyncHandle::of(directory)?,
            capabilities: Arc::new(Capabilities::new(kind, self.is_dry_run)),
        });
        Ok(VolumeIndex(self.known.len() as u8 - 1))
    }

    fn get(&self, index: VolumeIndex) -> Option<&Volume> {
        self.known.get(usize::from(index.0))
    }

    /// Whether the file system survives a power loss. tmpfs does not, and needs no flushing.
    pub(crate) fn is_persistent(&self, index: VolumeIndex) -> bool {
        self.get(index).is_none_or(|volume| volume.durability != Durability::Volatile)
    }

    /// Whether each file needs its own `fsync`, because [`Volumes::flush`] would not report its write errors.
    pub(crate) fn syncs_per_file(&self, index: VolumeIndex) -> bool {
        self.get(index).is_none_or(|volume| match volume.durability {
            Durability::Volatile => false,
            Durability::Syncfs => !volume.file_system.is_readable,
            Durability::PerFile => true,
        })
    }

    /// Whether one `syncfs` makes any number of files durable.
    pub(crate) fn uses_syncfs(&self, index: VolumeIndex) -> bool {
        self.is_persistent(index) && !self.syncs_per_file(index)
    }

    /// The number of `fsync` calls that take about as long as `syncfs` would wait for the data of other programs. A job
    /// makes that many first, so a small job never waits, and a large one loses at most the time of that wait.
    pub(crate) fn fsyncs_per_syncfs(&self) -> u64 {
        *self.fsyncs_per_syncfs.get_or_init(|| {
            std::fs::read_to_string("/proc/meminfo").map_or(FSYNCS_WITHOUT_PROC, |memory| fsyncs_for(&memory))
        })
    }

    pub(crate) fn file_system(&self, index: VolumeIndex) -> Option<SyncHandle> {
        self.get(index).map(|volume| volume.file_system.clone())
    }

    /// Treats all file systems as persistent, because tests may run on tmpfs.
    #[cfg(test)]
    pub(crate) fn keep_all(&mut self) {
        self.fsyncs_per_syncfs = OnceLock::from(0);
        self.known.iter_mut().for_each(|volume| volume.durability = Durability::Syncfs);
    }

    /// Whether all changes have been flushed.
    #[cfg(test)]
    pub(crate) fn is_flushed(&self) -> bool {
        self.dirty_directories.is_empty() && self.known.iter().all(|volume| !volume.dirty)
    }

    /// Records that a directory, or anything in it, has changed. [`Volumes::flush`] makes that durable.
    pub(crate) fn mark(&mut self, directory: &Directory) {
        match self.known.get_mut(usize::from(directory.volume.0)) {
            Some(Volume { durability: Durability::Volatile, .. }) => {}
            Some(volume @ Volume { durability: Durability::Syncfs, .. }) => volume.dirty = true,
            Some(Volume { durability: Durability::PerFile, .. }) | None => self.queue_fsync(directory),
        }
    }

    /// As [`Volumes::mark`], if only the directory itself has changed: its metadata, or the names of entries that are
    /// durable or marked themselves. A few such directories get an `fsync` each, because `syncfs` would also wait for
    /// the data of all other programs.
    pub(crate) fn mark_directory(&mut self, directory: &Directory) {
        if self.dirty_directories.last().is_some_and(|last| last.serial == directory.serial) {
            return;
        }
        let is_clean = self.get(directory.volume).is_some_and(|volume| !volume.dirty);
        let is_cheap = self.uses_syncfs(directory.volume)
            && is_clean
            && (self.dirty_directories.len() < descriptors(DIRTY_DIRECTORIES_MAX)
                || self.synced_directories < self.fsyncs_per_syncfs())
            && is_readable(&directory.descriptor) == Ok(true);
        if is_cheap { self.queue_fsync(directory) } else { self.mark(directory) }
    }

    fn queue_fsync(&mut self, directory: &Directory) {
        if self.dirty_directories.iter().rev().any(|dirty| dirty.serial == directory.serial) {
            return;
        }
        if self.dirty_directories.len() >= descriptors(DIRTY_DIRECTORIES_MAX) {
            self.sync_directories();
        }
        let (serial, volume) = (directory.serial, directory.volume);
        match dup_directory(&directory.descriptor) {
            Ok(descriptor) => self.dirty_directories.push(DirtyDirectory {
                serial,
                volume,
                window: directory.window.clone(),
                descriptor,
            }),
            Err(_) => self.note_sync(volume, sync_directory(&directory.descriptor)),
        }
    }

    fn sync_directories(&mut self) {
        let directories = std::mem::take(&mut self.dirty_directories);
        self.synced_directories += directories.len() as u64;
        let results = Window::map_each(
            Operation::Flush,
            directories,
            |dirty| &dirty.window,
            |dirty| (dirty.volume, sync_directory(&dirty.descriptor)),
        );
        results.into_iter().for_each(|(volume, result)| self.note_sync(volume, result));
    }

    fn note_sync(&mut self, volume: VolumeIndex, result: Result<DirectorySync, Errno>) {
        self.failure = self.failure.or(result.err());
        if result == Ok(DirectorySync::Unreadable) && !self.with_unreadable.contains(&volume) {
            self.with_unreadable.push(volume);
        }
    }

    /// The files of a move that lack requested metadata, since the previous call.
    pub(crate) fn take_incomplete(&mut self) -> Vec<Vec<u8>> {
        let has_modes = self.known.iter().all(|volume| has_modes(volume.capabilities.kind, volume.device));
        self.refused.take_incomplete(has_modes)
    }

    /// Flushes the file systems on which [`Volumes::flush`] had to skip an unreadable directory. Returns false if one of
    /// them offers no way to do that.
    pub(crate) fn flush_unreadable(&mut self) -> Result<bool, Errno> {
        for &index in &self.with_unreadable {
            let Some(volume) = self.get(index) else { return Ok(false) };
            let kind = volume.capabilities.kind;
            // These change a directory at the server before the call returns, so its `fsync` does nothing
            // (`nfs_fsync_dir`, `cifs_dir_fsync`).
            if kind == NFS_SUPER_MAGIC || is_smb(kind) {
                continue;
            }
            // overlayfs passes `syncfs` to its upper layer. Others, such as FUSE, may return success without any effect.
            if kind != OVERLAYFS_SUPER_MAGIC && !SYNCFS_TYPES.contains(&kind) {
                return Ok(false);
            }
            volume.file_system.sync()?;
        }
        self.with_unreadable.clear();
        Ok(true)
    }

    /// Makes all marked directories durable, and with them the files that do not need their own `fsync`.
    pub(crate) fn flush(&mut self) -> Result<(), Errno> {
        for (index, volume) in self.known.iter_mut().enumerate().filter(|(_, volume)| volume.dirty) {
            volume.file_system.sync()?;
            // `syncfs` succeeds on a file system that an error has made read-only, and before Linux 5.17 it ignores a
            // failed journal commit (fs/sync.c, commit 5679897eb104). `fsync` reports both.
            sync_directory(&volume.file_system.directory)?;
            self.dirty_directories.retain(|dirty| usize::from(dirty.volume.0) != index);
            volume.dirty = false;
        }
        self.sync_directories();
        self.failure.take().map_or(Ok(()), Err)
    }
}

impl SyncHandle {
    fn of(directory: &OwnedFd) -> Result<Self, Errno> {
        Ok(Self { directory: Arc::new(dup_directory(directory)?), is_readable: is_readable(directory)? })
    }

    /// Makes everything on the file system durable.
    pub(crate) fn sync(&self) -> Result<(), Errno> {
        if self.is_readable {
            return syncfs(&self.directory);
        }
        // In a drop box, an unnamed file provides a descriptor that `syncfs` accepts.
        let flags = OFlag::O_TMPFILE | OFlag::O_WRONLY | OFlag::O_CLOEXEC;
        let Ok(file) = openat(&self.directory, c".", flags, Mode::empty()) else {
            sync();
            return Ok(());
        };
        syncfs(file)
    }
}

/// FAT and exFAT have no permissions. Their FUSE drivers, like that of NTFS, are the ones that have a block device.
fn has_modes(kind: FsType, device: u64) -> bool {
    let is_fuse_disk = kind == nix::sys::statfs::FUSE_SUPER_MAGIC && nix::sys::stat::major(device) != 0;
    !is_fuse_disk && !FAT_TYPES.contains(&(kind.0 as u32))
}

fn is_readable(directory: &OwnedFd) -> Result<bool, Errno> {
    Ok(fcntl(directory, FcntlArg::F_GETFL)? & OFlag::O_PATH.bits() == 0)
}

fn dup_directory(directory: &OwnedFd) -> Result<OwnedFd, Errno> {
    directory.try_clone().map_err(|_| Errno::EMFILE)
}

/// Computes [`Volumes::fsyncs_per_syncfs`] from the text of `/proc/meminfo`, which covers all file systems.
fn fsyncs_for(memory: &str) -> u64 {
    let unflushed =
        memory.lines().filter_map(|line| line.strip_prefix("Dirty:").or(line.strip_prefix("Writeback:")));
    let kib: u64 = unflushed.filter_map(|value| value.split_whitespace().next()?.parse::<u64>().ok()).sum();
    if kib < UNFLUSHED_KIB_MIN { 0 } else { (kib / KIB_PER_FSYNC).min(FSYNCS_MAX) }
}

/// Whether a kernel release, as uname(2) reports it, is 5.8 or later.
fn is_at_least_5_8(release: &str) -> bool {
    let mut numbers = release.split(|character: char| !character.is_ascii_digit()).map(str::parse::<u32>);
    matches!((numbers.next(), numbers.next()), (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= (5, 8))
}

/// `syncfs` reports failed writes since Linux 5.8 (syncfs(2)).
static SYNCFS_REPORTS_ERRORS: LazyLock<bool> = LazyLock::new(|| {
    nix::sys::utsname::uname().is_ok_and(|system| is_at_least_5_8(&system.release().to_string_lossy()))
});
/// FAT and exFAT (include/uapi/linux/magic.h).
const FAT_TYPES: [u32; 2] = [0x4d44, 0x2011_bab0];
const VOLUMES_MAX: usize = 16;
/// A disk writes about this much in the time of one of many concurrent `fsync` calls.
const KIB_PER_FSYNC: u64 = 256;
/// `syncfs` hardly waits for less data than this.
const UNFLUSHED_KIB_MIN: u64 = 16 << 10;
/// This bounds the loss if the unflushed data is on another disk.
const FSYNCS_MAX: u64 = 4096;
const FSYNCS_WITHOUT_PROC: u64 = 256;
/// Each directory that waits for its `fsync` holds a descriptor.
const DIRTY_DIRECTORIES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::statfs::FUSE_SUPER_MAGIC;

    #[test]
    fn only_a_few_changed_directories_are_synced_one_by_one() {
        let space = tempfile::tempdir().unwrap();
        let mut volumes = Volumes::default();
        let mut change = |count| {
            for _ in 0..count {
                let directory = volumes.adopt(std::fs::File::open(space.path()).unwrap().into()).unwrap();
                volumes.keep_all();
                volumes.mark_directory(&directory);
            }
            let needs = (volumes.dirty_directories.len(), volumes.known[0].dirty);
            volumes.flush().unwrap();
            assert!(volumes.is_flushed());
            needs
        };
        assert_eq!(change(3), (3, false));
        assert_eq!(change(DIRTY_DIRECTORIES_MAX + 1), (descriptors(DIRTY_DIRECTORIES_MAX), true));
    }

    #[test]
    fn unflushed_data_of_other_programs_postpones_syncfs() {
        let fsyncs = |kib: u64| {
            fsyncs_for(&format!("Dirty:  {kib} kB\nWriteback: {kib} kB\nWritebackTmp: 99999 kB\n"))
        };
        assert_eq!([100, 128_000, 9_000_000].map(fsyncs), [0, 1000, FSYNCS_MAX]);
    }

    #[test]
    fn syncfs_is_trusted_only_on_listed_file_systems_and_recent_kernels() {
        for kind in [FUSE_SUPER_MAGIC, NFS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, FsType(0x7e53_4d42)] {
            assert_eq!(Durability::of(kind), Durability::PerFile, "{kind:?}");
        }
        let releases = ["4.18.0-553.el8", "5.7.19", "", "5.8.0", "5.10-rc1", "6.1.0-28-amd64"];
        assert_eq!(releases.map(is_at_least_5_8), [false, false, false, true, true, true]);
    }
}
