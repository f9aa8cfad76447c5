//! The host of a case: its mounts, sudo, and the trouble that its first run meets. Mounts and sudo exist only in the
//! mount namespace of the calling thread.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dwcp_testkit::mount::{Mount, detach, enter_private_namespace, resize};
use dwcp_testkit::until;
use nix::sys::signal::Signal;
use nix::sys::statvfs::statvfs;

/// The free space of a full disk. It holds the generated files, but not one of [`LARGE_BYTES`].
const FREE_BYTES: u64 = 3 << 20;
pub(crate) const AMPLE_BYTES: u64 = 1 << 30;
pub(crate) const LARGE_BYTES: usize = 6 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    FullDisk,
    /// The disk is as full, but the run deletes a file that makes enough room.
    FullMirror,
    Interruption(Signal, Duration),
}

/// The mounts of one run, which end when this is dropped.
pub(crate) struct Mounts {
    /// Children precede their parents, so that they are unmounted first.
    _mounts: Vec<Mount>,
}

impl Mounts {
    /// Parents must precede their children.
    pub(crate) fn new(points: impl Iterator<Item = PathBuf>) -> Self {
        let mut mounts = Vec::new();
        for (index, point) in points.enumerate() {
            mounts.insert(0, Mount::tmpfs(point.clone(), "mode=755"));
            // Every tmpfs numbers its inodes from 1, and a move refuses a destination with its source's inode number
            // and ctime. The trees are written within one clock tick, so their numbers must differ.
            for _ in 0..100 * index {
                tempfile::tempfile_in(&point).unwrap();
            }
        }
        Self { _mounts: mounts }
    }
}

/// Gives the calling thread its own mounts, in which every user may run sudo.
pub(crate) fn isolate(scratch: &Path) {
    enter_private_namespace().unwrap();
    let sudoers = scratch.join("sudoers");
    fs::write(&sudoers, "Defaults !fqdn, !syslog, !pam_session, !pam_acct_mgmt, env_keep += TMPDIR\nALL ALL = (root) NOPASSWD: ALL\n").unwrap();
    fs::set_permissions(&sudoers, fs::Permissions::from_mode(0o440)).unwrap();
    Mount::bind(&sudoers, "/etc/sudoers".into()).keep();
    // A program that takes `~` for root's home must not delete anything there.
    Mount::tmpfs("/root".into(), "mode=755").keep();
}

/// Runs `action` while the file system at `point` is nearly full.
pub(crate) fn while_full<T>(point: &Path, action: impl FnOnce() -> T) -> T {
    leave_free(point, FREE_BYTES);
    let result = action();
    leave_free(point, AMPLE_BYTES);
    result
}

/// Resizes the tmpfs at `point`.
pub(crate) fn leave_free(point: &Path, free_bytes: u64) {
    // The kernel refuses the size if a write has exceeded it in the meantime.
    until("the disk is resized", || {
        let status = statvfs(point).unwrap();
        let used = (status.blocks() - status.blocks_free()) * status.block_size();
        resize(point, used + free_bytes)
    });
}

/// Attaches a file system and its inner mounts at `to`, and detaches them from `from` as `umount --lazy` does.
pub(crate) fn reattach(from: &Path, to: &Path) {
    Mount::bind(from, to.into()).keep();
    detach(from).unwrap();
}
