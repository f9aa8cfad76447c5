//! A private mount namespace with file systems that can lose power. Their images are in memory, so a cut is cheap.
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use dwcp_testkit::mount::{Mount, create_image, in_private_namespace, unmount_when_unused};
use dwcp_testkit::{Need, require};

use crate::storage::disk::{FileSystem, shell};

pub(super) struct Machine {
    pub(super) file_system: FileSystem,
    /// A tmpfs, which a cut does not affect.
    pub(super) memory: PathBuf,
}

pub(super) struct Volume {
    file_system: FileSystem,
    pub(super) mount: PathBuf,
}

/// What happens to unflushed metadata in a cut. Unflushed data is always lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Journal {
    /// This reveals a success that was reported before the names were durable.
    Lost,
    /// The file system commits it just before, as its timer might. This reveals a name that precedes its data.
    Committed,
}

impl Machine {
    /// Runs a test, unless the host cannot. The mounts and loop devices end with its thread.
    pub(super) fn run<T: Send>(file_system: FileSystem, test: impl FnOnce(&Self) -> T + Send) -> Option<T> {
        // Another test's sync(2) would flush the file system under test.
        if std::env::var_os("DWCP_TEST_POWER").is_none_or(|value| value != "1") {
            println!("skipped: it must run alone");
            return None;
        }
        let support = match file_system {
            FileSystem::Xfs => Need::Xfs,
            FileSystem::Btrfs => Need::Btrfs,
            _ => Need::Program("mkfs.ext4"),
        };
        if !require(&[Need::LoopDevices, support, Need::Program("xfs_io"), Need::Program("strace")]) {
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let machine = Self { file_system, memory: directory.path().canonicalize().unwrap() };
        Some(in_private_namespace(|| {
            Mount::tmpfs(machine.memory.clone(), "mode=755").keep();
            test(&machine)
        }))
    }

    /// Fixes the unflushed data that `/proc/meminfo` shows, by which a receiver chooses between `fsync` and `syncfs`.
    pub(super) fn show_dirty_kib(&self, kib: u64) {
        let path = self.memory.join("meminfo");
        let path = path.display();
        shell(&format!(
            "sed -e '/^Writeback:/d' -e 's/^Dirty:.*/Dirty: {kib} kB/' /proc/meminfo >{path}; mount --bind {path} /proc/meminfo"
        ));
    }

    pub(super) fn add_volume(&self, mount: &Path) -> Volume {
        let mkfs = match self.file_system {
            FileSystem::Xfs => "mkfs.xfs",
            FileSystem::Btrfs => "mkfs.btrfs --nodesize 4096",
            _ => "mkfs.ext4 -b 4096",
        };
        fs::create_dir_all(mount).unwrap();
        // On a small device or with large nodes, btrfs writes data early to free its metadata reservations.
        let size = if self.file_system == FileSystem::Btrfs { 128 << 30 } else { 512 << 20 };
        create_image(&mount.with_added_extension("img"), size, mkfs);
        let volume = Volume { file_system: self.file_system, mount: mount.to_owned() };
        volume.attach();
        volume
    }
}

impl Volume {
    pub(super) fn flush(&self) {
        nix::unistd::syncfs(File::open(&self.mount).unwrap()).unwrap();
    }

    /// Discards what the file system has not written, and mounts it again. No process may be using it.
    pub(super) fn cut(&self, journal: Journal) {
        let mount = self.mount.display();
        if self.file_system == FileSystem::Btrfs {
            // Setting the label commits the transaction, but does not start delayed allocations.
            if journal == Journal::Committed {
                shell(&format!("btrfs filesystem label {mount} cut"));
            }
            // Most kernels cannot shut btrfs down. A copy of the image has exactly what has reached the device.
            shell(&format!("cp --sparse=always {mount}.img {mount}.cut"));
            unmount_when_unused(&self.mount);
            shell(&format!("mv {mount}.cut {mount}.img"));
        } else {
            // These are the shutdown ioctl's flags LOGFLUSH and NOLOGFLUSH (ioctl_xfs_goingdown(2)).
            let flag = if journal == Journal::Committed { "-f" } else { "" };
            shell(&format!("xfs_io -x -c 'shutdown {flag}' {mount}"));
            unmount_when_unused(&self.mount);
        }
        self.attach();
    }

    fn attach(&self) {
        // Neither a timer nor ext4's flush on a replacing rename may do DWCP's work.
        let options = match self.file_system {
            FileSystem::Xfs => "defaults",
            FileSystem::Btrfs => "commit=300",
            _ => "commit=300,noauto_da_alloc",
        };
        Mount::image(&self.mount.with_added_extension("img"), self.mount.clone(), options).keep();
    }
}
