//! Applies the filter rules during a walk, including those of per-directory merge files.
use std::fmt::Debug;

use super::{Item, Walk};
use crate::error::EntryError;
use crate::filters::{DirectoryRules, MergeFiles, Parent};
use crate::paths::beneath;
use crate::paths::beneath::Links;
use crate::paths::temp_name::split;
use crate::source::roots::{Base, OpenedSource, Source};

/// The rules of a directory in another source. Consecutive names usually have the same directory.
#[derive(Debug)]
pub(super) struct RivalRules {
    source: usize,
    path: Vec<u8>,
    /// `None` if that source does not send the directory's entries.
    rules: Option<DirectoryRules>,
}

impl Walk {
    /// The rules of the directory that holds the current name.
    pub(super) fn rules(&self) -> &DirectoryRules {
        self.stack.last().map_or(&self.top_rules, |frame| &frame.scope.rules)
    }

    pub(super) fn excludes_current(&self, is_directory: impl FnOnce() -> bool) -> bool {
        self.filters.exclude_in(self.rules_for_name(), &self.path, Parent::Kept, is_directory)
    }

    /// Whether a merge file includes an item that is excluded all the same, because a fetch distrusts that file.
    pub(super) fn overrules_merge_file(&self, item: &Item) -> bool {
        self.filters
            .is_included_by_distrusted_file(self.rules_for_name(), &self.path, || self.is_directory(item))
    }

    /// As in rsync, the merge files beside and above a source apply to its contents, but not to its own name.
    fn rules_for_name(&self) -> &DirectoryRules {
        let parent = self.stack.last().map(|frame| &frame.scope);
        let parent =
            parent.filter(|scope| self.merge_files(self.sources.index(), &scope.path) == MergeFiles::All);
        parent.map_or(self.filters.before_merge_files(), |scope| &scope.rules)
    }

    /// The merge files that are read in a directory of a source. As in rsync, a source directory that only leads to
    /// listed paths counts as their parent, and not as a part of the transfer.
    pub(super) fn merge_files(&self, source: usize, directory: &[u8]) -> MergeFiles {
        // A watch, which always has this flag, lists the changed paths of a source that is sent whole.
        if !directory.is_empty() || !self.plan.names_listed_paths() {
            return MergeFiles::All;
        }
        let selection = self.sources.selections.get(source).and_then(Option::as_ref);
        if selection.is_some_and(|listed| !listed.lists(b"")) {
            MergeFiles::OfParents
        } else {
            MergeFiles::All
        }
    }

    /// Whether a path is a source, or lies directly in a source directory that only leads to listed paths.
    fn is_top_name(&self, source: usize, path: &[u8]) -> bool {
        self.sources.all[source].arrives_as() == path
            || self.merge_files(source, split(path).0) == MergeFiles::OfParents
    }

    /// The rules that a source inherits from the directories above it.
    pub(super) fn rules_above(
        &self,
        source: &Source,
        opened: &OpenedSource,
    ) -> Result<DirectoryRules, EntryError> {
        let export = match &source.base {
            Base::Local | Base::Restricted(_) | Base::Provided(_) => None,
            Base::Export(export) | Base::PrivilegedExport(export) => Some(&**export),
        };
        let mut root = beneath::components(&source.path, Links::Follow).unwrap_or_default();
        let OpenedSource::Entry(parent, _) = opened else {
            return self.filters.rules_above(export, &root, &self.own_files);
        };
        // The root of the transfer is the directory that holds the source.
        root.pop();
        self.filters.enter(
            &self.filters.rules_above(export, &root, &self.own_files)?,
            parent,
            b"",
            MergeFiles::OfParents,
        )
    }

    /// Whether another source excludes the current path. Each source has its own merge files.
    pub(super) fn is_excluded_in_source(&mut self, source: usize, is_directory: bool) -> bool {
        if !self.filters.has_merges() {
            return self.excludes_current(|| is_directory);
        }
        if self.is_top_name(source, &self.path) {
            return self.filters.exclude_in(
                self.filters.before_merge_files(),
                &self.path,
                Parent::Kept,
                || is_directory,
            );
        }
        let parent = split(&self.path).0;
        if !self.rival_rules.as_ref().is_some_and(|known| known.source == source && known.path == parent) {
            let rules = self.rules_in_source(source, parent);
            self.rival_rules = Some(RivalRules { source, path: parent.to_vec(), rules });
        }
        let rules = self.rival_rules.as_ref().and_then(|known| known.rules.as_ref());
        rules.is_none_or(|rules| self.filters.exclude_in(rules, &self.path, Parent::Kept, || is_directory))
    }

    fn rules_in_source(&self, index: usize, path: &[u8]) -> Option<DirectoryRules> {
        let source = &self.sources.all[index];
        let opened = source.open().ok()?;
        let mut rules = self.rules_above(source, &opened).ok()?;
        let mut directory = match opened {
            OpenedSource::Contents(root) => {
                rules = self.filters.enter(&rules, &root, b"", self.merge_files(index, b"")).ok()?;
                root
            }
            OpenedSource::Entry(root, _) => root,
        };
        for end in (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/'))) {
            let ancestor = &path[..end];
            if !self.is_top_name(index, ancestor)
                && self.filters.exclude_in(&rules, ancestor, Parent::Kept, || true)
            {
                return None;
            }
            directory = beneath::open_inside(&directory, split(ancestor).1).ok()?;
            rules = self.filters.enter(&rules, &directory, ancestor, MergeFiles::All).ok()?;
        }
        Some(rules)
    }
}
