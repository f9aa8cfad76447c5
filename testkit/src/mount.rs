//! File systems that a test can fill, freeze and unmount.
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

use crate::needs::{Need, require};
use crate::process::{Process, Signal, send, signal};
use crate::wait::{or_panic, until};

/// What [`Mount::ext4`] needs.
pub const EXT4_NEEDS: &[Need] = &[Need::LoopDevices, Need::Program("mkfs.ext4"), Need::Program("fsfreeze")];
/// What [`Mount::exfat`] needs.
pub const EXFAT_NEEDS: &[Need] =
    &[Need::Fuse, Need::LoopDevices, Need::Program("mkfs.exfat"), Need::Program("mount.exfat-fuse")];
/// What [`Mount::fuse`] needs.
pub const FUSE_NEEDS: &[Need] = &[Need::Fuse, Need::Program("bindfs")];

/// A mounted file system. Each constructor creates the mount point. Dropping the value thaws and unmounts it.
#[derive(Debug)]
#[must_use]
pub struct Mount {
    /// The mount point.
    pub path: PathBuf,
    freezer: Freezer,
}

/// The means by which a file system is frozen.
#[derive(Debug)]
enum Freezer {
    /// A tmpfs cannot be frozen, and freezing a bind mount would freeze the machine's own file system.
    None,
    Fsfreeze,
    FuseServer(Process),
}

impl Mount {
    /// Runs `mount -t KIND -o OPTIONS SOURCE PATH`.
    pub fn new(kind: &str, source: impl AsRef<OsStr>, path: PathBuf, options: &str) -> Result<Self> {
        create_mount_point(&path)?;
        run(Command::new("mount").args(["-t", kind, "-o", options]).arg(source).arg(&path))?;
        Ok(Self::adopt(path))
    }

    /// Takes over a file system that another program has mounted.
    pub const fn adopt(path: PathBuf) -> Self {
        Self { path, freezer: Freezer::None }
    }

    /// Mounts a tmpfs with options such as `size=1M,ro`.
    #[track_caller]
    pub fn tmpfs(path: PathBuf, options: &str) -> Self {
        or_panic(create_mount_point(&path));
        mount(Some("dwcp-test"), &path, Some("tmpfs"), MsFlags::empty(), Some(options)).unwrap();
        Self::adopt(path)
    }

    /// Like [`Self::tmpfs`], but returns `None` if the test must be skipped.
    #[track_caller]
    pub fn tmpfs_or_skip(path: &Path, options: &str) -> Option<Self> {
        require(&[Need::Mounts]).then(|| Self::tmpfs(path.to_owned(), options))
    }

    /// Mounts a tmpfs of 8 MiB.
    #[track_caller]
    pub fn small(path: PathBuf) -> Self {
        Self::tmpfs(path, "size=8M")
    }

    /// Makes a file, or a directory with its inner mounts, appear at a second path.
    #[track_caller]
    pub fn bind(source: &Path, path: PathBuf) -> Self {
        or_panic(create_mount_point(&path));
        mount(Some(source), &path, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE).unwrap();
        Self::adopt(path)
    }

    /// Mounts an image, such as one from [`create_image`], through a loop device.
    #[track_caller]
    pub fn image(image: &Path, path: PathBuf, options: &str) -> Self {
        let mut mount = or_panic(Self::new("auto", image, path, &format!("loop,{options}")));
        mount.freezer = Freezer::Fsfreeze;
        mount
    }

    /// Creates an image of 256 MiB, and mounts it.
    #[track_caller]
    pub fn ext4(image: &Path, path: PathBuf) -> Self {
        Self::ext4_with(image, path, "defaults")
    }

    /// Like [`Self::ext4`], with these mount options.
    #[track_caller]
    pub fn ext4_with(image: &Path, path: PathBuf, options: &str) -> Self {
        create_image(image, 256 << 20, "mkfs.ext4");
        Self::image(image, path, options)
    }

    /// Creates an exFAT image, and mounts it through FUSE.
    #[track_caller]
    pub fn exfat(image: &Path, bytes: u64, path: PathBuf) -> Self {
        create_image(image, bytes, "mkfs.exfat");
        or_panic(create_mount_point(&path));
        // A loop device that is detached while it is in use goes away with its mount.
        let script = r#"device=$(losetup --find --show "$0")
            trap 'losetup --detach "$device"' EXIT; mount.exfat-fuse "$device" "$1""#;
        or_panic(run(Command::new("sh").args(["-ec", script]).arg(image).arg(&path)));
        Self::adopt(path)
    }

    /// Mounts a directory through bindfs.
    pub fn fuse(backing: &Path, path: PathBuf) -> Self {
        fs::create_dir_all(backing).unwrap();
        fs::create_dir_all(&path).unwrap();
        let device = |path: &Path| fs::metadata(path).unwrap().dev();
        let before = device(&path);
        let server = or_panic(Process::spawn(Command::new("bindfs").arg("-f").arg(backing).arg(&path)));
        let mount = Self { path, freezer: Freezer::FuseServer(server) };
        until("bindfs has mounted", || device(&mount.path) != before);
        mount
    }

    /// Changes options, such as the size of a tmpfs.
    #[track_caller]
    pub fn remount(&self, options: &str) {
        or_panic(run(Command::new("mount").args(["-o", &format!("remount,{options}")]).arg(&self.path)));
    }

    /// Leaves the file system mounted. After [`enter_private_namespace`], it ends with the namespace.
    pub fn keep(self) {
        std::mem::forget(self);
    }

    /// Makes writes block until [`Self::thaw`]. With FUSE, all other calls block too.
    #[track_caller]
    pub fn freeze(&self) {
        match &self.freezer {
            Freezer::None => panic!("only an image or a FUSE mount can be frozen"),
            Freezer::Fsfreeze => or_panic(run(Command::new("fsfreeze").arg("--freeze").arg(&self.path))),
            Freezer::FuseServer(server) => signal(server.id(), Signal::SIGSTOP),
        }
    }

    /// Lets the blocked calls continue.
    pub fn thaw(&self) {
        // Thawing fails if the file system is not frozen.
        match &self.freezer {
            Freezer::None => {}
            Freezer::Fsfreeze => drop(run(Command::new("fsfreeze").arg("--unfreeze").arg(&self.path))),
            Freezer::FuseServer(server) => drop(send(server.id(), Signal::SIGCONT)),
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.thaw();
        // A panic here would hide the test's own.
        if let Err(error) = detach(&self.path) {
            eprintln!("{error:#}");
        }
    }
}

/// Creates a sparse image, and formats it with a command such as `mkfs.ext4 -I 128`.
#[track_caller]
pub fn create_image(image: &Path, bytes: u64, mkfs: &str) {
    fs::File::create(image).unwrap().set_len(bytes).unwrap();
    let mut words = mkfs.split_whitespace();
    or_panic(run(Command::new(words.next().expect("a program")).args(words).arg(image)));
}

/// Changes the size of a tmpfs. The kernel refuses a size below the current usage.
pub fn resize(path: &Path, bytes: u64) -> Result<()> {
    // A size of 0 would mean no limit.
    let size = format!("size={}", bytes.max(1));
    mount(NONE, path, NONE, MsFlags::MS_REMOUNT, Some(size.as_str()))
        .with_context(|| format!("cannot resize {}", path.display()))
}

/// Unmounts a file system even if it is in use, as `umount --lazy` does.
pub fn detach(path: &Path) -> Result<()> {
    umount2(path, MntFlags::MNT_DETACH).with_context(|| format!("cannot unmount {}", path.display()))
}

/// Waits until no process uses the file system at this path, and unmounts it. Its image is then complete, which the
/// lazy unmount of a dropped [`Mount`] does not promise.
#[track_caller]
pub fn unmount_when_unused(path: &Path) {
    // The kernel closes the files of a killed process's io_uring in the background.
    until("the file system is unused", || umount2(path, MntFlags::empty()).is_ok());
}

/// Moves this thread to a new mount namespace. Only the thread and its later children see its mounts.
pub fn enter_private_namespace() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
    // New mounts would otherwise propagate back to the previous namespace.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)
        .context("cannot make the mounts private")
}

/// Runs `body` on a new thread in a private mount namespace.
pub fn in_private_namespace<T: Send>(body: impl FnOnce() -> T + Send) -> T {
    // The logs of a failed test are kept under the name of its thread.
    let builder = thread::Builder::new().name(thread::current().name().unwrap_or_default().to_owned());
    let enter_and_run = || {
        or_panic(enter_private_namespace());
        body()
    };
    thread::scope(|scope| builder.spawn_scoped(scope, enter_and_run).unwrap().join().unwrap())
}

fn create_mount_point(path: &Path) -> Result<()> {
    // The mount point of a file's bind mount is a file.
    if path.exists() {
        return Ok(());
    }
    fs::create_dir_all(path).with_context(|| format!("cannot create {}", path.display()))
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

const NONE: Option<&str> = None;
