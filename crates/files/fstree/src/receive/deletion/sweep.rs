//! Deletes in a group of directories at once. Each round lists and examines concurrently, lets the [`Deleter`] decide on one
//! thread, and then removes concurrently. The subdirectories that a round finds form further groups.
use nix::errno::Errno;

use super::delete::{DeleteMode, Deleter};
use super::log::{Log, LogStore};
use super::swept::{Candidate, Extent, Step, Swept};
use crate::filters::MergeFiles;
use crate::paths::beneath::{Links, open_directory};
use crate::paths::temp_name::is_temporary;
use crate::report::Report;
use crate::storage::mount_point;
use crate::window::{Operation, Window};

/// One deletion in directories of one file system.
pub(super) struct Sweep<'a, 'b> {
    deleter: &'a mut Deleter<'b>,
    window: &'a Window,
    logs: LogStore<'a>,
    /// The deletions of the job, including those that are decided or that wait in a log.
    deleted: u64,
}

/// The position of a group in the recursion.
#[derive(Debug, Clone, Copy)]
pub(super) struct Level {
    /// The number of ancestors of its entries that are being deleted.
    pub(super) depth: usize,
    /// The descriptors that are left for the levels below.
    pub(super) descriptors: usize,
}

impl<'a, 'b> Sweep<'a, 'b> {
    pub(super) fn new(
        deleter: &'a mut Deleter<'b>,
        window: &'a Window,
        report: Option<&'a mut Report>,
    ) -> Self {
        let logs = LogStore::new(deleter.sent.state_directory(), report);
        Self { deleted: deleter.changes.deleted, deleter, window, logs }
    }

    /// Removes the orphaned files, and the names that were not sent.
    pub(super) fn run(&mut self, group: &mut [Swept], level: Level) {
        while let Some(mut candidates) = self.next_round(group) {
            self.decide(group, &mut candidates, level.depth);
            self.execute(group, &mut candidates, level);
            self.conclude(group, candidates);
        }
    }

    /// Counts and lists the deletions in a log.
    pub(super) fn replay(&mut self, log: &Log) {
        self.logs.replay(log, self.deleter.changes);
    }

    /// Takes all steps for entries about which the deleter has decided.
    pub(super) fn execute(&mut self, group: &mut [Swept], candidates: &mut [Candidate], level: Level) {
        self.remove(group, candidates);
        // A level takes only a part of the descriptors, so that the levels below it can be wide too.
        let width = (level.descriptors / 3).clamp(1, GROUP_MAX);
        let mut directories: Vec<_> =
            candidates.iter_mut().filter(|candidate| matches!(candidate.step, Step::Enter)).collect();
        for entered in directories.chunks_mut(width) {
            let mut inner = self.enter(group, entered);
            let descriptors = level.descriptors.saturating_sub(inner.len());
            self.run(&mut inner, Level { depth: level.depth + 1, descriptors });
            self.leave(group, entered, inner);
        }
        self.remove(group, candidates);
    }

    /// Lists and examines the next entries of each directory. Returns `None` if there are no more.
    fn next_round(&self, group: &mut [Swept]) -> Option<Vec<Candidate>> {
        let Deleter { sent, only_empty, one_file_system, .. } = *self.deleter;
        let unlisted = group.iter_mut().filter(|swept| swept.listed.is_none() && swept.pending.is_empty());
        self.window.map(Operation::List, unlisted.collect(), |swept| {
            swept.list(|leaf, path| !is_temporary(leaf) && (only_empty || sent.contains(path)));
        });
        let share =
            ROUND_ENTRIES.checked_div(group.iter().filter(|swept| !swept.pending.is_empty()).count())?;
        let mut names = Vec::new();
        for (parent, swept) in group.iter_mut().enumerate() {
            let count = swept.pending.len().min(share.max(1));
            names.extend(swept.pending.drain(..count).map(|leaf| (parent, leaf)));
        }
        Some(self.window.map(Operation::Examine, names, |(parent, leaf)| {
            let stat = mount_point::status(&group[parent].descriptor, &leaf, one_file_system);
            let path = group[parent].path_of(&leaf);
            Candidate::new(parent, leaf, path, stat)
        }))
    }

    fn decide(&mut self, group: &mut [Swept], candidates: &mut [Candidate], depth: usize) {
        for candidate in candidates {
            let parent = &mut group[candidate.parent];
            candidate.step =
                self.deleter.decide(parent, candidate, depth, self.deleted).unwrap_or_else(Step::Failed);
            self.deleted += u64::from(candidate.is_counted && matches!(candidate.step, Step::Unlink));
            // The backup of the next entry may take this name, and a later unlink would remove that backup.
            if self.deleter.backups.are_beside_originals() {
                candidate.remove(&parent.descriptor, self.deleter.delete_mode);
            }
        }
    }

    /// The kernel locks a directory for each removal, so each directory gets one thread.
    fn remove(&self, group: &[Swept], candidates: &mut [Candidate]) {
        let delete_mode = self.deleter.delete_mode;
        let by_parent = candidates.chunk_by_mut(|one, other| one.parent == other.parent);
        let busy = by_parent.filter(|siblings| siblings.iter().any(Candidate::needs_removal));
        self.window.map(Operation::Delete, busy.collect(), |siblings| {
            for candidate in siblings {
                candidate.remove(&group[candidate.parent].descriptor, delete_mode);
            }
        });
    }

    /// Opens directories that are to be emptied. Only those in the result keep [`Step::Enter`].
    fn enter(&self, group: &[Swept], entered: &mut [&mut Candidate]) -> Vec<Swept> {
        let Deleter { filters, only_empty, delete_mode, .. } = *self.deleter;
        let open = |candidate: &Candidate| {
            let parent = &group[candidate.parent];
            if delete_mode != DeleteMode::DryRun && !only_empty {
                candidate.add_permissions(&parent.descriptor);
            }
            let opened = open_directory(&parent.descriptor, &candidate.leaf, Links::Refuse);
            let descriptor = opened.map_err(|errno| match errno {
                // The directory is not empty, or rmdir would have succeeded.
                Errno::EACCES if only_empty => Step::Kept,
                // A real run adds the permissions, and deletes the directory.
                Errno::EACCES if delete_mode == DeleteMode::DryRun => Step::Gone,
                errno => candidate.failure(errno),
            })?;
            let rules = filters
                .enter(&parent.rules, &descriptor, &candidate.path, MergeFiles::All)
                .map_err(Step::Failed)?;
            let device = candidate.stat.map_or(parent.device, |stat| stat.st_dev);
            Ok(Swept::new(descriptor, &candidate.path, device, rules))
        };
        let opened = self.window.map(Operation::Examine, entered.iter_mut().collect(), |candidate| {
            open(candidate).map_err(|step: Step| candidate.step = step).ok()
        });
        opened.into_iter().flatten().collect()
    }

    /// Closes directories that have been swept, and chooses their next steps.
    fn leave(&self, group: &mut [Swept], entered: &mut [&mut Candidate], inner: Vec<Swept>) {
        let opened = entered.iter_mut().filter(|candidate| matches!(candidate.step, Step::Enter));
        for (candidate, swept) in opened.zip(inner) {
            candidate.step = match swept.listed {
                Some(Err(errno)) => candidate.failure(errno),
                _ if swept.is_empty => self.deleter.step_for_empty(&group[candidate.parent], candidate),
                _ => Step::Kept,
            };
            if swept.extent != Extent::Nothing && !matches!(candidate.step, Step::RemoveDirectory) {
                group[candidate.parent].extent = Extent::Tree;
            }
            candidate.log = swept.log;
        }
    }

    /// Records the results of a round in the order of the listings.
    fn conclude(&mut self, group: &mut [Swept], candidates: Vec<Candidate>) {
        for mut candidate in candidates {
            let parent = &mut group[candidate.parent];
            let is_gone = matches!(candidate.step, Step::Gone);
            parent.is_empty &= is_gone;
            if is_gone {
                parent.extent = parent.extent.max(Extent::Directory);
            }
            if is_gone && candidate.is_counted {
                let is_directory = candidate.is_directory();
                // A file was counted when its deletion was decided.
                self.deleted += u64::from(is_directory);
                self.deleter.planned.insert(&candidate.path);
                candidate.log.push(&candidate.path, is_directory);
            }
            // A temporary file that stays is harmless.
            if let Step::Failed(entry_error) = candidate.step
                && candidate.is_counted
            {
                self.deleter.fail(entry_error, &candidate.path);
            }
            self.logs.append(&mut parent.log, candidate.log, self.deleter.changes);
        }
    }
}

/// The directories of a group hold up to 10 MB of pending names.
pub(super) const GROUP_MAX: usize = 128;
/// The entries of a round take about 2 MB.
const ROUND_ENTRIES: usize = 4096;
