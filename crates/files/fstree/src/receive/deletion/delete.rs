//! The rules that decide which entries of a directory are deleted, or listed in a dry run. [`super::sweep`] applies them.
//!
//! Every entry is reached from an open directory, one component at a time and without following symlinks, so nothing
//! outside it can be deleted. Unexpired temporary files of other jobs, excluded names, the node's own files and other file
//! systems are kept, along with the directories that contain them.
use super::backups::{Backups, Existing};
use super::fit::FreedSpace;
use super::limit::PlannedDeletions;
use super::seen_names::SeenNames;
use super::spellings::Usage;
use super::sweep::{Level, Sweep};
use super::swept::{Candidate, Step, Swept};
use crate::changes::Changes;
use crate::destination::dir_cache::Directory;
use crate::destination::orphans::Orphans;
use crate::error::{EntryError, Failures};
use crate::filters::{DirectoryRules, Filters, Parent};
use crate::folded_names::is_exact;
use crate::metadata::open_up;
use crate::own_files::{OwnFiles, Reserved};
use crate::paths::temp_name::{TemporaryNames, is_temporary, split};
use crate::receive::by_path::Allowance;
use dwcp_abi::wire::{COMPONENTS_MAX, ErrorCode};
use nix::errno::Errno;
use nix::sys::stat::{FileStat, fstat};
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs};
use nix::unistd::dup;
use rustix::fs::{StatxAttributes, StatxFlags, statx};
use std::os::fd::{AsFd, BorrowedFd};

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
    pub(crate) own_files: OwnFiles,
    /// The per-directory rules for the entry of [`Deleter::entry`] or [`Deleter::remove_directory`].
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
    /// Sums up the space of the entries, if the caller needs that.
    pub(crate) freed: Option<&'a mut FreedSpace>,
}

impl Deleter<'_> {
    /// Deletes one entry of `directory`, unless it was sent or is protected.
    pub(crate) fn entry(&mut self, directory: &Directory, path: &[u8]) {
        if self.sent.contains(path) {
            return;
        }
        let mut group = match self.parent_of(directory, path) {
            Ok(parent) => [parent],
            Err(entry_error) => return self.fail(entry_error, path),
        };
        group[0].pending.push_back(split(path).1.to_vec());
        let allowance = Allowance::take();
        let mut sweep = Sweep::new(self, &directory.window, None);
        sweep.run(&mut group, Level { depth: 0, descriptors: allowance.descriptors });
        sweep.replay(&group[0].log);
    }

    /// Removes a directory and everything in it that is not protected. Returns whether it is gone. The directory itself
    /// does not count as a deletion.
    pub(crate) fn remove_directory(
        &mut self,
        parent: &Directory,
        leaf: &[u8],
        stat: &FileStat,
        path: &[u8],
    ) -> Result<bool, EntryError> {
        let mut group = [self.parent_of(parent, path)?];
        let mut candidate = Candidate::new(0, leaf.to_vec(), path.to_vec(), Ok(*stat));
        candidate.step = self.decide_directory(&mut group[0], &candidate, stat, 0)?;
        let allowance = Allowance::take();
        let mut sweep = Sweep::new(self, &parent.window, None);
        sweep.execute(
            &mut group,
            std::slice::from_mut(&mut candidate),
            Level { depth: 0, descriptors: allowance.descriptors },
        );
        sweep.replay(&candidate.log);
        if let Step::Failed(entry_error) = candidate.step {
            return Err(entry_error);
        }
        Ok(matches!(candidate.step, Step::Gone))
    }

    /// The directory of a single entry. It is never listed.
    fn parent_of(&self, directory: &Directory, path: &[u8]) -> Result<Swept, EntryError> {
        let failed = |errno| EntryError::system(errno, "delete it", path);
        let device = fstat(directory).map_err(failed)?.st_dev;
        let parent = Swept::new(dup(directory).map_err(failed)?, split(path).0, device, self.rules.clone());
        Ok(Swept { listed: Some(Ok(())), ..parent })
    }

    /// Chooses the first step for a temporary file or a name that was not sent, and makes its backup. `depth` is the number
    /// of its ancestors that are being deleted, and `deleted` the number of the job's deletions so far.
    pub(super) fn decide(
        &mut self,
        parent: &mut Swept,
        candidate: &mut Candidate,
        depth: usize,
        deleted: u64,
    ) -> Result<Step, EntryError> {
        if is_temporary(&candidate.leaf) {
            candidate.is_counted = false;
            let is_orphan = self.names.is_own(&candidate.leaf) && !self.orphans.spares_own
                || self.orphans.is_abandoned(&parent.descriptor, &candidate.leaf);
            if let (Some(freed), Ok(stat)) = (&mut self.freed, &candidate.stat)
                && (is_orphan || freed.is_resumed(&candidate.leaf))
            {
                freed.add(parent.device, stat);
            }
            return Ok(if is_orphan { Step::Unlink } else { Step::Kept });
        }
        let path = &candidate.path[..];
        let fate = if depth == 0 { Parent::Kept } else { Parent::Deleted };
        let is_excluded = self.filters.exclude_in(&parent.rules, path, fate, || candidate.is_directory());
        let stat = match candidate.stat {
            Ok(stat) => stat,
            // Another process has already removed it.
            Err(Errno::ENOENT) => {
                candidate.is_counted = false;
                return Ok(Step::Gone);
            }
            // A dry run does not add directory permissions. A real run does, and deletes the entries.
            Err(Errno::EACCES) if self.delete_mode == DeleteMode::DryRun => {
                return Ok(if is_excluded { Step::Kept } else { Step::Gone });
            }
            Err(errno) => return Ok(candidate.failure(errno)),
        };
        if is_excluded
            || self.is_own_file(parent, candidate, &stat)
            || self.backups.protects(path)
            || self.backups.is_kept_backup(path)
            || self.is_sent_in_other_spelling(parent.descriptor.as_fd(), path)?
        {
            return Ok(Step::Kept);
        }
        if let Some(freed) = &mut self.freed {
            freed.add(parent.device, &stat);
        }
        if candidate.is_directory() {
            return self.decide_directory(parent, candidate, &stat, depth);
        }
        if let Some(limit) =
            self.max_delete.filter(|limit| self.delete_mode == DeleteMode::Delete && deleted >= *limit)
        {
            let text = format!("not deleted: --max-delete={limit} is reached");
            return Err(EntryError::new(ErrorCode::Forbidden, path, &text));
        }
        self.before_delete(parent, candidate, &stat).map(|()| Step::Unlink)
    }

    fn is_own_file(&self, parent: &Swept, candidate: &Candidate, stat: &FileStat) -> bool {
        self.own_files.contains(stat)
            || self.own_files.reserves(&parent.descriptor, &candidate.leaf) == Some(Reserved::Own)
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

    /// Makes the directory of an entry writable, and makes the backup of the entry.
    fn before_delete(
        &mut self,
        parent: &mut Swept,
        candidate: &Candidate,
        stat: &FileStat,
    ) -> Result<(), EntryError> {
        if self.delete_mode != DeleteMode::Delete || self.only_empty {
            return Ok(());
        }
        if std::mem::take(&mut parent.needs_permissions)
            && let Err(errno) = open_up(&parent.descriptor)
        {
            // Another user's directory may still be writable. If it is not, the removal fails.
            tracing::debug!(%errno, "cannot add permissions to a directory");
        }
        let old =
            Existing { directory: parent.descriptor.as_fd(), leaf: &candidate.leaf, path: &candidate.path };
        self.backups.before_delete(old, stat)
    }

    fn decide_directory(
        &mut self,
        parent: &mut Swept,
        candidate: &Candidate,
        stat: &FileStat,
        depth: usize,
    ) -> Result<Step, EntryError> {
        let path = &candidate.path;
        if stat.st_dev != parent.device && self.one_file_system {
            return Ok(Step::Kept);
        }
        if stat.st_dev != parent.device && !is_subvolume(&parent.descriptor, &candidate.leaf) {
            return Err(EntryError::new(ErrorCode::Io, path, MOUNTED));
        }
        if depth >= COMPONENTS_MAX {
            let text = format!(
                "cannot delete it: directories are nested deeper than the limit of {COMPONENTS_MAX} levels"
            );
            return Err(EntryError::new(ErrorCode::Io, path, &text));
        }
        if self.backups.protects(path) || self.is_own_file(parent, candidate, stat) {
            return Ok(Step::Kept);
        }
        self.before_delete(parent, candidate, stat)?;
        let may_remove = self.delete_mode == DeleteMode::Delete && !self.must_stay(parent, candidate);
        Ok(if may_remove { Step::Probe } else { Step::Enter })
    }

    /// The last step for a directory whose entries have all been deleted.
    pub(super) fn step_for_empty(&self, parent: &Swept, candidate: &Candidate) -> Step {
        if self.must_stay(parent, candidate) {
            Step::Kept
        } else if self.backups.are_beside_originals() && self.delete_mode == DeleteMode::Delete {
            Step::RemoveUnlessBackups
        } else {
            Step::RemoveDirectory
        }
    }

    /// An ancestor of the backup directory stays, because deleting its other entries may create that directory. An
    /// ancestor of an own file stays, because the names in a new directory would not be reserved.
    fn must_stay(&self, parent: &Swept, directory: &Candidate) -> bool {
        self.backups.leads_through(&directory.path)
            || self.own_files.reserves(&parent.descriptor, &directory.leaf).is_some()
    }

    /// Reports a directory that was sent and cannot be listed. Orphans in such a directory are harmless.
    pub(super) fn fail_listing(&mut self, errno: Errno, path: &[u8]) {
        if !self.only_empty {
            self.fail(EntryError::system(errno, "search it for entries to delete", shown(path)), path);
        }
    }

    pub(super) fn fail(&mut self, entry_error: EntryError, path: &[u8]) {
        // The name may belong to another peer's file.
        self.failures.push(match self.changes.hides_names {
            true => EntryError::new(entry_error.cause.kind, b"destination", UNNAMED).of(b"", None),
            false => entry_error.of(path, None),
        });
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
    track their spellings; free some space in the receiver's state directory";
pub(super) const MOUNTED: &str = "another file system is mounted here: it is not deleted";
const UNNAMED: &str = "an entry that the source does not have cannot be deleted; its name is hidden because the \
    export is write-only";
