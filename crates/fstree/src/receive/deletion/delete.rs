//! Deletes entries that the source does not have from the directories that a job has sent, or lists them in a dry run.
//!
//! Every entry is reached from an open directory, one component at a time and without following symlinks, so nothing
//! outside it can be deleted. Unexpired temporary files of other jobs, excluded names and other file systems are kept,
//! along with the directories that contain them.
use super::backups::{Backups, Existing};
use super::limit::PlannedDeletions;
use super::seen_names::SeenNames;
use super::spellings::Usage;
use crate::changes::Changes;
use crate::destination::dir_cache::Directory;
use crate::destination::files::unlink;
use crate::destination::folding::is_exact;
use crate::destination::orphans::Orphans;
use crate::error::{EntryError, Failures};
use crate::filters::{DirectoryRules, Filters, MergeFiles, Parent};
use crate::metadata::{mode, open_up};
use crate::paths::beneath::{Links, open_directory};
use crate::paths::temp_name::{TemporaryNames, is_temporary, split};
use dwcp_abi::wire::{COMPONENTS_MAX, ErrorCode};
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag};
use nix::sys::stat::{FchmodatFlags, FileStat, Mode, SFlag, fchmodat, fstat, fstatat};
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs};
use nix::unistd::{AccessFlags, UnlinkatFlags, faccessat, unlinkat};
use rustix::fs::{StatxAttributes, StatxFlags, statx};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

/// Whether entries are deleted or only counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeleteMode {
    Delete,
    /// A check before a deletion that must not stop halfway. An entry that cannot be deleted is a failure. The check
    /// adds the permissions that the deletion needs.
    Check,
    /// Changes nothing. An entry that cannot be inspected without changing permissions counts as deleted.
    DryRun,
}

/// The parts of a receiver that deletion needs.
pub(crate) struct Deleter<'a> {
    pub(crate) sent: &'a SeenNames,
    pub(crate) filters: &'a Filters,
    /// The per-directory rules for the entries that are being examined.
    pub(crate) rules: DirectoryRules,
    /// The job's temporary names. Files of earlier attempts with these names may be removed.
    pub(crate) names: &'a TemporaryNames,
    /// Decides which temporary files of other jobs have expired.
    pub(crate) orphans: &'a Orphans,
    pub(crate) delete_mode: DeleteMode,
    /// Remove only orphaned temporary files, and directories that contain nothing else.
    pub(crate) only_empty: bool,
    /// A backstop for entries that appeared after the count, or that the count could not see.
    pub(crate) max_delete: Option<u64>,
    /// Mount points and subvolumes stay, and that is no failure.
    pub(crate) one_file_system: bool,
    pub(crate) backups: &'a mut Backups,
    pub(crate) planned: &'a mut PlannedDeletions,
    pub(crate) changes: &'a mut Changes,
    pub(crate) failures: &'a mut Failures,
}

impl Deleter<'_> {
    /// Processes one directory that was sent. `path` is its path below the destination, empty for the destination
    /// itself.
    pub(crate) fn directory(&mut self, directory: &Directory, path: &[u8]) {
        if self.backups.protects(path) {
            return;
        }
        let swept = fstat(directory).and_then(|stat| {
            if self.delete_mode == DeleteMode::Delete && !path.is_empty() && stat.st_mode & 0o700 != 0o700 {
                // The directory gets its final mode afterwards.
                open_up(directory)?;
            }
            let mut path = path.to_vec();
            self.inside(directory, stat.st_dev, &mut path, 0)
        });
        // Orphans in a directory that cannot be listed are harmless.
        if let Err(errno) = swept
            && !self.only_empty
        {
            self.fail(EntryError::system(errno, "search it for entries to delete", shown(path)), path);
        }
    }

    /// Deletes one entry of `directory`, unless it was sent or is protected.
    pub(crate) fn entry(&mut self, directory: &Directory, path: &[u8]) {
        match fstat(directory) {
            Ok(_) if self.sent.contains(path) => {}
            Ok(stat) => drop(self.remove(directory, split(path).1, stat.st_dev, &mut path.to_vec(), 0)),
            Err(errno) => self.fail(EntryError::system(errno, "delete it", path), path),
        }
    }

    /// Removes a directory's orphaned files and the names that were not sent. Returns whether it is then empty.
    fn inside(
        &mut self,
        directory: impl AsFd,
        device: u64,
        path: &mut Vec<u8>,
        depth: usize,
    ) -> Result<bool, Errno> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let mut listing = match Dir::openat(directory.as_fd(), c".", flags, Mode::empty()) {
            // Opening `.` needs search permission, which only a real run grants itself. Reading is enough for a
            // listing.
            Err(Errno::EACCES) if self.delete_mode == DeleteMode::DryRun => {
                let link = format!("/proc/self/fd/{}", directory.as_fd().as_raw_fd());
                Dir::open(link.as_str(), flags, Mode::empty())?
            }
            opened => opened?,
        };
        let (mut is_empty, length) = (true, path.len());
        let mut names = listing.iter();
        loop {
            // Read a batch before removing it, because a file system may lose its position in a directory that shrinks.
            let batch: Vec<Vec<u8>> = names
                .by_ref()
                .take(BATCH)
                .map(|entry| Ok(entry?.file_name().to_bytes().to_vec()))
                .collect::<Result<_, Errno>>()?;
            if batch.is_empty() {
                return Ok(is_empty);
            }
            for name in batch.iter().filter(|name| !matches!(&name[..], b"." | b"..")) {
                if !path.is_empty() {
                    path.push(b'/');
                }
                path.extend_from_slice(name);
                let is_temporary = is_temporary(name);
                let is_orphan =
                    self.names.is_own(name) || is_temporary && self.orphans.is_abandoned(&directory, name);
                is_empty &= if is_orphan {
                    self.unlink(&directory, name, path, UnlinkatFlags::NoRemoveDir).is_ok()
                } else {
                    let stays = is_temporary || self.only_empty || self.sent.contains(path);
                    !stays && self.remove(&directory, name, device, path, depth)
                };
                path.truncate(length);
            }
        }
    }

    /// Removes an entry recursively. Returns whether it is gone.
    fn remove(
        &mut self,
        parent: impl AsFd,
        name: &[u8],
        device: u64,
        path: &mut Vec<u8>,
        depth: usize,
    ) -> bool {
        let stat = match fstatat(&parent, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(stat) => stat,
            // Another process has already removed it.
            Err(Errno::ENOENT) => return true,
            // A dry run does not add directory permissions. A real run does, and deletes the entries.
            Err(Errno::EACCES) if self.delete_mode == DeleteMode::DryRun => {
                let is_deleted = !self.is_excluded(path, depth, || false);
                if is_deleted {
                    self.changes.note_deleted(path, false);
                }
                return is_deleted;
            }
            Err(errno) => {
                self.fail(EntryError::system(errno, "delete it", path), path);
                return false;
            }
        };
        let is_directory = stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits();
        if self.is_excluded(path, depth, || is_directory)
            || self.backups.protects(path)
            || self.backups.is_kept_backup(path)
        {
            return false;
        }
        let removed = match self.is_sent_in_other_spelling(parent.as_fd(), path) {
            Ok(true) => Ok(false),
            Err(entry_error) => Err(entry_error),
            Ok(false) if is_directory => self.remove_directory(&parent, name, &stat, device, path, depth),
            Ok(false) => self
                .before_delete(Existing { directory: parent.as_fd(), leaf: name, path }, &stat)
                .and_then(|()| self.unlink(&parent, name, path, UnlinkatFlags::NoRemoveDir))
                .map(|()| true),
        };
        match removed {
            Ok(is_gone) => {
                if is_gone {
                    self.changes.note_deleted(path, is_directory);
                    self.planned.insert(path);
                }
                is_gone
            }
            Err(entry_error) => {
                self.fail(entry_error, path);
                false
            }
        }
    }

    /// `depth` is the number of the entry's ancestors that are being deleted.
    fn is_excluded(&self, path: &[u8], depth: usize, is_directory: impl FnOnce() -> bool) -> bool {
        let parent = if depth == 0 { Parent::Kept } else { Parent::Deleted };
        self.filters.exclude_in(&self.rules, path, parent, is_directory)
    }

    /// Whether the job may have sent `path` in another spelling. If that is unknown, this reports a failure.
    pub(crate) fn may_have_sent_alias(&mut self, parent: &Directory, path: &[u8]) -> bool {
        self.is_sent_in_other_spelling(parent.as_fd(), path).unwrap_or_else(|entry_error| {
            self.fail(entry_error, path);
            true
        })
    }

    /// A file system that folds names lists an entry in the spelling that created it, which the source may have
    /// changed.
    fn is_sent_in_other_spelling(&self, parent: BorrowedFd<'_>, path: &[u8]) -> Result<bool, EntryError> {
        let spellings = &self.sent.spellings;
        if !spellings.has_candidate(path) || is_exact(parent) {
            return Ok(false);
        }
        match spellings.find_alias(parent, path, Usage::Protected) {
            Ok(None) if spellings.may_miss_alias(parent) => {
                Err(EntryError::new(ErrorCode::Io, path, FORGOTTEN))
            }
            Ok(alias) => Ok(alias.is_some()),
            Err(errno) => Err(EntryError::system(errno, "compare its name with a similar one", path)),
        }
    }

    /// Enforces the limit on a file, and makes the backup of a file or directory.
    fn before_delete(&mut self, old: Existing<'_>, stat: &FileStat) -> Result<(), EntryError> {
        if self.delete_mode != DeleteMode::Delete || self.only_empty {
            return Ok(());
        }
        let is_directory = stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits();
        if let Some(limit) = self.max_delete.filter(|limit| !is_directory && self.changes.deleted >= *limit) {
            return Err(EntryError::new(
                ErrorCode::Forbidden,
                old.path,
                &format!("not deleted: --max-delete={limit} is reached"),
            ));
        }
        self.backups.before_delete(old, stat)
    }

    /// Removes a directory and everything in it that is not protected. Returns whether it is gone. `device` is the file
    /// system of its parent.
    pub(crate) fn remove_directory(
        &mut self,
        parent: impl AsFd,
        name: &[u8],
        stat: &FileStat,
        device: u64,
        path: &mut Vec<u8>,
        depth: usize,
    ) -> Result<bool, EntryError> {
        if stat.st_dev != device && self.one_file_system {
            return Ok(false);
        }
        if stat.st_dev != device && !is_subvolume(&parent, name) {
            return Err(EntryError::new(ErrorCode::Io, path, MOUNTED));
        }
        if depth >= COMPONENTS_MAX {
            return Err(EntryError::new(
                ErrorCode::Io,
                path,
                &format!(
                    "cannot delete it: directories are nested deeper than the limit of {COMPONENTS_MAX} levels"
                ),
            ));
        }
        let failed = |errno, path: &[u8]| EntryError::system(errno, "delete it", path);
        if self.backups.protects(path) {
            return Ok(false);
        }
        self.before_delete(Existing { directory: parent.as_fd(), leaf: name, path }, stat)?;
        // An ancestor of the backup directory stays, because deleting its other entries may create that directory.
        let holds_backups = self.backups.leads_through(path);
        if self.delete_mode == DeleteMode::Delete && !holds_backups {
            // A bind mount can have the same device as its parent. rmdir(2) reports it with EBUSY before it checks for
            // entries.
            match unlinkat(&parent, name, UnlinkatFlags::RemoveDir) {
                Ok(()) => return Ok(true),
                Err(Errno::EBUSY) => return Err(EntryError::new(ErrorCode::Io, path, MOUNTED)),
                Err(_) => {}
            }
        }
        let directory = match self.open(&parent, name, stat) {
            // It is not empty, or rmdir would have succeeded. A dry run assumes that an unreadable directory is
            // deleted.
            Err(Errno::EACCES) if self.only_empty => return Ok(false),
            Err(Errno::EACCES) if self.delete_mode == DeleteMode::DryRun => return Ok(true),
            opened => opened.map_err(|errno| failed(errno, path))?,
        };
        let inner_rules = self.filters.enter(&self.rules, &directory, path, MergeFiles::All)?;
        let outer_rules = std::mem::replace(&mut self.rules, inner_rules);
        let is_empty = self.inside(&directory, stat.st_dev, path, depth + 1);
        self.rules = outer_rules;
        if !is_empty.map_err(|errno| failed(errno, path))? || holds_backups {
            return Ok(false);
        }
        if self.backups.are_beside_originals() && self.delete_mode == DeleteMode::Delete {
            // As in rsync, the directory stays if it now holds the backups of its files.
            return Ok(unlinkat(&parent, name, UnlinkatFlags::RemoveDir).is_ok());
        }
        self.unlink(parent, name, path, UnlinkatFlags::RemoveDir).map(|()| true)
    }

    /// Opens a directory that is to be emptied, first giving its owner full permissions if necessary.
    fn open(&self, parent: impl AsFd, name: &[u8], stat: &FileStat) -> Result<OwnedFd, Errno> {
        if self.delete_mode != DeleteMode::DryRun && !self.only_empty && stat.st_mode & 0o700 != 0o700 {
            let wanted = mode(stat.st_mode & 0o7777 | 0o700);
            if let Err(errno) = fchmodat(&parent, name, wanted, FchmodatFlags::NoFollowSymlink) {
                // Another user's directory may still be accessible.
                tracing::debug!(%errno, "cannot add permissions to a directory");
            }
        }
        open_directory(parent, name, Links::Refuse)
    }

    fn unlink(
        &self,
        parent: impl AsFd,
        name: &[u8],
        path: &[u8],
        flags: UnlinkatFlags,
    ) -> Result<(), EntryError> {
        let unlinked = match self.delete_mode {
            DeleteMode::Delete => unlink(parent, name, flags),
            DeleteMode::Check => {
                faccessat(parent, c".", AccessFlags::W_OK | AccessFlags::X_OK, AtFlags::AT_EACCESS)
            }
            DeleteMode::DryRun => Ok(()),
        };
        unlinked.map_err(|errno| EntryError::system(errno, "delete it", path))
    }

    pub(super) fn fail(&mut self, entry_error: EntryError, path: &[u8]) {
        // The name may belong to another peer's file.
        let entry_error = match self.changes.hides_names {
            true => EntryError::new(entry_error.code, b"destination", UNNAMED),
            false => entry_error,
        };
        self.failures.push(entry_error.of(path, None));
    }
}

/// Whether a directory with its own device number is a btrfs subvolume on which nothing is mounted. Before Linux 5.8,
/// statx(2) cannot tell, and the directory counts as a mount point.
fn is_subvolume(parent: impl AsFd, name: &[u8]) -> bool {
    let flags = rustix::fs::AtFlags::SYMLINK_NOFOLLOW | rustix::fs::AtFlags::NO_AUTOMOUNT;
    fstatfs(&parent).is_ok_and(|system| system.filesystem_type() == BTRFS_SUPER_MAGIC)
        && statx(&parent, name, flags, StatxFlags::empty()).is_ok_and(|found| {
            found.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT)
                && !found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        })
}

/// The name of a directory in error messages.
fn shown(path: &[u8]) -> &[u8] {
    if path.is_empty() { b"destination" } else { path }
}

const FORGOTTEN: &str = "not deleted: this file system is case-insensitive, and the transfer has too many names to \
    track their spellings; send its subdirectories separately";
const MOUNTED: &str = "another file system is mounted here: it is not deleted";
const UNNAMED: &str = "an entry that the source does not have cannot be deleted; its name is hidden because the \
    export is write-only";
/// The number of names that are read before any of them is removed.
const BATCH: usize = 1024;
