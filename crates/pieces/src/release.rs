//! A release: a tree that is built beside the current one, and then takes its name in one step.
//!
//! ```text
//! NAME                    the current release
//! .NAME.dwcp-TAG          the tree of the order TAG before its switch, and the previous release after it
//! .NAME.dwcp-TAG.INODE    an empty file, the marker: the order has begun to switch to the tree with this inode number
//! ```
//! The switch is one `renameat2(RENAME_EXCHANGE)`. A second exchange would undo it, so the marker is made durable first.
//! After a crash at any point, the inode number at `NAME` shows whether the exchange has happened.
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::OnceLock;

use dwcp_abi::wire::{ErrorCode, check_name};
use dwcp_fstree::{Escaped, Root};
use dwcp_sys::roots::Confined as _;
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, RenameFlags, openat, renameat, renameat2};
use nix::sys::stat::{FileStat, Mode, SFlag, fstatat};
use nix::unistd::fsync;

use crate::error::Error;
use crate::pool::remove_entry;

/// One order's release.
#[derive(Debug)]
pub struct Release {
    /// The directory that holds the release.
    directory: Root,
    name: Vec<u8>,
    /// The source arrives under its name, so the tree is the entry `name` in the hidden directory.
    is_named: bool,
    /// The name of the hidden directory.
    hidden: Vec<u8>,
    /// Set once [`Release::is_current`] has seen the switch.
    switched: OnceLock<()>,
}

impl Release {
    /// Describes the release `name` in `directory`, without touching the disk.
    ///
    /// # Errors
    /// `name` is not a file name.
    pub fn new(directory: Root, name: &[u8], source_path: &[u8], order: [u8; 16]) -> Result<Self, Error> {
        if check_name(name).is_err() || name.contains(&b'/') {
            return Err(Error::new(ErrorCode::Protocol, "the name of a release must be a file name"));
        }
        let hidden = hidden_name(name, order);
        Ok(Self {
            directory,
            name: name.to_vec(),
            is_named: has_name(source_path),
            hidden,
            switched: OnceLock::new(),
        })
    }

    /// Tests with two empty files whether releases can be switched in `directory`, which need not exist yet.
    ///
    /// # Errors
    /// Its file system cannot exchange two names. If the test cannot run, the order itself reports the reason.
    pub fn probe(directory: &Root) -> Result<(), Error> {
        let Some(parent) = directory.reader([0; 8]).ok().and_then(|reader| reader.nearest_directory()) else {
            return Ok(());
        };
        let tag = RandomState::new().hash_one(());
        // Scans skip temporary names, and receivers remove them if a crash leaves them.
        let names = [0, 1].map(|number| format!(".dwcp.{tag:016x}.{number}.part"));
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let created = names
            .iter()
            .try_for_each(|name| openat(&parent, &name[..], flags, Mode::S_IRUSR | Mode::S_IWUSR).map(drop));
        let exchanged = created.map(|()| {
            renameat2(&parent, &names[0][..], &parent, &names[1][..], RenameFlags::RENAME_EXCHANGE)
        });
        for name in &names {
            if let Err(errno) = remove_entry(&parent, name.as_bytes(), 0) {
                tracing::debug!(%errno, "cannot remove the file of a probe");
            }
        }
        if matches!(exchanged, Ok(Err(Errno::EINVAL | Errno::EOPNOTSUPP | Errno::ENOSYS))) {
            return Err(Error::new(
                ErrorCode::Io,
                "the destination's file system cannot exchange two names; order it without --atomic",
            ));
        }
        Ok(())
    }

    /// Makes the order's complete tree the current release, keeps the previous one, and removes older ones. A repeated
    /// call changes nothing.
    ///
    /// # Errors
    /// The tree is gone, or the file system refuses the exchange. The current release then stays.
    pub fn switch(&self) -> Result<(), Error> {
        let parent = self.open().map_err(|errno| self.failure(errno))?;
        let inode = match self.marked_inode(&parent, &self.hidden)? {
            Some(inode) => inode,
            None => self.mark(&parent)?,
        };
        if inode_of(&parent, &self.name) != Some(inode) {
            self.exchange(&parent, inode)?;
        }
        fsync(&parent).map_err(|errno| self.failure(errno))?;
        // A receiver runs the orders to one destination in sequence, so no other order is building a tree here.
        for name in self.hidden_names(&parent)?.iter().filter(|name| !name.starts_with(&self.hidden)) {
            if let Err(errno) = remove_entry(&parent, name, 0) {
                tracing::warn!(name = %Escaped(name), %errno, "cannot remove an old release");
            }
        }
        Ok(())
    }

    /// Switches back to the release that the order `reverted` has replaced. A repeated call changes nothing.
    ///
    /// # Errors
    /// That order's release is not the current one or had no predecessor, or [`Release::switch`] fails.
    pub fn revert(&self, reverted: [u8; 16]) -> Result<(), Error> {
        let parent = self.open().map_err(|errno| self.failure(errno))?;
        // The previous release becomes this order's tree, unless an interrupted call has done that already.
        if inode_of(&parent, &self.hidden).is_none() && self.marked_inode(&parent, &self.hidden)?.is_none() {
            let kept = hidden_name(&self.name, reverted);
            let marked = self.marked_inode(&parent, &kept)?;
            if marked.is_none() || marked != inode_of(&parent, &self.name) {
                return Err(self
                    .refusal("that order's release is no longer the current one; revert the latest order"));
            }
            if self.tree(&parent, &kept).is_none() {
                return Err(self.refusal("there is no previous release to return to"));
            }
            renameat(&parent, &kept[..], &parent, &self.hidden[..]).map_err(|errno| self.failure(errno))?;
        }
        self.switch()
    }

    /// The hidden directory, as a destination.
    pub(crate) fn destination(&self) -> Result<Root, Error> {
        self.below(&self.hidden)
    }

    /// The destination of a receiver that has not finished. A standing order can run again after its switch, and must
    /// then not write to the hidden directory, which has the previous release.
    pub(crate) fn begin(&self) -> Result<Root, Error> {
        // A receiver that was down at the submission has not been asked.
        Self::probe(&self.directory)?;
        let Some(parent) = self.open().ok().filter(|parent| self.has_exchanged(parent)) else {
            return self.destination();
        };
        let Some(marked) = self.marked_inode(&parent, &self.hidden)? else { return self.destination() };
        // The current release is this order's version, so the receiver verifies it in place.
        if inode_of(&parent, &self.name) == Some(marked) {
            return self.below(if self.is_named { b"." } else { &self.name });
        }
        // The release was removed, so the order starts again. The marker goes last, so that a crash repeats this.
        for name in [self.hidden.clone(), self.marker(marked)] {
            remove_entry(&parent, &name, 0).map_err(|errno| self.failure(errno))?;
        }
        self.destination()
    }

    fn below(&self, name: &[u8]) -> Result<Root, Error> {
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

    /// Whether the order's tree has become the current release.
    pub(crate) fn is_current(&self) -> bool {
        if self.switched.get().is_none() && self.open().is_ok_and(|parent| self.has_exchanged(&parent)) {
            self.switched.get_or_init(|| ());
        }
        self.switched.get().is_some()
    }

    /// Removes the order's tree, unless it was switched to.
    pub(crate) fn discard(&self) {
        let Ok(parent) = self.open() else { return };
        // After an exchange the hidden directory holds the previous release, so it stays if that is in doubt.
        let Ok(marked) = self.marked_inode(&parent, &self.hidden) else { return };
        let hidden = self.tree(&parent, &self.hidden).map(|tree| tree.stat.st_ino);
        if marked.is_some() && marked != hidden {
            return;
        }
        // Under another name, a concurrent switch cannot publish the tree while it is being removed.
        let discarded = [&self.hidden, &b".discarded"[..]].concat();
        let renamed = renameat(&parent, &self.hidden[..], &parent, &discarded[..]);
        match renamed.and_then(|()| remove_entry(&parent, &discarded, 0)) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(errno) => {
                tracing::warn!(name = %Escaped(&self.hidden), %errno, "cannot remove an unused release")
            }
        }
    }

    /// Whether the marked tree has left the hidden directory.
    fn has_exchanged(&self, parent: &OwnedFd) -> bool {
        let Ok(Some(marked)) = self.marked_inode(parent, &self.hidden) else { return false };
        self.tree(parent, &self.hidden).is_none_or(|tree| tree.stat.st_ino != marked)
    }

    /// Writes the marker, and returns the inode number of the tree.
    fn mark(&self, parent: &OwnedFd) -> Result<u64, Error> {
        let tree = self.tree(parent, &self.hidden).ok_or_else(|| self.refusal(GONE))?;
        // A plain order would write through a symbolic link to a directory, which the exchange would replace instead.
        let current = fstatat(parent, &self.name[..], AtFlags::AT_SYMLINK_NOFOLLOW);
        if current.is_ok_and(|current| is_directory(&current) != is_directory(&tree.stat)) {
            return Err(
                self.refusal("a directory cannot take the place of a file or symbolic link, or the reverse")
            );
        }
        let marker = self.marker(tree.stat.st_ino);
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let created = openat(parent, &marker[..], flags, Mode::S_IRUSR | Mode::S_IRGRP | Mode::S_IROTH);
        created
            .and_then(|file| fsync(&file))
            .and_then(|()| fsync(parent))
            .map_err(|errno| self.failure(errno))?;
        Ok(tree.stat.st_ino)
    }

    fn marker(&self, inode: u64) -> Vec<u8> {
        [&self.hidden[..], format!(".{inode}").as_bytes()].concat()
    }

    fn exchange(&self, parent: &OwnedFd, marked: u64) -> Result<(), Error> {
        let tree = self.tree(parent, &self.hidden).filter(|tree| tree.stat.st_ino == marked);
        let tree = tree.ok_or_else(|| self.refusal(GONE))?;
        let rename = |flags| renameat2(&tree.parent, &tree.name[..], parent, &self.name[..], flags);
        let renamed = match rename(RenameFlags::RENAME_EXCHANGE) {
            // This is the first release.
            Err(Errno::ENOENT) => rename(RenameFlags::RENAME_NOREPLACE),
            renamed => renamed,
        };
        match renamed.and_then(|()| fsync(&tree.parent)) {
            Err(Errno::EINVAL | Errno::EOPNOTSUPP | Errno::EXDEV | Errno::EBUSY) => Err(self.refusal(
                "it is a mount point, or its file system cannot exchange two names; order it without --atomic",
            )),
            result => result.map_err(|errno| self.failure(errno)),
        }
    }

    /// The tree in the hidden directory `hidden`.
    fn tree(&self, parent: &OwnedFd, hidden: &[u8]) -> Option<Tree> {
        let (directory, name) = if self.is_named { (hidden, &self.name[..]) } else { (&b"."[..], hidden) };
        let parent = openat(parent, directory, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty()).ok()?;
        let stat = fstatat(&parent, name, AtFlags::AT_SYMLINK_NOFOLLOW).ok()?;
        Some(Tree { parent, name: name.to_vec(), stat })
    }

    /// The inode number in the marker of the hidden directory `hidden`.
    fn marked_inode(&self, parent: &OwnedFd, hidden: &[u8]) -> Result<Option<u64>, Error> {
        let number = |name: &Vec<u8>| {
            str::from_utf8(name.strip_prefix(hidden)?.strip_prefix(b".")?).ok()?.parse().ok()
        };
        Ok(self.hidden_names(parent)?.iter().find_map(number))
    }

    /// The hidden directories and markers of all orders for this name.
    fn hidden_names(&self, parent: &OwnedFd) -> Result<Vec<Vec<u8>>, Error> {
        let prefix = &self.hidden[..self.hidden.len() - TAG_DIGITS];
        let mut names = Vec::new();
        let mut listing =
            Dir::openat(parent, c".", DIRECTORY, Mode::empty()).map_err(|errno| self.failure(errno))?;
        for entry in listing.iter() {
            let entry = entry.map_err(|errno| self.failure(errno))?;
            let name = entry.file_name().to_bytes();
            let tag = name.strip_prefix(prefix).and_then(|rest| rest.get(..TAG_DIGITS));
            if tag.is_some_and(|tag| tag.iter().all(u8::is_ascii_hexdigit)) {
                names.push(name.to_vec());
            }
        }
        Ok(names)
    }

    fn open(&self) -> Result<OwnedFd, Errno> {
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

    fn failure(&self, errno: Errno) -> Error {
        Error::system(errno, "switch to the release", &self.name)
    }

    fn refusal(&self, why: &str) -> Error {
        Error::new(ErrorCode::Changed, format!("{}: not switched: {why}", Escaped(&self.name)))
    }
}

/// A tree that is not the current release.
struct Tree {
    parent: OwnedFd,
    name: Vec<u8>,
    stat: FileStat,
}

/// Whether an order's source arrives under its name, as opposed to its contents. A path without a slash is an export.
pub(crate) fn has_name(source_path: &[u8]) -> bool {
    source_path.contains(&b'/') && !source_path.ends_with(b"/") && !source_path.ends_with(b"/.")
}

fn hidden_name(name: &[u8], order: [u8; 16]) -> Vec<u8> {
    let tag = format!("{:032x}", u128::from_be_bytes(order));
    [b".", name, b".dwcp-", &tag.as_bytes()[..TAG_DIGITS]].concat()
}

fn inode_of(parent: &OwnedFd, name: &[u8]) -> Option<u64> {
    fstatat(parent, name, AtFlags::AT_SYMLINK_NOFOLLOW).ok().map(|stat| stat.st_ino)
}

fn is_directory(stat: &FileStat) -> bool {
    stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits()
}

const TAG_DIGITS: usize = 16;
const DIRECTORY: OFlag = OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_CLOEXEC);
const GONE: &str = "the new release was removed or replaced before the switch; place the order again";
