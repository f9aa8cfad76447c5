//! Removes a whole tree that DWCP has made, such as an expired snapshot or release.
use std::os::fd::OwnedFd;

use nix::dir::Dir;
use nix::errno::Errno;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat};
use nix::unistd::{UnlinkatFlags, unlinkat};

use crate::paths::beneath::{Links, open_directory};

/// Removes a file or tree, and succeeds if it is missing. rmdir(2) fails with `EBUSY` on a mount point, so no other file
/// system is entered.
///
/// # Errors
/// The first error. An entry that cannot be removed does not stop the others.
pub fn remove_entry(parent: &OwnedFd, name: &[u8]) -> Result<(), Errno> {
    remove_at_depth(parent, name, 0)
}

/// Removes everything in a directory except the entry `spared`.
///
/// # Errors
/// As for [`remove_entry`].
pub fn remove_contents(directory: &OwnedFd, spared: &str) -> Result<(), Errno> {
    empty_at_depth(directory, spared, 0)
}

fn remove_at_depth(parent: &OwnedFd, name: &[u8], depth: usize) -> Result<(), Errno> {
    match unlinkat(parent, name, UnlinkatFlags::NoRemoveDir) {
        Err(Errno::EISDIR) => {}
        Err(Errno::ENOENT) => return Ok(()),
        other => return other,
    }
    match unlinkat(parent, name, UnlinkatFlags::RemoveDir) {
        Err(Errno::ENOTEMPTY | Errno::EEXIST) if depth < DEPTH_MAX => {}
        other => return other,
    }
    // A tree may contain read-only directories. If the mode cannot be changed, the next call reports the cause.
    let _changed = fchmodat(parent, name, Mode::S_IRWXU, FchmodatFlags::NoFollowSymlink);
    empty_at_depth(&open_directory(parent, name, Links::Refuse)?, "", depth + 1)?;
    unlinkat(parent, name, UnlinkatFlags::RemoveDir)
}

fn empty_at_depth(directory: &OwnedFd, spared: &str, depth: usize) -> Result<(), Errno> {
    let mut result = Ok(());
    for entry in Dir::from_fd(open_directory(directory, b".", Links::Refuse)?)?.iter() {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") && name != spared.as_bytes() {
            result = result.and(remove_at_depth(directory, name, depth));
        }
    }
    result
}

/// The deepest tree that a job can send, below one further directory.
const DEPTH_MAX: usize = dwcp_abi::wire::COMPONENTS_MAX + 1;
