//! Decides which existing files a search may see, and opens them without following a symlink.
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use nix::sys::stat::{FileStat, fstat};

use crate::destination::dir_cache::Directory;
use crate::destination::listing::directory_status;
use crate::destination::target::Destination;
use crate::filters::{DirectoryRules, Filters, MergeFiles, Parent};
use crate::own_files::{OwnFiles, Reserved};
use crate::paths::beneath;
use crate::paths::beneath::Links;
use crate::paths::regular::open_regular;
use crate::paths::temp_name::split;
use crate::plan::fetch_scope::FetchScope;

/// The limits of one job's search.
#[derive(Debug)]
pub(super) struct Bounds {
    /// The files that the peer could also examine by announcing their names.
    readable: Option<FetchScope>,
    filters: Vec<Filters>,
    /// For each of `filters`, the rules of the directories above the destination. `None` if they cannot be read.
    above: Option<Vec<DirectoryRules>>,
    /// Consecutive candidates are usually in one directory.
    latest: Option<Arc<SearchedDirectory>>,
    pub(super) own_files: OwnFiles,
}

/// An open directory that no rule excludes.
#[derive(Debug)]
pub(super) struct SearchedDirectory {
    pub(super) descriptor: OwnedFd,
    path: Vec<u8>,
    rules: Vec<DirectoryRules>,
}

impl Bounds {
    pub(super) fn new(readable: Option<FetchScope>) -> Self {
        Self {
            readable,
            filters: Vec::new(),
            above: Some(Vec::new()),
            latest: None,
            own_files: OwnFiles::default(),
        }
    }

    pub(super) fn exclude(&mut self, filters: Filters, destination: &Destination) {
        match (destination.rules_above(&filters), &mut self.above) {
            (Ok(rules), Some(above)) => above.push(rules),
            _ => self.above = None,
        }
        self.filters.push(filters);
    }

    pub(super) fn is_readable(&self, path: &[u8]) -> bool {
        self.readable.as_ref().is_some_and(|scope| scope.requests_file(path))
    }

    pub(super) fn excludes(&self, parent: &SearchedDirectory, path: &[u8], is_directory: bool) -> bool {
        self.filters
            .iter()
            .zip(&parent.rules)
            .any(|(filters, rules)| filters.exclude_in(rules, path, Parent::Kept, || is_directory))
    }

    /// Opens a directory if it is on the file system of `root`. Another one may be slow or full of snapshots.
    pub(super) fn open_directory(&mut self, root: &Directory, path: &[u8]) -> Option<Arc<SearchedDirectory>> {
        if self.latest.as_ref().is_none_or(|latest| latest.path != path) {
            let top = beneath::walk(root, &[], Links::Refuse).ok()?;
            let mut directory = self.enter(top, b"", self.above.as_ref()?)?;
            for end in (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/'))) {
                let child = &path[..end];
                if self.excludes(&directory, child, true) {
                    return None;
                }
                let opened = beneath::open_inside(&directory.descriptor, split(child).1).ok()?;
                directory = self.enter(opened, child, &directory.rules)?;
            }
            let is_same_system = fstat(&directory.descriptor).ok()?.st_dev == root.inode.0;
            self.latest = is_same_system.then(|| Arc::new(directory));
        }
        self.latest.clone()
    }

    pub(super) fn open_file(&mut self, root: &Directory, path: &[u8]) -> Option<(OwnedFd, FileStat)> {
        let (parent, leaf) = split(path);
        let parent =
            self.open_directory(root, parent).filter(|parent| !self.excludes(parent, path, false))?;
        if self.own_files.reserves(&parent.descriptor, leaf) == Some(Reserved::Own) {
            return None;
        }
        open_regular(&parent.descriptor, leaf).filter(|(_, stat)| !self.own_files.contains(stat))
    }

    fn enter(
        &self,
        descriptor: OwnedFd,
        path: &[u8],
        inherited: &[DirectoryRules],
    ) -> Option<SearchedDirectory> {
        if !self.own_files.is_empty() && self.own_files.contains(&directory_status(&descriptor).ok()?) {
            return None;
        }
        let read =
            |(filters, rules): (&Filters, _)| filters.enter(rules, &descriptor, path, MergeFiles::All).ok();
        let rules = self.filters.iter().zip(inherited).map(read).collect::<Option<_>>()?;
        Some(SearchedDirectory { descriptor, path: path.to_vec(), rules })
    }
}
