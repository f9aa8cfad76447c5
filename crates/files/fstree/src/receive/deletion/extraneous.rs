//! Opens the directories that a job has sent, finds their rules, and starts a [`Sweep`] for each group of them.
use std::sync::Arc;

use nix::fcntl::OFlag;

use super::delete::{DeleteMode, Deleter};
use super::protection::{Protection, RuleCache};
use super::sweep::{GROUP_MAX, Level, Sweep};
use super::swept::{Extent, Swept};
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::listing::directory_status;
use crate::error::EntryError;
use crate::filters::DirectoryRules;
use crate::paths::temp_name::split;
use crate::plan::Boundary;
use crate::receive::by_path::{Allowance, Opened, open_all, open_beneath};
use crate::report::Report;
use crate::window::Operation;

/// One search for extraneous entries.
pub(super) struct Search<'a> {
    pub(super) deleter: Deleter<'a>,
    pub(super) root: &'a Arc<Directory>,
    pub(super) directories: &'a mut Directories,
    pub(super) protection: &'a Protection,
    pub(super) cache: RuleCache,
    pub(super) boundary: Option<&'a Boundary>,
    pub(super) report: Option<&'a mut Report>,
    /// The destination gets its final mode after the deletion, like the directories inside it.
    pub(super) restores_root_mode: bool,
}

impl Search<'_> {
    /// Deletes in directories of which none contains another.
    pub(super) fn directories(&mut self, mut paths: Vec<&[u8]>) {
        paths.retain(|path| !self.deleter.backups.protects(path));
        let allowance = Allowance::take();
        for paths in self.without_clean(paths).chunks(allowance.group().min(GROUP_MAX)) {
            let opened = open_all(self.root, self.directories, paths);
            let (directories, mut swept): (Vec<_>, Vec<_>) =
                paths.iter().zip(opened).filter_map(|(path, opened)| self.prepare(path, opened)).unzip();
            // Each of these directories holds two descriptors.
            let level =
                Level { depth: 0, descriptors: allowance.descriptors.saturating_sub(2 * swept.len()) };
            for neighbours in directories.chunk_by(|one, other| one.volume == other.volume) {
                self.sweep(neighbours, swept.drain(..neighbours.len()).collect(), level);
            }
        }
    }

    /// Removes the directories whose earlier listing shows that they have nothing to delete.
    fn without_clean<'p>(&self, paths: Vec<&'p [u8]>) -> Vec<&'p [u8]> {
        let Deleter { sent, only_empty, .. } = self.deleter;
        let root = self.root;
        if !sent.has_listings() {
            return paths;
        }
        let unclean = root.window.map(Operation::Examine, paths, |path| {
            let now = open_beneath(root, path, OFlag::O_PATH)
                .and_then(|directory| directory_status(directory).ok());
            let is_clean = now.is_some_and(|now| match only_empty {
                true => sent.lacks_temporary_files(path, &now),
                false => sent.has_all_entries(path, &now),
            });
            (!is_clean).then_some(path)
        });
        unclean.into_iter().flatten().collect()
    }

    /// Returns `None`, and reports any failure, if nothing may be deleted in a directory.
    fn prepare(
        &mut self,
        path: &[u8],
        opened: Result<Opened, EntryError>,
    ) -> Option<(Arc<Directory>, Swept)> {
        let Deleter { delete_mode, only_empty, .. } = self.deleter;
        // A dry run has not created the directory, and orphans are harmless.
        if let Err(entry_error) = &opened
            && delete_mode == DeleteMode::Delete
            && !only_empty
        {
            self.deleter.failures.push(entry_error.clone().of(path, None));
        }
        let opened = opened.ok().filter(|opened| !self.is_outside(&opened.directory, path))?;
        // No rule applies to temporary files.
        let rules = if only_empty { Ok(DirectoryRules::default()) } else { self.rules_at(path) };
        let rules = rules.map_err(|entry_error| self.deleter.fail(entry_error, path)).ok()?;
        let swept = Swept::of_sent(&opened, path, rules, delete_mode);
        let mut swept = swept.map_err(|errno| self.deleter.fail_listing(errno, path)).ok()?;
        swept.needs_permissions &= self.restores_root_mode || !path.is_empty();
        Some((opened.directory, swept))
    }

    /// Deletes in directories of one file system.
    fn sweep(&mut self, directories: &[Arc<Directory>], mut group: Vec<Swept>, level: Level) {
        let mut sweep = Sweep::new(&mut self.deleter, &directories[0].window, self.report.as_deref_mut());
        sweep.run(&mut group, level);
        group.iter().for_each(|swept| sweep.replay(&swept.log));
        for (directory, swept) in directories.iter().zip(group) {
            if let Some(Err(errno)) = swept.listed {
                self.deleter.fail_listing(errno, &swept.path);
            }
            if self.deleter.delete_mode == DeleteMode::Delete {
                match swept.extent {
                    Extent::Nothing => {}
                    Extent::Directory => self.directories.volumes.mark_directory(directory),
                    Extent::Tree => self.directories.volumes.mark(directory),
                }
            }
        }
    }

    /// Empties a directory that another type will replace, unless a rule protects it.
    pub(super) fn replaced(&mut self, path: &[u8]) {
        let protected =
            self.protection.protects_directory(self.root, self.directories, path, &mut self.cache);
        let mut device =
            |path| Some(self.directories.open(self.root, path, MkdirPolicy::Refuse).ok()?.inode.0);
        // A mount point cannot be replaced.
        if matches!(protected, Ok(false)) && device(path) == device(split(path).0) {
            self.directories(vec![path]);
        }
    }

    /// Deletes a listed path that the source does not have.
    pub(super) fn missing(&mut self, path: &[u8]) {
        let parent_path = split(path).0;
        if self.is_below_alias(path) {
            return;
        }
        // If the parent is missing, so is the entry.
        let Ok(parent) = self.directories.open(self.root, parent_path, MkdirPolicy::Refuse) else { return };
        if self.is_outside(&parent, parent_path) {
            return;
        }
        let rules = match self.protection.protects_directory(
            self.root,
            self.directories,
            parent_path,
            &mut self.cache,
        ) {
            Ok(true) => return,
            Ok(false) => self.rules_at(parent_path),
            Err(entry_error) => Err(entry_error),
        };
        match rules {
            Ok(rules) => self.deleter.rules = rules,
            Err(entry_error) => return self.deleter.fail(entry_error, path),
        }
        self.deleter.entry(&parent, path);
        if self.deleter.delete_mode == DeleteMode::Delete {
            self.directories.volumes.mark(&parent);
        }
    }

    /// If the job has sent `Docs`, the destination's `docs/a` may be the source's `Docs/a`.
    fn is_below_alias(&mut self, path: &[u8]) -> bool {
        (0..path.len()).filter(|end| path[*end] == b'/').map(|end| &path[..end]).any(|ancestor| {
            self.deleter.sent.spellings.has_candidate(ancestor)
                && self
                    .directories
                    .open(self.root, split(ancestor).0, MkdirPolicy::Refuse)
                    .is_ok_and(|parent| self.deleter.may_have_sent_alias(&parent, ancestor))
        })
    }

    fn is_outside(&mut self, directory: &Directory, path: &[u8]) -> bool {
        self.boundary.as_ref().is_some_and(|boundary| {
            boundary.excludes(self.deleter.sent.root, self.root, self.directories, directory, path)
        })
    }

    fn rules_at(&mut self, path: &[u8]) -> Result<DirectoryRules, EntryError> {
        self.protection.rules_at(self.root, self.directories, path, &mut self.cache)
    }
}
