//! Visits the entries of a tree in a fixed order, without following symbolic links.
use std::cmp::Ordering;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;

use dwcp_abi::wire::COMPONENTS_MAX;
use dwcp_fstree::without_caching;
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstatat};
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::layout::{DIRECTORY, Position, file_type};

/// One entry.
pub(super) struct Visited<'a> {
    pub(super) parent: &'a OwnedFd,
    pub(super) leaf: &'a [u8],
    /// It is empty for the top of the tree, and otherwise starts with a slash.
    pub(super) path: &'a [u8],
    pub(super) stat: FileStat,
}

/// A visitor returns whether the entries of a directory should be visited too.
type Visitor<'a> = dyn FnMut(&Visited<'_>) -> io::Result<bool> + 'a;

pub(super) fn walk(top: &Position, visitor: &mut Visitor<'_>) -> io::Result<()> {
    visit(&top.parent, &top.name, b"", visitor, |_| {})
}

/// Like [`walk`], but removes each directory that it has entered if that is empty afterwards.
pub(super) fn walk_removing_empty(top: &Position, visitor: &mut Visitor<'_>) -> io::Result<()> {
    visit(&top.parent, &top.name, b"", visitor, |directory| {
        // A directory that still has entries stays.
        let _removed = unlinkat(directory.parent, directory.leaf, UnlinkatFlags::RemoveDir);
    })
}

/// The directories between the top of a tree and a path, the outermost first.
pub(super) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (1..path.len()).filter(|end| path[*end] == b'/').map(|end| &path[..end])
}

/// The order in which paths are visited.
pub(super) fn compare_paths(one: &[u8], other: &[u8]) -> Ordering {
    one.split(|byte| *byte == b'/').cmp(other.split(|byte| *byte == b'/'))
}

fn visit(
    parent: &OwnedFd,
    leaf: &[u8],
    path: &[u8],
    visitor: &mut Visitor<'_>,
    leave: fn(&Visited<'_>),
) -> io::Result<()> {
    let Some(stat) = if_accessible(fstatat(parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW))? else {
        return Ok(());
    };
    let entry = Visited { parent, leaf, path, stat };
    let depth = path.iter().filter(|byte| **byte == b'/').count();
    if !visitor(&entry)? || !entry.is_directory() || depth > COMPONENTS_MAX {
        return Ok(());
    }
    let Some(directory) = if_accessible(openat(parent, leaf, DIRECTORY, Mode::empty()))? else {
        return Ok(());
    };
    let mut names = Vec::new();
    for entry in Dir::from_fd(directory.try_clone()?)?.iter() {
        names.push(entry?.file_name().to_bytes().to_vec());
    }
    names.retain(|name| !matches!(&name[..], b"." | b".."));
    names.sort_unstable();
    names.iter().try_for_each(|name| visit(&directory, name, &[path, name].join(&b'/'), visitor, leave))?;
    leave(&entry);
    Ok(())
}

impl Visited<'_> {
    pub(super) fn is_directory(&self) -> bool {
        file_type(self.stat.st_mode) == SFlag::S_IFDIR
    }

    /// Opens the entry if it is a readable regular file.
    pub(super) fn open(&self) -> io::Result<Option<File>> {
        if file_type(self.stat.st_mode) == SFlag::S_IFREG {
            open_file(self.parent, self.leaf)
        } else {
            Ok(None)
        }
    }

    /// The hash of a file's content or of a link's target. It is zero for any other entry.
    pub(super) fn hash(&self) -> io::Result<[u8; 32]> {
        if file_type(self.stat.st_mode) == SFlag::S_IFLNK {
            let target = if_accessible(readlinkat(self.parent, self.leaf))?.unwrap_or_default();
            return Ok(blake3::hash(target.as_bytes()).into());
        }
        let Some(file) = self.open()? else { return Ok([0; 32]) };
        let size = self.stat.st_size.unsigned_abs();
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; size.min(READ_BYTES) as usize];
        while hasher.count() < size {
            let offset = hasher.count();
            let range = offset..size.min(offset + READ_BYTES);
            match without_caching(&file, range, || file.read_at(&mut buffer, offset))? {
                0 => break,
                count => hasher.update(&buffer[..count]),
            };
        }
        Ok(hasher.finalize().into())
    }

    /// It changes whenever the entry may have changed, because no process can set a ctime.
    pub(super) fn stamp(&self) -> u64 {
        let FileStat { st_ino, st_size, st_mtime, st_mtime_nsec, st_ctime, st_ctime_nsec, .. } = self.stat;
        let fields = [st_ino.cast_signed(), st_size, st_mtime, st_mtime_nsec, st_ctime, st_ctime_nsec];
        let mut stamp = [0; 8];
        blake3::Hasher::new()
            .update(fields.map(i64::to_le_bytes).as_flattened())
            .finalize_xof()
            .fill(&mut stamp);
        u64::from_le_bytes(stamp)
    }
}

/// Opens an entry that was a regular file just now. A named pipe that has replaced it must not block.
pub(super) fn open_file(parent: &OwnedFd, leaf: &[u8]) -> io::Result<Option<File>> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
    Ok(if_accessible(openat(parent, leaf, flags, Mode::empty()))?.map(File::from))
}

/// Applications change the tree meanwhile, and a release may have entries that their owner cannot read.
fn if_accessible<T>(result: Result<T, Errno>) -> io::Result<Option<T>> {
    match result {
        Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::EACCES) => Ok(None),
        result => Ok(Some(result?)),
    }
}

const READ_BYTES: u64 = 1 << 20;
