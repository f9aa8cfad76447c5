//! File systems that a test can fill, freeze and unmount.
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::needs::Need;
use crate::wait::until;

/// What [`Mount::ext4`] needs.
pub const EXT4_NEEDS: &[Need] = &[Need::LoopDevices, Need::Program("mkfs.ext4"), Need::Program("fsfreeze")];
/// What [`Mount::fuse`] needs.
pub const FUSE_NEEDS: &[Need] = &[Need::Fuse, Need::Program("bindfs")];

/// A file system of the test's own. Dropping it thaws and unmounts it.
pub struct Mount {
    /// The mount point.
    pub path: PathBuf,
    /// Only FUSE has one.
    server: Option<Child>,
}

impl Mount {
    /// Mounts a tmpfs of 8 MiB, which cannot be frozen.
    pub fn small(path: PathBuf) -> Self {
        fs::create_dir_all(&path).unwrap();
        run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=8M", "small"]).arg(&path));
        Self { path, server: None }
    }

    /// Creates an image of 256 MiB, and mounts it.
    pub fn ext4(image: &Path, path: PathBuf) -> Self {
        Self::ext4_with(image, path, "defaults")
    }

    /// Like [`Self::ext4`], with these mount options.
    pub fn ext4_with(image: &Path, path: PathBuf, options: &str) -> Self {
        fs::File::create(image).unwrap().set_len(256 << 20).unwrap();
        fs::create_dir_all(&path).unwrap();
        run(Command::new("mkfs.ext4").arg("-q").arg(image));
        run(Command::new("mount").args(["-o", &format!("loop,{options}")]).arg(image).arg(&path));
        Self { path, server: None }
    }

    /// Mounts a directory through bindfs.
    pub fn fuse(backing: &Path, path: PathBuf) -> Self {
        fs::create_dir_all(backing).unwrap();
        fs::create_dir_all(&path).unwrap();
        let device = |path: &Path| fs::metadata(path).unwrap().dev();
        let before = device(&path);
        let server = Command::new("bindfs").arg("-f").arg(backing).arg(&path).spawn().expect("bindfs");
        let mount = Self { path, server: Some(server) };
        until("bindfs has mounted", || device(&mount.path) != before);
        mount
    }

    /// Makes writes block until [`Self::thaw`]. With FUSE, all other calls block too.
    pub fn freeze(&self) {
        match &self.server {
            Some(server) => kill(Pid::from_raw(server.id() as i32), Signal::SIGSTOP).unwrap(),
            None => run(Command::new("fsfreeze").arg("--freeze").arg(&self.path)),
        }
    }

    /// Lets the blocked calls continue.
    pub fn thaw(&self) {
        // Thawing fails if the file system is not frozen.
        match &self.server {
            Some(server) => drop(kill(Pid::from_raw(server.id() as i32), Signal::SIGCONT)),
            None => drop(Command::new("fsfreeze").arg("--unfreeze").arg(&self.path).output()),
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.thaw();
        // Errors are ignored: a panic here would hide the test's own.
        drop(Command::new("umount").arg("--lazy").arg(&self.path).status());
        if let Some(server) = &mut self.server {
            drop(server.kill());
            drop(server.wait());
        }
    }
}

#[track_caller]
fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
