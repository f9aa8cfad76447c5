//! The campaign's disks. Each stays mounted at a private place, its *store*, and a bind mount attaches it to the mount
//! point that the watch uses.
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use dwcp_testkit::mount::{Mount, detach};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileSystem {
    Ext4,
    Tmpfs,
    Exfat,
}

pub(super) struct Disk {
    store: PathBuf,
    point: PathBuf,
    /// The directory that the mount hides.
    bare_point: File,
}

impl FileSystem {
    pub(super) const ALL: [Self; 3] = [Self::Ext4, Self::Tmpfs, Self::Exfat];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Tmpfs => "tmpfs",
            Self::Exfat => "exfat",
        }
    }
}

impl Disk {
    /// Creates and attaches a new file system.
    pub(super) fn format(file_system: FileSystem, store: &Path, point: &Path) -> Self {
        let image = store.with_added_extension("img");
        let mount = match file_system {
            FileSystem::Ext4 => Mount::ext4(&image, store.into()),
            FileSystem::Tmpfs => Mount::tmpfs(store.into(), ""),
            FileSystem::Exfat => Mount::exfat(&image, 256 << 20, store.into()),
        };
        // Dropping the disk unmounts its store.
        mount.keep();
        Self::of_directory(store, point)
    }

    /// Attaches a directory.
    pub(super) fn of_directory(store: &Path, point: &Path) -> Self {
        [store, point].into_iter().for_each(|directory| fs::create_dir_all(directory).unwrap());
        let disk = Self { store: store.into(), point: point.into(), bare_point: File::open(point).unwrap() };
        disk.attach();
        disk
    }

    pub(super) fn store(&self) -> &Path {
        &self.store
    }

    /// Whether the process behind a FUSE mount has exited.
    pub(super) fn has_lost_its_driver(&self) -> bool {
        fs::read_dir(&self.store).is_err_and(|error| error.kind() == std::io::ErrorKind::NotConnected)
    }

    pub(super) fn attach(&self) {
        Mount::bind(&self.store, self.point.clone()).keep();
    }

    pub(super) fn detach(&self) {
        detach(&self.point).unwrap();
    }

    pub(super) fn names_on_bare_mount_point(&self) -> Vec<OsString> {
        let entries = fs::read_dir(format!("/proc/self/fd/{}", self.bare_point.as_raw_fd())).unwrap();
        entries.map(|entry| entry.unwrap().file_name()).collect()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The disk may be detached, and the store may be a plain directory.
        for path in [&self.point, &self.store] {
            detach(path).unwrap_or_default();
        }
    }
}
