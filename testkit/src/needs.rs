//! Lets a test state what it needs from the machine, and prints `skipped: reason` if the machine lacks it.
//!
//! The user ID does not show what a process may do: root in a container cannot mount, and root without capabilities
//! cannot even change an owner. Each need is therefore probed by trying the operation, once per process.
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::{env, io, thread};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use nix::sys::statfs;
use tempfile::NamedTempFile;

/// Whether the machine meets all of these needs. Otherwise this prints the skip line for the first unmet one, and the
/// test must return.
#[must_use]
pub fn require(needs: &[Need]) -> bool {
    let reason = needs.iter().find_map(|need| need.unmet_reason());
    reason.inspect(|reason| println!("skipped: {reason}")).is_none()
}

/// Something that a test needs, and that some machines lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// Creating a mount namespace, and mounting file systems.
    Mounts,
    /// Mounting FUSE file systems.
    Fuse,
    /// Attaching and mounting loop devices.
    LoopDevices,
    /// Creating and mounting an XFS image.
    Xfs,
    /// Creating and mounting a btrfs image.
    Btrfs,
    /// Creating network namespaces, and configuring them with `ip`.
    NetworkNamespaces,
    /// Loading eBPF programs.
    Ebpf,
    /// Creating an io_uring instance.
    IoUring,
    /// Listening on `::1`.
    Ipv6,
    /// Giving a file to another user, and still changing and reading it.
    Owners,
    /// Running a process as another user, with files that belong to that user.
    OtherUsers,
    /// Running an rsync daemon, which sets its groups if root starts it.
    RsyncDaemon,
    /// Creating device nodes.
    DeviceNodes,
    /// Being denied access by a file's mode, which `CAP_DAC_OVERRIDE` prevents.
    PermissionChecks,
    /// Telling a temporary directory from its replacement, which overlayfs does not permit.
    DirectoryIdentity,
    /// Running on at least two cores.
    TwoCores,
    /// A program in `PATH`, or at an absolute path.
    Program(&'static str),
}

impl Need {
    /// Like [`require`], but prints nothing. This is for a test that expects another result if the need is not met.
    #[must_use]
    pub fn is_met(self) -> bool {
        self.unmet_reason().is_none()
    }

    /// The reason for a skip, if the need is not met. It has no details, so that equal reasons can be counted.
    #[must_use]
    pub fn unmet_reason(self) -> Option<String> {
        static PROBED: Mutex<BTreeMap<Need, bool>> = Mutex::new(BTreeMap::new());
        if let Some(reason) = self.prerequisites().iter().find_map(|need| need.unmet_reason()) {
            return Some(reason);
        }
        let mut probed = PROBED.lock().expect("no probe panics");
        // A probe may enter new namespaces. They end with its thread, and leave the caller unchanged.
        let probe = || thread::spawn(move || self.probe()).join().expect("no probe panics");
        let is_met = *probed.entry(self).or_insert_with(probe);
        (!is_met).then(|| self.reason())
    }

    fn prerequisites(self) -> &'static [Self] {
        match self {
            Self::Mounts => &[Self::Program("mount")],
            Self::Fuse => &[Self::Mounts],
            Self::LoopDevices => &[Self::Mounts, Self::Program("losetup")],
            Self::NetworkNamespaces => &[Self::Program("ip")],
            Self::Xfs => &[Self::LoopDevices, Self::Program("mkfs.xfs")],
            Self::Btrfs => &[Self::LoopDevices, Self::Program("mkfs.btrfs")],
            Self::RsyncDaemon => &[Self::Program("rsync")],
            _ => &[],
        }
    }

    fn probe(self) -> bool {
        match self {
            Self::Mounts => mount_privately("tmpfs").is_ok(),
            Self::Fuse => open_device("/dev/fuse").is_ok(),
            Self::LoopDevices => open_free_loop_device().is_ok(),
            Self::Xfs => has_file_system("xfs"),
            Self::Btrfs => has_file_system("btrfs"),
            Self::NetworkNamespaces => configure_new_network(),
            // A call of bpf(2) would need `unsafe`. Mounting its file system needs a kernel with that call, and
            // `CAP_SYS_ADMIN` in the initial user namespace, which also permits loading programs.
            Self::Ebpf => mount_privately("bpf").is_ok(),
            Self::IoUring => io_uring::IoUring::new(1).is_ok(),
            Self::Ipv6 => TcpListener::bind("[::1]:0").is_ok(),
            Self::Owners => change_owner().is_ok(),
            Self::OtherUsers => {
                change_owner().is_ok() && succeeds(Command::new("true").uid(NOBODY).gid(NOBODY))
            }
            Self::RsyncDaemon => !nix::unistd::geteuid().is_root() || Self::OtherUsers.probe(),
            Self::DeviceNodes => create_device_node().is_ok(),
            Self::PermissionChecks => {
                NamedTempFile::new().is_ok_and(|file| open_with_mode_0(file.path()).is_err())
            }
            Self::DirectoryIdentity => statfs::statfs(&env::temp_dir())
                .is_ok_and(|found| found.filesystem_type() != statfs::OVERLAYFS_SUPER_MAGIC),
            Self::TwoCores => thread::available_parallelism().is_ok_and(|cores| cores.get() >= 2),
            Self::Program(name) => find_program(name).is_some(),
        }
    }

    fn reason(self) -> String {
        let reason = match self {
            Self::Mounts => "this user cannot mount file systems",
            Self::Fuse => "this machine has no FUSE",
            Self::LoopDevices => "this machine has no loop devices",
            Self::Xfs => "this kernel has no XFS",
            Self::Btrfs => "this kernel has no btrfs",
            Self::NetworkNamespaces => "this user cannot create network namespaces",
            Self::Ebpf => "this user cannot load eBPF programs",
            Self::IoUring => "io_uring is not available",
            Self::Ipv6 => "this machine has no IPv6",
            Self::Owners => "this user cannot change the owners of files",
            Self::OtherUsers | Self::RsyncDaemon => "this user cannot become another user",
            Self::DeviceNodes => "this user cannot create device nodes",
            Self::PermissionChecks => "this user may read every file",
            Self::DirectoryIdentity => "temporary files are on overlayfs",
            Self::TwoCores => "this machine has only one core",
            Self::Program(name) => return format!("{name} is not installed"),
        };
        reason.to_owned()
    }
}

/// The file that `Command::new(name)` would run.
fn find_program(name: &str) -> Option<PathBuf> {
    let directories = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&directories).map(|directory| directory.join(name)).find(|path| path.is_file())
}

fn mount_privately(filesystem: &str) -> nix::Result<()> {
    const NONE: Option<&str> = None;
    unshare(CloneFlags::CLONE_NEWNS)?;
    // The new mount would otherwise propagate back to the caller's namespace.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    mount(Some("probe"), &env::temp_dir(), Some(filesystem), MsFlags::empty(), NONE)
}

fn has_file_system(name: &str) -> bool {
    fs::read_to_string("/proc/filesystems").is_ok_and(|list| list.contains(name))
        || succeeds(Command::new("modprobe").arg(name))
}

fn configure_new_network() -> bool {
    unshare(CloneFlags::CLONE_NEWNET).is_ok()
        && succeeds(Command::new("ip").args(["link", "set", "lo", "up"]))
}

fn open_device(path: &str) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

fn open_free_loop_device() -> io::Result<File> {
    // A container can have this device without the nodes of the loop devices themselves.
    open_device("/dev/loop-control")?;
    let found = Command::new("losetup").arg("--find").output()?;
    File::open(String::from_utf8_lossy(&found.stdout).trim())
}

fn change_owner() -> io::Result<File> {
    let file = NamedTempFile::new()?;
    chown(file.path(), Some(NOBODY), Some(NOBODY))?;
    open_with_mode_0(file.path())
}

fn open_with_mode_0(path: &Path) -> io::Result<File> {
    fs::set_permissions(path, Permissions::from_mode(0o000))?;
    File::open(path)
}

fn create_device_node() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    Ok(mknod(&directory.path().join("null"), SFlag::S_IFCHR, Mode::S_IRUSR, makedev(1, 3))?)
}

fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

/// The ID of the user `nobody`, and of its group.
pub const NOBODY: u32 = 65534;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_is_named_in_the_reason() {
        assert!(require(&[Need::Program("sh"), Need::Program("/bin/sh")]));
        assert_eq!(
            Need::Program("no-such-program").unmet_reason().unwrap(),
            "no-such-program is not installed"
        );
    }

    #[test]
    fn probes_leave_the_callers_namespaces_and_files_unchanged() {
        let namespaces =
            || ["mnt", "net"].map(|kind| fs::read_link(format!("/proc/thread-self/ns/{kind}")).unwrap());
        let before = namespaces();
        let file = NamedTempFile::new().unwrap();
        if !require(&[Need::Mounts, Need::NetworkNamespaces]) {
            return;
        }
        assert_eq!(namespaces(), before);
        assert!(file.path().exists(), "a probe's mount hides the temporary directory");
    }
}
