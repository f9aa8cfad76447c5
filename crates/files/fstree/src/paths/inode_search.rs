//! Finds files that may have been moved since they were received. Their recorded paths were read from open files and so
//! contained no symlinks. A symlink that is in such a path now may come from a peer, and is not followed.
use super::beneath::{self, Links};
use super::regular::regular_file;
use nix::dir::{Dir, Type};
use std::collections::VecDeque;
use std::os::fd::{AsFd, OwnedFd};

/// The number of names that are checked per search.
const NAMES_MAX: usize = 4096;
/// The number of open directories that may be queued.
const WAITING_MAX: usize = 64;

/// Opens the regular file at an absolute path without following symlinks.
#[must_use]
pub fn open_placed(path: &[u8]) -> Option<OwnedFd> {
    let (directory, leaf) = parent(path)?;
    regular_file(&directory, leaf)
}

/// Searches for a file that is no longer at `path`, first in the same directory and then below it. The inode number
/// selects the candidates, and `is_it` confirms one.
pub fn find_moved(path: &[u8], inode: u64, is_it: impl Fn(&OwnedFd) -> bool) -> Option<OwnedFd> {
    let (directory, _) = parent(path)?;
    let mut waiting = VecDeque::from([open(&directory, b".")?]);
    let mut left = NAMES_MAX;
    while let Some(mut listing) = waiting.pop_front() {
        let (mut same, mut below) = (Vec::new(), Vec::new());
        for entry in listing.iter().map_while(Result::ok).take(left) {
            left -= 1;
            let name = entry.file_name().to_bytes();
            if entry.ino() == inode {
                same.push(name.to_vec());
            } else if entry.file_type() == Some(Type::Directory) && !matches!(name, b"." | b"..") {
                below.push(name.to_vec());
            }
        }
        let found = same.iter().filter_map(|name| regular_file(&listing, name)).find(&is_it);
        if found.is_some() {
            return found;
        }
        let capacity = WAITING_MAX.saturating_sub(waiting.len());
        waiting.extend(below.iter().take(capacity).filter_map(|name| open(&listing, name)));
    }
    None
}

fn open(parent: impl AsFd, name: &[u8]) -> Option<Dir> {
    beneath::open_directory(parent, name, Links::Refuse).and_then(Dir::from_fd).ok()
}

/// The directory that holds a file, and the file's name there.
fn parent(path: &[u8]) -> Option<(OwnedFd, &[u8])> {
    let components = beneath::components(path, Links::Refuse)?;
    let (leaf, parents) = components.split_last()?;
    let directory = beneath::walk(beneath::slash().ok()?, parents, Links::Refuse).ok()?;
    Some((directory, *leaf))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, File};
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::fs::{MetadataExt as _, symlink};

    #[test]
    fn moved_file_is_found_but_not_through_symlinks() {
        let space = tempfile::tempdir().unwrap();
        let directory = space.path().canonicalize().unwrap();
        let (inbox, path) = (directory.join("in"), directory.join("in/file"));
        fs::create_dir_all(inbox.join("archive/old")).unwrap();
        fs::write(&path, b"content").unwrap();
        let inode = fs::metadata(&path).unwrap().ino();
        let of = |file: OwnedFd| File::from(file).metadata().unwrap().ino();
        let path = path.as_os_str().as_bytes();
        let find = || find_moved(path, inode, |_| true).map(of);
        assert_eq!(open_placed(path).map(of), Some(inode));
        for (from, to) in [("file", "file.1"), ("file.1", "archive/old/file")] {
            fs::rename(inbox.join(from), inbox.join(to)).unwrap();
            assert_eq!((open_placed(path).map(of), find()), (None, Some(inode)), "{to}");
        }
        assert!(find_moved(path, inode, |_| false).is_none());
        fs::rename(&inbox, directory.join("elsewhere")).unwrap();
        symlink(directory.join("elsewhere"), &inbox).unwrap();
        assert_eq!(find(), None);
    }
}
