//! Remembers the types of the file systems that are in use, because statfs(2) is a round trip to a server.
use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use nix::sys::statfs::{FUSE_SUPER_MAGIC, FsType, NFS_SUPER_MAGIC, fstatfs};

use super::caches::cached_status;
use super::fuse_daemons::{Backend, backend};

/// A mounted file system. While this value exists, further lookups of the same file system need no statfs(2).
///
/// Store it only next to an open descriptor, because the kernel reuses a device number after an unmount.
#[derive(Debug)]
pub struct FileSystem {
    /// `st_dev`.
    pub device: u64,
    /// The magic number, or 0 if it is unknown.
    pub kind: FsType,
    /// It is looked up on demand, because the mount table may be long.
    pub(super) backend: OnceLock<Option<Backend>>,
}

impl FileSystem {
    /// The file system of an open file.
    pub fn of(file: impl AsFd) -> Arc<Self> {
        match cached_status(&file) {
            Ok(status) => Self::with_device(file, status.device),
            Err(_) => Arc::new(Self::query(file, 0)),
        }
    }

    /// As [`FileSystem::of`], if the file's `st_dev` is known.
    pub(crate) fn with_device(file: impl AsFd, device: u64) -> Arc<Self> {
        if let Some(system) = known().get(&device).and_then(Weak::upgrade) {
            return system;
        }
        // The lock is not held here, because the call may stall.
        let system = Arc::new(Self::query(file, device));
        if system.kind == UNKNOWN {
            return system;
        }
        let mut known = known();
        known.retain(|_, other| other.strong_count() > 0);
        known.entry(device).or_insert_with(|| Arc::downgrade(&system)).upgrade().unwrap_or(system)
    }

    fn query(file: impl AsFd, device: u64) -> Self {
        let kind = fstatfs(file).map_or(UNKNOWN, |found| found.filesystem_type());
        Self { device, kind, backend: OnceLock::new() }
    }

    /// Whether it is NFS, SMB or FUSE.
    pub(crate) fn has_server(&self) -> bool {
        is_remote(self.kind)
    }

    /// Whether it is a mounted object store, on which each jump within a file starts a new download.
    pub(crate) fn is_object_store(&self) -> bool {
        if self.kind != FUSE_SUPER_MAGIC {
            return false;
        }
        let found = self.backend.get_or_init(|| backend(self.device));
        matches!(found, Some(Backend::ObjectStore | Backend::Rclone))
    }

    pub(crate) fn is_smb(&self) -> bool {
        is_smb(self.kind)
    }

    /// Whether the page cache is its only storage.
    pub(crate) fn is_in_memory(&self) -> bool {
        MEMORY_TYPES.contains(&(self.kind.0 as u32))
    }
}

/// As [`FileSystem::has_server`], if only the type is known.
pub(crate) fn is_remote(kind: FsType) -> bool {
    kind == NFS_SUPER_MAGIC || kind == FUSE_SUPER_MAGIC || is_smb(kind)
}

pub(crate) fn is_smb(kind: FsType) -> bool {
    SMB_TYPES.contains(&(kind.0 as u32))
}

fn known() -> MutexGuard<'static, BTreeMap<u64, Weak<FileSystem>>> {
    static KNOWN: Mutex<BTreeMap<u64, Weak<FileSystem>>> = Mutex::new(BTreeMap::new());
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

const UNKNOWN: FsType = FsType(0);
/// CIFS and SMB2 (include/uapi/linux/magic.h).
const SMB_TYPES: [u32; 2] = [0xff53_4d42, 0xfe53_4d42];
/// tmpfs, ramfs and hugetlbfs.
const MEMORY_TYPES: [u32; 3] = [0x0102_1994, 0x8584_58f6, 0x9584_58f6];
