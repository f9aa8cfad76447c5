//! Finds out whether other sources of a job contain the same path. As in rsync, directories merge, a directory takes
//! precedence over any other type, and otherwise the first source takes precedence. The walk queries every name. The
//! [index](super::name_index) names the sources that may have it, and a lookup in their directories decides.
use std::collections::VecDeque;
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstatat};

use super::name_index::{Holders, Kind, NameIndex, SEARCHED_SOURCES_MAX};
use super::roots::{OpenedSource, Source};
use super::source_listing::{SourceDirectories, open};
use crate::metadata::kind_of;
use crate::paths::beneath::Links;
use crate::paths::regular::is_same;
use crate::paths::selection::Selection;
use crate::paths::temp_name::split;
use crate::storage::mount_point;

/// The sources of a job.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    pub(crate) all: Vec<Source>,
    /// The listed paths of the sources that have any, by index.
    pub(crate) selections: Vec<Option<Arc<Selection>>>,
    /// The indexes of the sources, in the order in which they are walked.
    order: Vec<usize>,
    /// The number of sources that were started, including the current one.
    begun: usize,
    /// Whether each source was started, by index.
    is_begun: Vec<bool>,
    /// Some source has a list.
    pub(crate) has_lists: bool,
    index: NameIndex,
    /// The directory of the last queried path; `None` if there was no query since the current source started.
    parent: Option<(Vec<u8>, Holders)>,
    /// Recently searched directories, the newest first.
    opened: VecDeque<Opened>,
    /// File systems that are mounted inside a source are not sent.
    pub(crate) stays_on_file_systems: bool,
    /// The number of names that were looked up in other sources.
    #[cfg(test)]
    pub(crate) lookups: usize,
}

/// The entries of other sources that a search accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sought {
    Directory,
    Any,
}

/// An entry that another source has under the same path.
#[derive(Debug)]
pub(crate) struct Duplicate {
    /// The index of its source.
    pub(crate) source: usize,
    /// Its source precedes the current one.
    pub(crate) is_earlier: bool,
    pub(crate) stat: FileStat,
}

#[derive(Debug)]
struct Opened {
    source: usize,
    /// Relative to the destination.
    path: Vec<u8>,
    /// `None` if the directory is missing or unreadable in that source, in which case nothing in it is sent.
    directory: Option<OwnedFd>,
}

/// The number of directories that stay open for later queries.
const OPENED_MAX: usize = 2 * SEARCHED_SOURCES_MAX;

impl Sources {
    pub(crate) fn new(
        all: Vec<Source>,
        selections: Vec<Option<Selection>>,
        stays_on_file_systems: bool,
    ) -> Self {
        let selections = Vec::from_iter(selections.into_iter().map(|selection| selection.map(Arc::new)));
        let directories = SourceDirectories { sources: &all, selections: &selections, stays_on_file_systems };
        Self {
            order: (0..all.len()).collect(),
            is_begun: vec![false; all.len()],
            has_lists: selections.iter().any(Option::is_some),
            index: NameIndex::new(all.len(), &directories),
            all,
            selections,
            stays_on_file_systems,
            ..Self::default()
        }
    }

    /// Walks the sources in rsync's order. Sources without a name keep their order, and come first.
    pub(crate) fn sort_as_rsync(&mut self) {
        let rank = |source: &Source| {
            let Ok(OpenedSource::Entry(parent, name)) = source.open() else { return None };
            let stat = fstatat(&parent, &name[..], AtFlags::AT_SYMLINK_NOFOLLOW).ok()?;
            let is_directory = kind_of(&stat) == Some(Type::Directory);
            Some((is_directory, if is_directory { [&name[..], b"/"].concat() } else { name }))
        };
        self.order.sort_by_cached_key(|index| rank(&self.all[*index]));
    }

    /// Starts the next source.
    pub(crate) fn begin_next(&mut self) -> Option<Source> {
        let index = *self.order.get(self.begun)?;
        self.is_begun[index] = true;
        self.begun += 1;
        self.parent = None;
        Some(self.all[index].clone())
    }

    /// The source that is being walked.
    pub(crate) fn current(&self) -> Option<&Source> {
        self.order[..self.begun].last().map(|index| &self.all[*index])
    }

    /// The index of the source that is being walked.
    pub(crate) fn index(&self) -> usize {
        self.order[..self.begun].last().copied().unwrap_or(0)
    }

    /// The listed paths of the source that is being walked.
    pub(crate) fn selection(&self) -> Option<&Selection> {
        self.selections.get(self.index())?.as_deref()
    }

    /// Whether a source's list, if it has one, covers a path.
    pub(crate) fn selects(&self, source: usize, path: &[u8]) -> bool {
        self.selections.get(source).and_then(Option::as_ref).is_none_or(|selection| selection.covers(path))
    }

    /// Whether a source's list has this path, or a path below it.
    pub(crate) fn lists(&self, source: usize, path: &[u8]) -> bool {
        let selection = self.selections.get(source).and_then(Option::as_ref);
        selection.is_some_and(|selection| selection.leads_to_listed(path))
    }

    /// Finds a sent path in the first source that has it, as [`Source::locate`] does.
    pub(crate) fn locate(&self, path: &[u8], last: Links) -> Result<(OwnedFd, Vec<u8>), Errno> {
        let first = path.split(|byte| *byte == b'/').next().unwrap_or_default();
        let sources = self.candidates(first).filter(|index| self.selects(*index, path));
        let exists = |(parent, leaf): &(OwnedFd, Vec<u8>)| {
            fstatat(parent, &leaf[..], AtFlags::AT_SYMLINK_NOFOLLOW).is_ok()
        };
        sources.filter_map(|index| self.all[index].locate(path, last).ok()).find(exists).ok_or(Errno::ENOENT)
    }

    /// Records a path that the walk has found in the current source. Call this before [`Sources::next_rival`].
    pub(crate) fn note(&mut self, path: &[u8], is_directory: bool) {
        let (source, directory) = (self.index(), split(path).0);
        let Self { all, selections, stays_on_file_systems, index, parent, .. } = self;
        parent.take_if(|(previous, _)| previous != directory);
        let (_, holders) = parent.get_or_insert_with(|| {
            let directories =
                SourceDirectories { sources: all, selections, stays_on_file_systems: *stays_on_file_systems };
            (directory.to_vec(), index.enter(directory, &directories))
        });
        index.note(source, holders, path, if is_directory { Kind::Directory } else { Kind::Other });
    }

    /// The entry under the noted path in the first other source that has one, and whose index is at least `start`.
    pub(crate) fn next_rival(&mut self, path: &[u8], sought: Sought, mut start: usize) -> Option<Duplicate> {
        let kinds: &[Kind] = match sought {
            Sought::Directory => &[Kind::Directory],
            Sought::Any => &[Kind::Directory, Kind::Other],
        };
        let first = path.split(|byte| *byte == b'/').next().unwrap_or_default();
        let ((parent, leaf), spares_mounts) = (split(path), self.stays_on_file_systems);
        loop {
            let (_, holders) = self.parent.as_ref()?;
            let source = self.index.candidates(holders, path, kinds, start).next()?;
            start = source + 1;
            if source == self.index() || !may_have(&self.all[source], first) || !self.selects(source, path) {
                continue;
            }
            #[cfg(test)]
            {
                self.lookups += 1;
            }
            let Some(directory) = self.directory(source, parent) else { continue };
            let Ok(stat) = mount_point::status(directory, leaf, spares_mounts) else { continue };
            if sought == Sought::Any || kind_of(&stat) == Some(Type::Directory) {
                return Some(Duplicate { source, is_earlier: self.is_begun[source], stat });
            }
        }
    }

    /// Whether a source other than the current one can contain this top-level name.
    pub(crate) fn may_have_rival(&self, name: &[u8]) -> bool {
        self.all.iter().enumerate().any(|(index, source)| index != self.index() && may_have(source, name))
    }

    /// Whether `path` refers to this file in one of the sources that were started.
    pub(crate) fn has(&self, path: &[u8], file: &FileStat) -> bool {
        let first = path.split(|byte| *byte == b'/').next().unwrap_or_default();
        let (parent, leaf) = split(path);
        let open = |source| open(source, parent, None);
        let lookup = |source| fstatat(open(source)?, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).ok();
        let mut sources = self.candidates(first).map(|index| &self.all[index]);
        sources.any(|source| lookup(source).is_some_and(|found| is_same(&found, file)))
    }

    /// The indexes of the sources that can contain a path that starts with this component.
    fn candidates(&self, first: &[u8]) -> impl Iterator<Item = usize> {
        self.index.top_candidates(first).into_iter().filter(move |index| may_have(&self.all[*index], first))
    }

    /// The directory of a source that corresponds to a destination path.
    fn directory(&mut self, source: usize, path: &[u8]) -> Option<&OwnedFd> {
        let known = self.opened.iter().position(|opened| opened.source == source && opened.path == path);
        let index = known.unwrap_or_else(|| {
            let directories = SourceDirectories {
                sources: &self.all,
                selections: &self.selections,
                stays_on_file_systems: self.stays_on_file_systems,
            };
            let directory = directories.open(source, path);
            self.opened.truncate(OPENED_MAX - 1);
            self.opened.push_front(Opened { source, path: path.to_vec(), directory });
            0
        });
        self.opened[index].directory.as_ref()
    }
}

/// Whether a source can contain a path that starts with this component.
fn may_have(source: &Source, first: &[u8]) -> bool {
    let name = source.arrives_as();
    name.is_empty() || name == first
}
