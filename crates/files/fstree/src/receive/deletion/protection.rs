//! The filter rules that protect entries from deletion, including those of the destination's per-directory merge files.
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;

use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::target::Destination;
use crate::error::EntryError;
use crate::filters::{DirectoryRules, Filters, FirstVersions, MergeFiles, Parent};

/// A receiver's rules.
#[derive(Debug)]
pub(crate) struct Protection {
    pub(crate) filters: Filters,
    /// The rules of the directories above the destination. An error matters only if the job deletes something.
    above: Result<DirectoryRules, EntryError>,
    /// The destination's own merge files apply if the sender reads those of the corresponding directory.
    pub(crate) root_files: MergeFiles,
    /// The rules of the directory of the latest entry.
    arriving: RuleCache,
    pub(crate) first_versions: FirstVersions,
}

/// The rules of the last directory and its ancestors, with their paths. Deletion visits siblings one after the other.
#[derive(Debug, Default)]
pub(crate) struct RuleCache(Vec<(Vec<u8>, DirectoryRules)>);

impl Protection {
    pub(crate) fn new(
        filters: Filters,
        root_files: MergeFiles,
        destination: &Destination,
        journal: Option<PathBuf>,
    ) -> Self {
        let first_versions = FirstVersions::new(journal);
        let above = destination.rules_above(&filters).map(|rules| rules.remembering(first_versions.clone()));
        Self { filters, above, root_files, arriving: RuleCache::default(), first_versions }
    }

    /// Reads the merge files of a directory before an entry can replace one of them. The job then deletes no more than
    /// its dry run, which sees only these versions.
    pub(crate) fn remember_rules(
        &mut self,
        destination: &Destination,
        directories: &mut Directories,
        path: &[u8],
    ) {
        let Some(root) = destination.opened() else { return };
        if !self.filters.has_merges() {
            return;
        }
        let mut cache = std::mem::take(&mut self.arriving);
        // A missing directory has no rules, and the deletion reports any other error.
        drop(self.rules_at(root, directories, path, &mut cache));
        self.arriving = cache;
    }

    /// The rules for the entries of the directory at `path`.
    pub(crate) fn rules_at(
        &self,
        root: &Arc<Directory>,
        directories: &mut Directories,
        path: &[u8],
        cache: &mut RuleCache,
    ) -> Result<DirectoryRules, EntryError> {
        let mut rules = self.above.clone()?;
        if !self.filters.has_merges() {
            return Ok(rules);
        }
        for (depth, ancestor) in ancestors(path).enumerate() {
            if let Some((_, cached)) = cache.0.get(depth).filter(|(known, _)| known == ancestor) {
                rules = cached.clone();
                continue;
            }
            let directory = directories.open(root, ancestor, MkdirPolicy::Refuse)?;
            let files = if depth == 0 { self.root_files } else { MergeFiles::All };
            rules = self.filters.enter(&rules, &*directory, ancestor, files)?;
            cache.0.truncate(depth);
            cache.0.push((ancestor.to_vec(), rules.clone()));
        }
        Ok(rules)
    }

    /// Whether the directory at `path` or one of its ancestors is protected. The job may not have sent them.
    pub(crate) fn protects_directory(
        &self,
        root: &Arc<Directory>,
        directories: &mut Directories,
        path: &[u8],
        cache: &mut RuleCache,
    ) -> Result<bool, EntryError> {
        for (parent, child) in ancestors(path).zip(ancestors(path).skip(1)) {
            let rules = self.rules_at(root, directories, parent, cache)?;
            if self.filters.exclude_in(&rules, child, Parent::Kept, || true) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The empty path, and then each longer prefix of `path` that ends with a component.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/')));
    std::iter::once(0).chain(ends).map(|end| &path[..end])
}
