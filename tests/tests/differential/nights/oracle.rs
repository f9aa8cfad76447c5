//! Judges one run by the user's record and by the disks before and after it. The rules do not know which events have
//! preceded the run. docs/testing.md states them.
use std::path::{Path, PathBuf};

use super::job::{Job, Kind};
use super::model::{State, Tree, Version};

pub(super) struct Oracle<'a> {
    pub(super) job: &'a Job,
    pub(super) date: u32,
    /// The last version under each name that the user has not removed.
    pub(super) latest: &'a Tree,
    pub(super) before: &'a State,
    pub(super) after: &'a State,
}

/// A broken rule, and the file that shows it.
pub(super) type Violation = (&'static str, PathBuf);

impl Oracle<'_> {
    /// The violations of the rules that hold after any exit code. The gravest come first.
    pub(super) fn losses(&self) -> Vec<Violation> {
        let (before, after) = (self.before, self.after);
        let mut losses = Vec::new();
        for (name, version) in self.latest {
            let mut trees = [&after.source, &after.destination].into_iter().chain(&after.other_copies);
            if !trees.any(|tree| holds(tree, version)) {
                losses.push(("a last version is lost", name.clone()));
            }
        }
        for (path, old) in &before.destination {
            losses.extend(self.judge_copy(path, old).map(|rule| (rule, path.clone())));
        }
        let may_leave = |name: &Path| self.job.kind == Kind::Move && !after.source.contains_key(name);
        let edited = changes(&before.source, &after.source).filter(|name| !may_leave(name));
        losses.extend(edited.map(|name| ("the source is changed", name.clone())));
        let others = before.unrelated.iter().zip(&after.unrelated);
        for (old, new) in others.chain(before.other_copies.iter().zip(&after.other_copies)) {
            losses.extend(changes(old, new).map(|name| ("an unrelated directory is changed", name.clone())));
        }
        losses
    }

    /// The violations of the rule that holds after exit code 0.
    pub(super) fn differences(&self) -> Vec<Violation> {
        let target = self.job.target(self.date);
        let mut differences = Vec::new();
        for (name, version) in &self.before.source {
            if !self.is_delivered(&target.join(name), version) {
                differences.push(("success without the current version", name.clone()));
            } else if self.job.kind == Kind::Move && self.after.source.contains_key(name) {
                differences.push(("success without the removal of a source", name.clone()));
            }
        }
        if self.job.deletes() {
            let names = self.after.destination.keys().filter_map(|path| path.strip_prefix(&target).ok());
            let extraneous = names.filter(|name| !self.before.source.contains_key(*name));
            differences.extend(extraneous.map(|name| ("success with an extraneous file", name.to_owned())));
        }
        differences
    }

    /// The violations of the rule that holds if a full disk has failed the run: a deletion has then made room in vain.
    pub(super) fn wasted_deletions(&self) -> Vec<Violation> {
        if self.job.options.contains(&"--delete-before") {
            return Vec::new();
        }
        let after = &self.after.destination;
        let deleted = self
            .before
            .destination
            .iter()
            .filter(|(path, old)| !after.contains_key(*path) && !holds(after, old));
        deleted.map(|(path, _)| ("a failed run has deleted a copy", path.clone())).collect()
    }

    /// Returns the rule that the run has broken at this file of the destination.
    fn judge_copy(&self, path: &Path, old: &Version) -> Option<&'static str> {
        let new = self.after.destination.get(path);
        let Ok(name) = path.strip_prefix(self.job.target(self.date)) else {
            // A second run of the same date may replace the backups of the first, as the command asks.
            let is_replaceable =
                self.job.backup_directory(self.date).is_some_and(|own| path.starts_with(own));
            let is_intact = new == Some(old) || is_replaceable && new.is_some();
            return (!is_intact).then_some("an earlier snapshot or backup is changed");
        };
        if self.job.kind == Kind::Collection {
            let has_only_grown = new.is_some_and(|new| new.content.starts_with(&old.content));
            return (!has_only_grown).then_some("collected data is overwritten");
        }
        if new.is_some_and(|new| new.content == old.content) {
            return None;
        }
        // The file is now gone or has other content, which needs a reason at the real source.
        let latest = self.latest.get(name);
        if old.is_foreign() {
            Some("an unrelated file is removed")
        } else if latest.is_some_and(|latest| latest.content == old.content) {
            Some("the copy of a last version is removed")
        } else if self.job.kind == Kind::Backups && !holds(&self.after.destination, old) {
            Some("a version has no backup")
        } else if let Some(new) = new {
            let is_current = latest.is_some_and(|latest| latest.content == new.content);
            (!is_current).then_some("a copy is neither old nor new")
        } else {
            (!self.job.deletes()).then_some("a copy is removed without --delete")
        }
    }

    fn is_delivered(&self, path: &Path, version: &Version) -> bool {
        let Some(copy) = self.after.destination.get(path) else { return false };
        if self.job.kind != Kind::Collection {
            return copy.content == version.content && copy.mode == version.mode;
        }
        // By its definition in rsync, `--append` skips a file whose copy is at least as long.
        let is_skipped =
            self.before.destination.get(path).is_some_and(|old| old.content.len() >= version.content.len());
        is_skipped || copy.content == version.content
    }
}

/// The copies that a job must neither replace nor accept. `--append` cannot continue one whose source starts with other
/// content, and a move keeps both files if only their content differs.
pub(super) fn conflicts(job: &Job, state: &State) -> Vec<PathBuf> {
    let has_diverged = |name: &&PathBuf| {
        let (source, Some(copy)) = (&state.source[*name], state.destination.get(*name)) else { return false };
        let is_namesake = source.modified == copy.modified && source.content.len() == copy.content.len();
        let is_protected = job.kind == Kind::Collection || job.kind == Kind::Move && is_namesake;
        is_protected && !source.content.starts_with(&copy.content)
    };
    state.source.keys().filter(has_diverged).cloned().collect()
}

fn holds(tree: &Tree, version: &Version) -> bool {
    tree.values().any(|file| file.content == version.content)
}

/// The files that were removed, changed or added.
fn changes<'a>(old: &'a Tree, new: &'a Tree) -> impl Iterator<Item = &'a PathBuf> {
    let added = new.keys().filter(|name| !old.contains_key(*name));
    old.keys().filter(|name| old.get(*name) != new.get(*name)).chain(added)
}
