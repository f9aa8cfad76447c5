//! Renames complete entries into place, even if a directory has the name. An empty directory is replaced immediately. A
//! non-empty one is replaced only under `--delete` or `--force`, at the end of the job, and only if nothing has failed.
//!
//! Such a directory is deleted entirely or not at all: it stays intact if it contains excluded names, incomplete files
//! or a mount point. An entry of this job is never replaced by one of another type.
use std::fmt::Debug;
use std::os::fd::AsFd;
use std::sync::Arc;

use dwcp_abi::wire::ErrorCode;
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{fstat, fstatat};

use super::deferred_rename::DeferredRenames;
use super::replace::{ReplaceError, replace};
use crate::changes::Changes;
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::files::remove;
use crate::destination::orphans::Orphans;
use crate::error::{EntryError, Failures};
use crate::filters::{DirectoryRules, Parent};
use crate::metadata::xattr::Attributes;
use crate::metadata::{Policy, kind_of};
use crate::paths::regular::is_same;
use crate::paths::temp_name::{TemporaryNames, split};
use crate::policies::Policies;
use crate::receive::deletion::backups::{Backups, Existing};
use crate::receive::deletion::delete::{DeleteMode, Deleter};
use crate::receive::deletion::limit::PlannedDeletions;
use crate::receive::deletion::protection::{Protection, RuleCache};
use crate::receive::deletion::seen_names::{SeenAs, SeenNames};
use crate::receive::receipts::Receipts;

/// The parts of a receiver that a rename needs.
pub(crate) struct RenameContext<'a> {
    /// The destination, if it is a directory. It is never replaced.
    pub(crate) root: Option<&'a Arc<Directory>>,
    pub(crate) directories: &'a mut Directories,
    pub(crate) sent: &'a mut SeenNames,
    pub(crate) protection: &'a Protection,
    pub(crate) orphans: &'a Orphans,
    pub(crate) names: &'a TemporaryNames,
    pub(crate) plan: &'a Policies,
    pub(crate) policy: Policy,
    pub(crate) attributes: &'a Attributes,
    /// The number of failures so far. After any failure, nothing is deleted.
    pub(crate) errors: u64,
    pub(crate) changes: &'a mut Changes,
    pub(crate) receipts: &'a mut Receipts,
    /// Entries whose rename is deferred to the end of the job.
    pub(crate) waiting: &'a mut DeferredRenames,
    pub(crate) backups: &'a mut Backups,
    pub(crate) planned: &'a mut PlannedDeletions,
}

impl RenameContext<'_> {
    /// Gives a complete file, link or special file its final name, after backing up any entry that has that name.
    /// `path` is its name below the destination. If a non-empty directory has the name, the rename waits for the end of
    /// the job. With `--delay-updates`, every rename does.
    pub(crate) fn rename(
        &mut self,
        directory: &Directory,
        temporary: &[u8],
        leaf: &[u8],
        path: &[u8],
    ) -> Result<(), EntryError> {
        // A destination that is not a directory receives a single entry, which has nothing to wait for.
        if self.root.is_some() && self.waiting.await_turn(directory, temporary, path)? {
            return Ok(());
        }
        if self.waiting.is_delaying && self.root.is_some() {
            return self.waiting.push(self.names, directory, temporary, path);
        }
        self.rename_now(directory, temporary, leaf, path)
    }

    /// As [`RenameContext::rename`], but waits only for a directory that is in the way.
    pub(crate) fn rename_now(
        &mut self,
        directory: &Directory,
        temporary: &[u8],
        leaf: &[u8],
        path: &[u8],
    ) -> Result<(), EntryError> {
        self.backups
            .before_replace(Existing { directory: directory.as_fd(), leaf, path }, Some(temporary))?;
        self.backups.commit(path)?;
        let renamed = match replace(directory, temporary, leaf) {
            Err(ReplaceError::Failed(Errno::EISDIR)) => {
                if !self.remove(directory, leaf, path, DeleteMode::Delete, Removable::Empty)? {
                    if !self.may_delete(path) {
                        return Err(self.in_the_way(path));
                    }
                    return self.waiting.push(self.names, directory, temporary, path);
                }
                replace(directory, temporary, leaf)
            }
            other => other,
        };
        renamed.map_err(|error| self.failure(error, directory, path))?;
        self.receipts.note_placed(path);
        Ok(())
    }

    /// The error of an entry whose rename has failed. A rescued file is protected from `--delete --ignore-errors`.
    pub(super) fn failure(&mut self, error: ReplaceError, directory: &Directory, path: &[u8]) -> EntryError {
        if let ReplaceError::Rescued(_, name) = &error {
            let parent = &path[..path.len() - split(path).1.len()];
            self.sent.insert(&[parent, name].concat(), SeenAs::Other);
        }
        error.of(directory, path)
    }

    /// For a dry run: checks whether the directory that has an entry's name would be removed.
    pub(crate) fn dry_run(&mut self, parent: &Directory, leaf: &[u8], path: &[u8]) -> Result<(), EntryError> {
        let removable = if self.may_delete(path) { Removable::Any } else { Removable::Empty };
        if self.remove(parent, leaf, path, DeleteMode::DryRun, removable)? {
            return Ok(());
        }
        Err(self.in_the_way(path))
    }

    /// Checks that each directory that a deferred entry replaces can be deleted, and fails the entry if not.
    /// Returns the number of entries in the deletable directories.
    pub(crate) fn check_deferred(&mut self, failures: &mut Failures) -> u64 {
        let Some(root) = self.root else { return 0 };
        let mut count = 0;
        let listed = self.waiting.take().for_each(|path, temporary| {
            let (parent, leaf) = split(path);
            let checked = self.directories.open(root, parent, MkdirPolicy::Refuse).and_then(|directory| {
                self.count_deletions(&directory, temporary, leaf, path)
                    .and_then(|entries| self.waiting.insert(path, temporary).map(|()| entries))
                    .inspect_err(|_| remove(&directory, temporary))
            });
            match checked {
                Ok(entries) => count += entries,
                Err(entry_error) => failures.push(entry_error.of(path, None)),
            }
        });
        listed.unwrap_or_else(|entry_error| failures.push(entry_error.of(b"", None)));
        count
    }

    /// The number of entries that would be deleted so that a waiting file can get its name.
    fn count_deletions(
        &mut self,
        directory: &Directory,
        temporary: &[u8],
        leaf: &[u8],
        path: &[u8],
    ) -> Result<u64, EntryError> {
        let stat = |name| fstatat(directory, name, AtFlags::AT_SYMLINK_NOFOLLOW);
        stat(temporary)
            .map_err(|errno| EntryError::storage(errno, "put it in place", path, directory.volume))?;
        if !stat(leaf).is_ok_and(|existing| kind_of(&existing) == Some(Type::Directory)) {
            return Ok(0);
        }
        let before = self.changes.clone();
        let is_removable = self.remove(directory, leaf, path, DeleteMode::Check, Removable::Any);
        let count = std::mem::replace(self.changes, before).deleted - self.changes.deleted;
        if is_removable? { Ok(count) } else { Err(self.in_the_way(path)) }
    }

    /// Renames the deferred entries, after everything else has arrived.
    pub(crate) fn rename_deferred(&mut self, root: &Arc<Directory>, failures: &mut Failures) {
        let listed = self.waiting.take().for_each(|path, temporary| {
            if let Err(entry_error) = self.place(root, temporary, path) {
                self.errors += 1;
                failures.push(entry_error.of(path, None));
            }
        });
        listed.unwrap_or_else(|entry_error| failures.push(entry_error.of(b"", None)));
    }

    fn place(&mut self, root: &Arc<Directory>, temporary: &[u8], path: &[u8]) -> Result<(), EntryError> {
        let (parent, leaf) = split(path);
        let directory = self.directories.open(root, parent, MkdirPolicy::Refuse)?;
        let placed = self.replace(&directory, temporary, leaf, path);
        match placed {
            Ok(()) => self.receipts.note_placed(path),
            Err(_) => remove(&directory, temporary),
        }
        self.directories.volumes.mark(&directory);
        placed
    }

    fn replace(
        &mut self,
        directory: &Directory,
        temporary: &[u8],
        leaf: &[u8],
        path: &[u8],
    ) -> Result<(), EntryError> {
        let failed = |error: ReplaceError| error.of(directory, path);
        match replace(directory, temporary, leaf) {
            Err(ReplaceError::Failed(Errno::EISDIR)) => {}
            // This includes the case that the temporary file is missing. The directory must not be deleted then.
            other => return other.map_err(failed),
        }
        let is_gone = self.may_delete(path)
            && self.remove(directory, leaf, path, DeleteMode::Delete, Removable::Any)?;
        if !is_gone {
            return Err(self.in_the_way(path));
        }
        replace(directory, temporary, leaf).map_err(failed)
    }

    fn may_delete(&self, path: &[u8]) -> bool {
        self.replaces_directories() && self.errors == 0 && !self.protection.filters.exclude(path, || true)
    }

    fn replaces_directories(&self) -> bool {
        self.plan.deletion.obstacles
    }

    fn in_the_way(&self, path: &[u8]) -> EntryError {
        EntryError::new(ErrorCode::Io, path, if self.replaces_directories() { HELD } else { FULL })
    }

    /// Removes the directory `leaf`, or simulates that. Returns whether it is or would be gone.
    fn remove(
        &mut self,
        parent: &Directory,
        leaf: &[u8],
        path: &[u8],
        delete_mode: DeleteMode,
        removable: Removable,
    ) -> Result<bool, EntryError> {
        let failed = |errno| EntryError::system(errno, "put it in place", path);
        let existing = fstatat(parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).map_err(failed)?;
        let is_inside =
            self.root.is_some_and(|root| fstat(root).is_ok_and(|root| !is_same(&root, &existing)));
        if !is_inside || self.sent.may_have(path, SeenAs::Directory) {
            return Err(failed(Errno::EISDIR));
        }
        let filters = &self.protection.filters;
        let mut rules = DirectoryRules::default();
        if removable == Removable::Any
            && let Some(root) = self.root
        {
            rules =
                self.protection.rules_at(root, self.directories, split(path).0, &mut RuleCache::default())?;
            if filters.exclude_in(&rules, path, Parent::Kept, || true) {
                return Ok(false);
            }
        }
        let mut failures = Failures::default();
        let mut deleter = Deleter {
            sent: self.sent,
            own_files: self.directories.volumes.own_files.clone(),
            filters,
            rules,
            names: self.names,
            orphans: self.orphans,
            delete_mode,
            only_empty: removable == Removable::Empty,
            max_delete: self.plan.deletion.limit,
            one_file_system: self.plan.deletion.stays_on_file_systems,
            backups: self.backups,
            planned: self.planned,
            changes: self.changes,
            failures: &mut failures,
            freed: None,
        };
        let is_gone = deleter.remove_directory(parent, leaf, &existing, path)?;
        if is_gone && delete_mode == DeleteMode::Delete {
            self.directories.forget(path);
        }
        match failures.kept.first() {
            Some(failure) if !is_gone => {
                Err(EntryError::following(&failure.cause, path, "a directory is in the way"))
            }
            Some(_) | None => Ok(is_gone),
        }
    }
}

/// Which directories may be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Removable {
    Empty,
    Any,
}

const FULL: &str = "a directory that is not empty is in the way: send with --delete or --force, remove it or \
    choose another destination";
const HELD: &str = "a directory is in the way and was not deleted, because it contains excluded or incomplete \
    files, or because of an earlier failure: see the other failures, remove it or choose another destination";
