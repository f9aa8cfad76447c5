//! Removes the temporary files of all attempts anywhere below the destination when a job is abandoned. The last attempt
//! may have ended before it reached the directories that earlier ones wrote to.
use std::os::fd::{AsFd, BorrowedFd};

use nix::dir::{Dir, Type};
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::dir_cache::Directory;
use crate::paths::beneath::{Links, open_directory};
use crate::paths::temp_name::TemporaryNames;

/// The number of names that are checked. Files beyond this limit are removed later, by age.
const NAMES_MAX: usize = 100_000;
/// The maximum search depth.
const DEPTH_MAX: usize = 64;

/// Removes this job's temporary files from a directory, recursively if it is the job's destination.
pub(crate) fn remove(directory: &Directory, names: &TemporaryNames, is_destination: bool) {
    let (depth, mut left) = (if is_destination { DEPTH_MAX } else { 0 }, NAMES_MAX);
    search(directory.as_fd(), &|name| names.is_own(name), depth, &mut left);
}

/// Removes the files below the job's destination whose names `is_stale` accepts.
pub(crate) fn remove_matching(destination: &Directory, is_stale: &dyn Fn(&[u8]) -> bool) {
    let mut left = NAMES_MAX;
    search(destination.as_fd(), is_stale, DEPTH_MAX, &mut left);
}

fn search(directory: BorrowedFd<'_>, is_stale: &dyn Fn(&[u8]) -> bool, depth: usize, left: &mut usize) {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let Ok(mut listing) = Dir::openat(directory, c".", flags, Mode::empty()) else { return };
    let (mut own, mut below) = (Vec::new(), Vec::new());
    for entry in listing.iter().take(*left).filter_map(Result::ok) {
        *left -= 1;
        let name = entry.file_name().to_bytes();
        // Some file systems report no entry type. Opening the entry as a directory then decides.
        let may_be_directory = entry.file_type().is_none_or(|kind| kind == Type::Directory);
        if is_stale(name) {
            own.push(name.to_vec());
        } else if depth > 0 && may_be_directory && !matches!(name, b"." | b"..") {
            below.push(name.to_vec());
        }
    }
    drop(listing);
    for name in own {
        if let Err(errno) = unlinkat(directory, name.as_slice(), UnlinkatFlags::NoRemoveDir) {
            tracing::debug!(%errno, "cannot remove a temporary file of an earlier attempt");
        }
    }
    for name in below {
        if *left == 0 {
            return;
        }
        if let Ok(child) = open_directory(directory, &name, Links::Refuse) {
            search(child.as_fd(), is_stale, depth - 1, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::fs::{self, File};
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;
    use crate::paths::temp_name::NameBuffer;

    #[test]
    fn removes_only_own_files_and_follows_no_symlink() {
        let space = tempfile::tempdir().unwrap();
        let root = space.path().join("root");
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::create_dir(space.path().join("outside")).unwrap();
        std::os::unix::fs::symlink(space.path().join("outside"), root.join("link")).unwrap();
        let (names, others) = (TemporaryNames::new([1; 8]), TemporaryNames::new([2; 8]));
        let mut name = NameBuffer::new();
        let own = OsStr::from_bytes(names.keyed(7, &mut name)).to_owned();
        let other = OsStr::from_bytes(others.keyed(7, &mut name)).to_owned();
        let made = ["root", "root/a/b", "outside"].map(|at| space.path().join(at));
        for directory in &made {
            File::create(directory.join(&own)).unwrap();
            File::create(directory.join(&other)).unwrap();
        }
        let left = || made.each_ref().map(|directory| directory.join(&own).exists());
        let opened = File::open(&root).unwrap();
        search(opened.as_fd(), &|name| names.is_own(name), DEPTH_MAX, &mut 0);
        assert_eq!(left(), [true, true, true], "the budget allows no names");
        search(opened.as_fd(), &|name| names.is_own(name), 0, &mut 100);
        assert_eq!(left(), [false, true, true]);
        search(opened.as_fd(), &|name| names.is_own(name), DEPTH_MAX, &mut 100);
        assert_eq!(left(), [false, false, true]);
        assert!(made.iter().all(|directory| directory.join(&other).exists()));
    }
}
