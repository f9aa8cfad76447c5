//! The names of a release and of the trees beside it, and the renames between them.
//!
//! ```text
//! NAME                    the current release
//! .NAME.dwcp-TAG          the tree of the order TAG before its switch, and the release that it replaced afterwards
//! .NAME.dwcp-TAG.INODE    an empty file, the marker: the order has begun to switch to the tree with this inode number
//! .NAME.dwcp-TAG.unused-INODE       a tree that was never current, and is being removed
//! .NAME.dwcp-TAG.discarded-INODE    an earlier release that is being removed
//! .NAME.dwcp-saved-TAG-INODE        the added and edited entries of that release, or those that a repair has saved
//! ```
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;

use dwcp_abi::wire::ErrorCode;
use dwcp_fstree::{Escaped, Root, open_inside};
use dwcp_sys::roots::Confined as _;
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, RenameFlags, openat, renameat2};
use nix::sys::stat::{FileStat, Mode, SFlag, fchmod, fstat, fstatat};
use nix::unistd::{fsync, linkat};

use crate::error::Error;

/// The first half of an order's key, or the name of a kept tree that was set aside.
pub(super) type Tag = u64;

/// The place of a release.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) directory: Root,
    pub(super) name: Vec<u8>,
}

/// A name in an open directory.
pub(super) struct Position {
    pub(super) parent: OwnedFd,
    pub(super) name: Vec<u8>,
}

/// An entry beside the release.
pub(super) struct HiddenEntry {
    pub(super) name: Vec<u8>,
    pub(super) tag: Tag,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Tree,
    /// It has the inode number from the marker's name.
    Marker(u64),
    Unused,
    Discarded,
}

impl HiddenEntry {
    pub(super) const fn marked(&self) -> Option<u64> {
        if let Kind::Marker(inode) = self.kind { Some(inode) } else { None }
    }
}

impl Layout {
    pub(super) fn open(&self) -> Result<OwnedFd, Errno> {
        let directory = match &self.directory {
            Root::Local { destination } | Root::Restricted { destination, .. } => {
                let opened = File::open(std::ffi::OsStr::from_bytes(destination));
                opened.map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))?.into()
            }
            Root::Export { directory, destination } => {
                let components =
                    destination.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."));
                directory.open_directory(&components.collect::<Vec<_>>())?
            }
        };
        openat(&directory, c".", DIRECTORY, Mode::empty())
    }

    /// A directory beside the release, as a destination.
    pub(super) fn below(&self, name: &[u8]) -> Result<Root, Error> {
        self.entry(&[name, b"/"].concat())
    }

    /// A file or directory below the directory that holds the release.
    pub(super) fn entry(&self, below: &[u8]) -> Result<Root, Error> {
        let destination = [self.directory.destination(), b"/", below].concat();
        self.directory.with_destination(destination).map_err(|errno| self.failure(errno))
    }

    pub(super) fn hidden(&self, tag: Tag) -> Vec<u8> {
        [b".", &self.name[..], format!(".dwcp-{tag:016x}").as_bytes()].concat()
    }

    pub(super) fn marker(&self, tag: Tag, inode: u64) -> Vec<u8> {
        [self.hidden(tag), format!(".{inode}").into_bytes()].concat()
    }

    pub(super) fn saved(&self, tag: Tag, inode: u64) -> Vec<u8> {
        [b".", &self.name[..], format!(".dwcp-saved-{tag:016x}-{inode}").as_bytes()].concat()
    }

    pub(super) fn current(&self, parent: &OwnedFd) -> Result<Position, Error> {
        let parent = openat(parent, c".", DIRECTORY, Mode::empty()).map_err(|errno| self.failure(errno))?;
        Ok(Position { parent, name: self.name.clone() })
    }

    /// The position of an order's hidden tree.
    pub(super) fn tree(&self, parent: &OwnedFd, tag: Tag, is_named: bool) -> Result<Position, Errno> {
        self.tree_in(parent, self.hidden(tag), is_named)
    }

    pub(super) fn tree_in(
        &self,
        parent: &OwnedFd,
        hidden: Vec<u8>,
        is_named: bool,
    ) -> Result<Position, Errno> {
        let (directory, name) = if is_named { (hidden, self.name.clone()) } else { (b".".to_vec(), hidden) };
        Ok(Position { parent: openat(parent, &directory[..], DIRECTORY, Mode::empty())?, name })
    }

    /// The hidden entries of all orders for this name.
    pub(super) fn list(&self, parent: &OwnedFd) -> Result<Vec<HiddenEntry>, Error> {
        let prefix = [b".", &self.name[..], b".dwcp-"].concat();
        self.select(parent, |name| {
            let rest = str::from_utf8(name.strip_prefix(&prefix[..])?).ok()?;
            let (digits, suffix) = rest.split_at_checked(TAG_DIGITS)?;
            let kind = match suffix {
                "" => Kind::Tree,
                _ if suffix.starts_with(".unused-") => Kind::Unused,
                _ if suffix.starts_with(".discarded-") => Kind::Discarded,
                _ => Kind::Marker(suffix.strip_prefix('.')?.parse().ok()?),
            };
            Some(HiddenEntry { name: name.to_vec(), tag: Tag::from_str_radix(digits, 16).ok()?, kind })
        })
    }

    pub(super) fn has_saved(&self, parent: &OwnedFd) -> Result<bool, Error> {
        let prefix = [b".", &self.name[..], b".dwcp-saved-"].concat();
        Ok(!self.select(parent, |name| name.starts_with(&prefix).then_some(()))?.is_empty())
    }

    fn select<T>(&self, parent: &OwnedFd, parse: impl Fn(&[u8]) -> Option<T>) -> Result<Vec<T>, Error> {
        let mut listing =
            Dir::openat(parent, c".", DIRECTORY, Mode::empty()).map_err(|errno| self.failure(errno))?;
        let mut entries = Vec::new();
        for entry in listing.iter() {
            entries.extend(parse(entry.map_err(|errno| self.failure(errno))?.file_name().to_bytes()));
        }
        Ok(entries)
    }

    /// Creates a durable marker.
    pub(super) fn mark(&self, parent: &OwnedFd, tag: Tag, inode: u64) -> Result<(), Error> {
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let mode = Mode::S_IRUSR | Mode::S_IRGRP | Mode::S_IROTH;
        let name = self.marker(tag, inode);
        let created = match openat(parent, &name[..], flags, mode) {
            // A full disk may have no inode left, but only the name matters, so a link to another marker will do.
            Err(full @ (Errno::ENOSPC | Errno::EDQUOT)) => {
                let other = self.list(parent)?.into_iter().find(|entry| entry.marked().is_some());
                let other = other.ok_or_else(|| self.failure(full))?;
                linkat(parent, &other.name[..], parent, &name[..], AtFlags::empty()).map_err(|_| full)
            }
            opened => opened.and_then(|file| fsync(&file)),
        };
        created.and_then(|()| fsync(parent)).map_err(|errno| self.failure(errno))
    }

    pub(super) fn failure(&self, errno: Errno) -> Error {
        Error::system(errno, "switch to the release", &self.name)
    }

    pub(super) fn refusal(&self, why: &str) -> Error {
        Error::new(ErrorCode::Changed, format!("{}: not switched: {why}", Escaped(&self.name)))
    }
}

impl Position {
    pub(super) fn stat(&self) -> Result<FileStat, Errno> {
        fstatat(&self.parent, &self.name[..], AtFlags::AT_SYMLINK_NOFOLLOW)
    }

    pub(super) fn open_directory(&self) -> Result<OwnedFd, Errno> {
        openat(&self.parent, &self.name[..], DIRECTORY, Mode::empty())
    }

    /// The position of an entry in this tree, given its path from a walk. No symbolic link is followed.
    pub(super) fn below(&self, path: &[u8]) -> Result<Self, Errno> {
        let path = [b"./", &self.name[..], path].concat();
        let slash = path.iter().rposition(|byte| *byte == b'/').expect("the path starts with `./`");
        Ok(Self { parent: open_inside(&self.parent, &path[..slash])?, name: path[slash + 1..].to_vec() })
    }

    /// Renames durably.
    pub(super) fn rename(&self, to: &Self, flags: RenameFlags) -> Result<(), Errno> {
        self.rename_unflushed(to, flags).and_then(|()| fsync(&self.parent)).and_then(|()| fsync(&to.parent))
    }

    pub(super) fn rename_unflushed(&self, to: &Self, flags: RenameFlags) -> Result<(), Errno> {
        with_write_permission(&[self, to], || {
            renameat2(&self.parent, &self.name[..], &to.parent, &to.name[..], flags)
        })
    }
}

/// Changes entries in a release that may have read-only directories. A directory that moves to another parent must be
/// writable itself, because its entry `..` changes (rename(2)).
pub(super) fn with_write_permission(
    entries: &[&Position],
    change: impl Fn() -> Result<(), Errno>,
) -> Result<(), Errno> {
    match change() {
        Err(Errno::EACCES) => {}
        result => return result,
    }
    let directories = entries
        .iter()
        .flat_map(|entry| [openat(&entry.parent, c".", DIRECTORY, Mode::empty()), entry.open_directory()]);
    let changed: Vec<_> = directories.flatten().filter_map(make_writable).collect();
    let result = change();
    // A directory may be listed twice, and only its first item has the original mode.
    for (directory, mode) in changed.into_iter().rev() {
        fchmod(directory, mode)?;
    }
    result
}

/// Returns the directory and its earlier mode.
fn make_writable(directory: OwnedFd) -> Option<(OwnedFd, Mode)> {
    let mode = Mode::from_bits_truncate(fstat(&directory).ok()?.st_mode);
    fchmod(&directory, mode | Mode::S_IWUSR).ok()?;
    Some((directory, mode))
}

pub(super) const fn tag_of(order: [u8; 16]) -> Tag {
    (u128::from_be_bytes(order) >> 64) as Tag
}

pub(super) fn file_type(mode: u32) -> SFlag {
    SFlag::from_bits_truncate(mode) & SFlag::S_IFMT
}

pub(super) const DIRECTORY: OFlag = OFlag::O_DIRECTORY.union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);
const TAG_DIGITS: usize = 16;
