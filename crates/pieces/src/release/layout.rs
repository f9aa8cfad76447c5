//! The names of a release and of the trees beside it, and the renames between them.
//!
//! ```text
//! NAME                    the current release
//! .NAME.dwcp-TAG          the tree of the order TAG before its switch, and the release that it replaced afterwards
//! .NAME.dwcp-TAG.INODE    an empty file, the marker: the order has begun to switch to the tree with this inode number
//! ```
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;

use dwcp_abi::wire::ErrorCode;
use dwcp_fstree::{Escaped, Root};
use dwcp_sys::roots::Confined as _;
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, RenameFlags, openat, renameat, renameat2};
use nix::sys::stat::{FileStat, Mode, SFlag, fchmod, fstat, fstatat};
use nix::unistd::fsync;

use crate::error::Error;
use crate::pool::remove_entry;

/// The first half of an order's key.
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
    /// The inode number in the name of a marker.
    pub(super) marked: Option<u64>,
}

impl Layout {
    pub(super) fn open(&self) -> Result<OwnedFd, Errno> {
        let directory = match &self.directory {
            Root::Local { destination } => {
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
        let (Root::Export { destination: path, .. } | Root::Local { destination: path }) = &self.directory;
        let destination = [path, &b"/"[..], name, b"/"].concat();
        Ok(match &self.directory {
            Root::Local { .. } => Root::Local { destination },
            Root::Export { directory, .. } => Root::Export {
                directory: directory.try_clone().map_err(|errno| self.failure(errno))?,
                destination,
            },
        })
    }

    pub(super) fn hidden(&self, tag: Tag) -> Vec<u8> {
        [b".", &self.name[..], format!(".dwcp-{tag:016x}").as_bytes()].concat()
    }

    pub(super) fn marker(&self, tag: Tag, inode: u64) -> Vec<u8> {
        [self.hidden(tag), format!(".{inode}").into_bytes()].concat()
    }

    pub(super) fn current(&self, parent: &OwnedFd) -> Result<Position, Error> {
        let parent = openat(parent, c".", DIRECTORY, Mode::empty()).map_err(|errno| self.failure(errno))?;
        Ok(Position { parent, name: self.name.clone() })
    }

    /// The position of an order's hidden tree.
    pub(super) fn tree(&self, parent: &OwnedFd, tag: Tag, is_named: bool) -> Result<Position, Errno> {
        let hidden = self.hidden(tag);
        let (directory, name) = if is_named { (hidden, self.name.clone()) } else { (b".".to_vec(), hidden) };
        Ok(Position { parent: openat(parent, &directory[..], DIRECTORY, Mode::empty())?, name })
    }

    /// The hidden entries of all orders for this name.
    pub(super) fn list(&self, parent: &OwnedFd) -> Result<Vec<HiddenEntry>, Error> {
        let prefix = [b".", &self.name[..], b".dwcp-"].concat();
        let parse = |name: &[u8]| {
            let rest = str::from_utf8(name.strip_prefix(&prefix[..])?).ok()?;
            let (digits, suffix) = rest.split_at_checked(TAG_DIGITS)?;
            let marked = suffix.strip_prefix('.').and_then(|number| number.parse().ok());
            Some(HiddenEntry { name: name.to_vec(), tag: Tag::from_str_radix(digits, 16).ok()?, marked })
        };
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
        let created = openat(parent, &self.marker(tag, inode)[..], flags, mode);
        created
            .and_then(|file| fsync(&file))
            .and_then(|()| fsync(parent))
            .map_err(|errno| self.failure(errno))
    }

    /// Removes an order's hidden directory. It gets another name first, so that its remains are never taken for a release.
    pub(super) fn remove_hidden(&self, parent: &OwnedFd, tag: Tag) -> Result<(), Errno> {
        let hidden = self.hidden(tag);
        let inode = match fstatat(parent, &hidden[..], AtFlags::AT_SYMLINK_NOFOLLOW) {
            Err(Errno::ENOENT) => return Ok(()),
            stat => stat?.st_ino,
        };
        let discarded = [&hidden, format!(".discarded-{inode}").as_bytes()].concat();
        renameat(parent, &hidden[..], parent, &discarded[..])?;
        remove_entry(parent, &discarded, 0)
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

    /// Renames durably.
    pub(super) fn rename(&self, to: &Self, flags: RenameFlags) -> Result<(), Errno> {
        let rename = || renameat2(&self.parent, &self.name[..], &to.parent, &to.name[..], flags);
        let mut result = rename();
        // A directory that moves to another parent must be writable, because its entry `..` changes (rename(2)).
        if result == Err(Errno::EACCES) {
            let changed = [self, to].map(Self::make_writable);
            result = rename();
            for (directory, mode) in changed.into_iter().flatten() {
                fchmod(directory, mode)?;
            }
        }
        result.and_then(|()| fsync(&self.parent)).and_then(|()| fsync(&to.parent))
    }

    /// Returns the directory and its earlier mode.
    fn make_writable(&self) -> Option<(OwnedFd, Mode)> {
        let directory = openat(&self.parent, &self.name[..], DIRECTORY, Mode::empty()).ok()?;
        let mode = Mode::from_bits_truncate(fstat(&directory).ok()?.st_mode);
        fchmod(&directory, mode | Mode::S_IWUSR).ok()?;
        Some((directory, mode))
    }
}

pub(super) const fn tag_of(order: [u8; 16]) -> Tag {
    (u128::from_be_bytes(order) >> 64) as Tag
}

pub(super) fn file_type(mode: u32) -> SFlag {
    SFlag::from_bits_truncate(mode) & SFlag::S_IFMT
}

pub(super) const DIRECTORY: OFlag = OFlag::O_DIRECTORY.union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);
const TAG_DIGITS: usize = 16;
