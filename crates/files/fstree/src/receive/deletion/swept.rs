//! A directory that is being searched for entries to delete, and the system calls on its entries. These run on the threads
//! of a window, and decide nothing: [`super::delete`] has the rules.
use std::collections::VecDeque;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};

use dwcp_abi::wire::ErrorCode;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::sys::stat::{FchmodatFlags, FileStat, fchmodat};
use nix::unistd::{AccessFlags, UnlinkatFlags, dup, faccessat, unlinkat};
use rustix::fs::RawDir;

use super::delete::{DeleteMode, MOUNTED};
use super::log::Log;
use crate::destination::files::unlink;
use crate::error::EntryError;
use crate::filters::DirectoryRules;
use crate::metadata::mode;
use crate::paths::beneath::{Links, open_directory};
use crate::receive::by_path::Opened;

/// An open directory and the progress in it.
pub(super) struct Swept {
    pub(super) descriptor: OwnedFd,
    /// Its path below the destination, empty for the destination itself.
    pub(super) path: Vec<u8>,
    pub(super) device: u64,
    /// The per-directory rules for its entries.
    pub(super) rules: DirectoryRules,
    /// Listed names that may have to be deleted.
    pub(super) pending: VecDeque<Vec<u8>>,
    /// The result of the listing, once that has ended.
    pub(super) listed: Option<Result<(), Errno>>,
    /// No entry has stayed so far.
    pub(super) is_empty: bool,
    /// Its owner gets full access before the first deletion. It gets its final mode afterwards.
    pub(super) needs_permissions: bool,
    pub(super) extent: Extent,
    pub(super) log: Log,
}

/// What a deletion has changed, and must therefore flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Extent {
    Nothing,
    Directory,
    /// A subdirectory has lost entries, but stays.
    Tree,
}

/// An entry that may have to be deleted.
pub(super) struct Candidate {
    /// The index of its directory in the group that is being swept.
    pub(super) parent: usize,
    pub(super) leaf: Vec<u8>,
    pub(super) path: Vec<u8>,
    pub(super) stat: Result<FileStat, Errno>,
    pub(super) step: Step,
    /// Its removal counts as a deletion. That of a temporary file does not.
    pub(super) is_counted: bool,
    /// The deletions inside it.
    pub(super) log: Log,
}

/// The next step for a [`Candidate`].
pub(super) enum Step {
    Unlink,
    /// An rmdir(2) before the directory is entered. A bind mount can have the same device as its parent, and rmdir
    /// reports it with `EBUSY` before it checks for entries.
    Probe,
    Enter,
    RemoveDirectory,
    /// As in rsync, a directory stays without an error if it now holds the backups of its files.
    RemoveUnlessBackups,
    Gone,
    Kept,
    Failed(EntryError),
}

impl Swept {
    pub(super) fn new(descriptor: OwnedFd, path: &[u8], device: u64, rules: DirectoryRules) -> Self {
        Self {
            descriptor,
            path: path.to_vec(),
            device,
            rules,
            pending: VecDeque::new(),
            listed: None,
            is_empty: true,
            needs_permissions: false,
            extent: Extent::Nothing,
            log: Log::default(),
        }
    }

    /// Prepares the listing of a directory that the job has sent.
    pub(super) fn of_sent(
        opened: &Opened,
        path: &[u8],
        rules: DirectoryRules,
        delete_mode: DeleteMode,
    ) -> Result<Self, Errno> {
        let directory = opened.directory.as_fd();
        let stat = &opened.status;
        let own =
            if opened.is_private { dup(directory) } else { open_directory(directory, b".", Links::Refuse) };
        let descriptor = match own {
            // Opening `.` needs search permission, which only a real run grants itself. Reading is enough for a listing.
            Err(Errno::EACCES) if delete_mode == DeleteMode::DryRun => {
                let link = format!("/proc/self/fd/{}", directory.as_raw_fd());
                open_directory(AT_FDCWD, link.as_bytes(), Links::Follow)?
            }
            own => own?,
        };
        let needs_permissions = delete_mode == DeleteMode::Delete && stat.st_mode & 0o700 != 0o700;
        Ok(Self { needs_permissions, ..Self::new(descriptor, path, stat.st_dev, rules) })
    }

    /// Continues the listing until enough names are pending. `stays` gets the leaf and the path of each entry.
    pub(super) fn list(&mut self, stays: impl Fn(&[u8], &[u8]) -> bool) {
        let mut path = self.path_of(b"");
        let length = path.len();
        let mut buffer = Vec::with_capacity(LISTING_BYTES);
        let mut names = RawDir::new(&self.descriptor, buffer.spare_capacity_mut());
        // The next call continues at the file offset, so this one must use up its buffer.
        while self.listed.is_none() && (self.pending.len() < PENDING_MIN || !names.is_buffer_empty()) {
            match names.next() {
                // On `ENOENT`, another process has removed the directory.
                None | Some(Err(rustix::io::Errno::NOENT)) => self.listed = Some(Ok(())),
                Some(Err(errno)) => self.listed = Some(Err(Errno::from_raw(errno.raw_os_error()))),
                Some(Ok(entry)) if matches!(entry.file_name().to_bytes(), b"." | b"..") => {}
                Some(Ok(entry)) => {
                    let leaf = entry.file_name().to_bytes();
                    path.truncate(length);
                    path.extend_from_slice(leaf);
                    if stays(leaf, &path) {
                        self.is_empty = false;
                    } else {
                        self.pending.push_back(leaf.to_vec());
                    }
                }
            }
        }
    }

    pub(super) fn path_of(&self, leaf: &[u8]) -> Vec<u8> {
        if self.path.is_empty() { leaf.to_vec() } else { [&self.path[..], b"/", leaf].concat() }
    }
}

impl Candidate {
    pub(super) fn new(parent: usize, leaf: Vec<u8>, path: Vec<u8>, stat: Result<FileStat, Errno>) -> Self {
        Self { parent, leaf, path, stat, step: Step::Kept, is_counted: true, log: Log::default() }
    }

    pub(super) fn is_directory(&self) -> bool {
        self.stat.is_ok_and(|stat| stat.st_mode & nix::libc::S_IFMT == nix::libc::S_IFDIR)
    }

    pub(super) fn needs_removal(&self) -> bool {
        matches!(self.step, Step::Unlink | Step::Probe | Step::RemoveDirectory | Step::RemoveUnlessBackups)
    }

    /// Takes the next step if it removes the name, or simulates that.
    pub(super) fn remove(&mut self, parent: &OwnedFd, delete_mode: DeleteMode) {
        let rmdir = || unlinkat(parent, &self.leaf[..], UnlinkatFlags::RemoveDir);
        let remove = |flags| {
            let removed = match delete_mode {
                DeleteMode::Delete => unlink(parent, &self.leaf, flags),
                DeleteMode::Check => {
                    faccessat(parent, c".", AccessFlags::W_OK | AccessFlags::X_OK, AtFlags::AT_EACCESS)
                }
                DeleteMode::DryRun => Ok(()),
            };
            removed.map_or_else(|errno| self.failure(errno), |()| Step::Gone)
        };
        self.step = match self.step {
            Step::Unlink => remove(UnlinkatFlags::NoRemoveDir),
            Step::RemoveDirectory => remove(UnlinkatFlags::RemoveDir),
            Step::RemoveUnlessBackups => rmdir().map_or(Step::Kept, |()| Step::Gone),
            Step::Probe => match rmdir() {
                Ok(()) => Step::Gone,
                Err(Errno::EBUSY) => Step::Failed(EntryError::new(ErrorCode::Io, &self.path, MOUNTED)),
                Err(_) => Step::Enter,
            },
            Step::Enter | Step::Gone | Step::Kept | Step::Failed(_) => return,
        };
    }

    /// Gives the owner of a directory that is to be emptied full permissions.
    pub(super) fn add_permissions(&self, parent: &OwnedFd) {
        let Some(stat) = self.stat.ok().filter(|stat| stat.st_mode & 0o700 != 0o700) else { return };
        let wanted = mode(stat.st_mode & 0o7777 | 0o700);
        if let Err(errno) = fchmodat(parent, &self.leaf[..], wanted, FchmodatFlags::NoFollowSymlink) {
            // Another user's directory may still be accessible.
            tracing::debug!(%errno, "cannot add permissions to a directory");
        }
    }

    pub(super) fn failure(&self, errno: Errno) -> Step {
        Step::Failed(EntryError::system(errno, "delete it", &self.path))
    }
}

/// The number of names that are read before any of them is removed, because a file system may lose its position in a
/// directory that shrinks.
const PENDING_MIN: usize = 1024;
const LISTING_BYTES: usize = 32 << 10;
