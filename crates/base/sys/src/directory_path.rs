//! Finds the canonical path of an open directory, also if `/proc` is not mounted, as in a chroot.
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use nix::dir::{Dir, Type};
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FileStat, Mode, fstat, fstatat, stat};

/// The absolute path of `directory`, without symbolic links. `likely` is a path that probably leads there. It matters
/// only without `/proc`, if the process may not read one of the directory's ancestors.
///
/// # Errors
/// The system's error.
pub fn directory_path(directory: impl AsFd, likely: Option<&Path>) -> io::Result<PathBuf> {
    let directory = directory.as_fd();
    match fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd())) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        found => return found,
    }
    let own = fstat(directory)?;
    let resolved = likely.and_then(|path| path.canonicalize().ok());
    match resolved.filter(|path| stat(path).is_ok_and(|found| is_same(&found, &own))) {
        Some(path) => Ok(path),
        None => search_upwards(directory.try_clone_to_owned()?),
    }
}

/// Looks for each directory's name in its parent, up to the root, which is its own parent.
fn search_upwards(mut directory: OwnedFd) -> io::Result<PathBuf> {
    let mut names = Vec::new();
    while names.len() < DEPTH_MAX {
        let own = fstat(&directory)?;
        let parent = openat(&directory, "..", OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
        if is_same(&fstat(&parent)?, &own) {
            names.push("/".into());
            return Ok(names.iter().rev().collect());
        }
        names.push(name_in(&parent, &own)?);
        directory = parent;
    }
    Err(io::ErrorKind::InvalidFilename.into())
}

fn name_in(parent: &OwnedFd, child: &FileStat) -> io::Result<OsString> {
    for entry in Dir::from_fd(parent.try_clone()?)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        let is_candidate = matches!(entry.file_type(), None | Some(Type::Directory)) && name != "..";
        // The entry of a mount point has the inode number of the covered directory, so only its status can be compared.
        if is_candidate
            && fstatat(parent, name, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok_and(|found| is_same(&found, child))
        {
            return Ok(name.to_owned());
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

fn is_same(one: &FileStat, other: &FileStat) -> bool {
    one.st_dev == other.st_dev && one.st_ino == other.st_ino
}

/// A path of `PATH_MAX` bytes has at most this many components.
const DEPTH_MAX: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_crosses_mount_points() {
        for path in ["/", "/proc/sys/kernel"] {
            assert_eq!(search_upwards(fs::File::open(path).unwrap().into()).unwrap(), Path::new(path));
        }
    }
}
