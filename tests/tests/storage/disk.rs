//! A new file system on a loop device, which is mounted directly or through the guest's NFS or SMB server.
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use dwcp_testkit::OutputInTime as _;
use nix::sys::statvfs::statvfs;

/// The directory that the servers and the nodes export.
pub(crate) const DISKS: &str = "/tmp/disks";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
    Btrfs,
    Vfat,
    Nfs3,
    Nfs4,
    Smb,
}

/// It stays mounted until the guest powers off.
pub(crate) struct Disk {
    pub(crate) file_system: FileSystem,
    /// The mount that DWCP uses.
    pub(crate) mount: PathBuf,
    /// The same files as the server sees them, without the client's caches.
    pub(crate) server: PathBuf,
}

impl Disk {
    pub(crate) fn new(file_system: FileSystem) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        // The disks of an earlier test process in the same machine are still mounted.
        let name = format!("disk{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let (mkfs, mebibytes) = match file_system {
            // This is the smallest size that mkfs.xfs accepts.
            FileSystem::Xfs => ("mkfs.xfs -q", 300),
            FileSystem::Btrfs => ("mkfs.btrfs -q", 128),
            FileSystem::Vfat => ("mkfs.vfat", 24),
            FileSystem::Ext4 | FileSystem::Nfs3 | FileSystem::Nfs4 | FileSystem::Smb => {
                ("mkfs.ext4 -q -m 0 -b 4096", 24)
            }
        };
        let image = format!("/tmp/{name}.img");
        File::create(&image).unwrap().set_len(mebibytes << 20).unwrap();
        let server = format!("{DISKS}/{name}");
        shell(&format!("{mkfs} {image}; mkdir {server}; mount -o loop {image} {server}"));
        let export = format!("exportfs -i -o rw,no_root_squash,no_subtree_check 127.0.0.1:{server}");
        // With `noatime`, stat(2) has no reason of its own to ask the NFS server.
        let client = match file_system {
            FileSystem::Nfs3 => {
                format!("{export}; mount -t nfs -o vers=3,nolock,noatime,actimeo=60 127.0.0.1:{server}")
            }
            FileSystem::Nfs4 => {
                format!("{export}; mount -t nfs -o vers=4.2,noatime,actimeo=60 127.0.0.1:/{name}")
            }
            FileSystem::Smb => format!(
                "mount -t cifs -o ip=127.0.0.1,username=g,password=,vers=3.0,nosharesock //127.0.0.1/disks/{name}"
            ),
            FileSystem::Ext4 | FileSystem::Xfs | FileSystem::Btrfs | FileSystem::Vfat => {
                return Self { file_system, mount: server.clone().into(), server: server.into() };
            }
        };
        let mount = format!("{server}-client");
        shell(&format!("mkdir {mount}; {client} {mount}"));
        Self { file_system, mount: mount.into(), server: server.into() }
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        // btrfs and XFS account for changes only when they commit them.
        nix::unistd::syncfs(File::open(&self.server).unwrap()).unwrap();
        let disk = statvfs(&self.server).unwrap();
        disk.blocks_available() * disk.fragment_size()
    }
}

#[track_caller]
pub(crate) fn shell(script: &str) {
    let output = Command::new("sh").args(["-ec", script]).output_in_time();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// The sorted relative paths of all files below a directory, including hidden ones.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).iter().map(|below| name.join(below)));
        } else {
            found.push(name);
        }
    }
    found.sort();
    found
}
