//! The campaign's disks. Each stays mounted at a private place, its *store*, and a bind mount attaches it to the mount
//! point that the watch uses.
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use dwcp_testkit::OutputInTime as _;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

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
        fs::create_dir(store).unwrap();
        // The kernel releases both loop devices when their file systems are unmounted.
        let script = match file_system {
            FileSystem::Ext4 => {
                r#"truncate -s 256M "$0.img"; mkfs.ext4 -q "$0.img"; mount -o loop "$0.img" "$0""#
            }
            FileSystem::Tmpfs => r#"mount -t tmpfs disk "$0""#,
            FileSystem::Exfat => {
                r#"truncate -s 256M "$0.img"; mkfs.exfat "$0.img"; device=$(losetup --find --show "$0.img")
                trap 'losetup --detach "$device"' EXIT; mount.exfat-fuse "$device" "$0""#
            }
        };
        let output = Command::new("sh").args(["-ec", script]).arg(store).output_in_time();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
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
        mount(Some(&self.store), &self.point, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    }

    pub(super) fn detach(&self) {
        umount2(&self.point, MntFlags::MNT_DETACH).unwrap();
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
            umount2(path, MntFlags::MNT_DETACH).unwrap_or_default();
        }
    }
}
