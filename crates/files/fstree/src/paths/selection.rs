//! The listed paths of one source, from `--files-from` or `--relative`. They are sorted so that the paths below each
//! directory form a range, which lets the walk treat the list as a tree.
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use dwcp_abi::wire::{ALL_SOURCES, LISTED_WITH_DOT, LISTED_WITH_SLASH, ListRecord, list_records};
use dwcp_outcome::Cause;

use super::beneath;
use super::beneath::Links;
use super::temp_name::Escaped;
use crate::long_list::LongList;
use crate::long_list::keys::{Keys, key_of, path_of};
use crate::sync_spec::SyncSpec;

/// The sorted paths.
#[derive(Debug)]
pub struct Selection {
    table: Table,
    /// The index with which its keys start.
    source: u16,
    /// The positions of its keys in the table.
    positions: Range<usize>,
    /// A path is written as `./PATH`.
    names_root: bool,
}

/// The sorted keys of all sources of a job.
#[derive(Debug, Clone)]
enum Table {
    Short(Arc<Keys>),
    Long(Arc<LongList>),
}

/// How an entry became part of the job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Naming {
    /// The walk found it in its directory.
    #[default]
    Found,
    /// It is a directory on the way to a listed path.
    Implied,
    /// It is listed.
    Listed,
    /// It is listed with a trailing slash, or it is a source whose contents are sent.
    Contents,
}

/// An entry's place in a selection.
#[derive(Debug, Clone, Default)]
pub(crate) struct Place {
    pub(crate) naming: Naming,
    /// The listed paths below it.
    pub(crate) below: Range<usize>,
}

impl Selection {
    /// The selection of each of a job's sources; `None` for a source that is sent whole.
    ///
    /// # Errors
    /// A message that names the invalid path or record.
    pub fn parse(sync: &SyncSpec, sources: usize) -> Result<Vec<Option<Self>>, String> {
        let (table, has_list) = match &sync.long_list {
            Some(list) if list.sources != sources => {
                return Err(format!(
                    "the list of paths is for {} sources, but the job has {sources}",
                    list.sources
                ));
            }
            Some(list) => (Table::Long(Arc::clone(list)), vec![true; sources]),
            None => {
                let (keys, has_list) = read_lists(&sync.lists, sources, |source| source)?;
                (Table::sorted(keys), has_list)
            }
        };
        let selection =
            |(source, has_list): (usize, bool)| has_list.then(|| Self::new(table.clone(), source as u16));
        Ok(has_list.into_iter().enumerate().map(selection).collect())
    }

    /// The paths of one source in a long list.
    #[must_use]
    pub fn of_long_list(list: &Arc<LongList>, source: u16) -> Self {
        Self::new(Table::Long(Arc::clone(list)), source)
    }

    /// The paths that a job lists for any of its sources.
    pub(crate) fn of_job(sync: &SyncSpec) -> Result<Self, String> {
        match &sync.long_list {
            Some(list) => Ok(Self::of_long_list(list, if list.sources > 1 { ALL_SOURCES } else { 0 })),
            None => {
                let (keys, _) = read_lists(&sync.lists, usize::from(u16::MAX) + 1, |_| ALL_SOURCES)?;
                Ok(Self::new(Table::sorted(keys), ALL_SOURCES))
            }
        }
    }

    /// The paths that a job lists, and its sources that have no list. Each source arrives under one of `names`.
    pub(crate) fn of_job_and_names(sync: &SyncSpec, names: &[&[u8]]) -> Result<Self, String> {
        // With a long list, no source is sent whole.
        if sync.long_list.is_some() {
            return Self::of_job(sync);
        }
        let (keys, has_list) = read_lists(&sync.lists, names.len(), |_| ALL_SOURCES)?;
        let whole = names.iter().zip(has_list).filter(|(_, has_list)| !has_list).map(|(name, _)| *name);
        Ok(Self::with_names(keys, whole))
    }

    /// The whole sources that arrive under these names.
    pub(crate) fn of_names(names: &[&[u8]]) -> Self {
        Self::with_names(Keys::default(), names.iter().copied())
    }

    /// An empty name means a source's contents.
    fn with_names<'a>(mut keys: Keys, names: impl Iterator<Item = &'a [u8]>) -> Self {
        for name in names {
            keys.push(&key_of(ALL_SOURCES, name), if name.is_empty() { LISTED_WITH_SLASH } else { 0 });
        }
        Self::new(Table::sorted(keys), ALL_SOURCES)
    }

    fn new(table: Table, source: u16) -> Self {
        let start_of = |source: u16| table.count_before(&source.to_be_bytes());
        let positions = start_of(source)..source.checked_add(1).map_or_else(|| table.count(), start_of);
        let names_root = match &table {
            Table::Short(keys) => {
                positions.clone().filter_map(|at| keys.get(at)).any(|(_, flags)| flags & LISTED_WITH_DOT != 0)
            }
            Table::Long(list) => list.dotted.contains(&source),
        };
        Self { table, source, positions, names_root }
    }

    /// The place of a path; the empty path is the source itself. `Found` if neither it nor anything below it is listed.
    pub(crate) fn place(&self, path: &[u8]) -> Place {
        let mut key = key_of(self.source, path);
        let mut range = self.positions.clone();
        if !path.is_empty() {
            range.start = self.table.count_before(&key);
            // The keys below the path continue with a NUL, and all later ones with a greater byte.
            key.push(1);
            range.end = self.table.count_before(&key);
            key.pop();
            if range.is_empty() {
                return Place::default();
            }
        }
        match self.table.with_entry(range.start, |first, flags| (first == key).then_some(flags)).flatten() {
            Some(flags) => {
                let naming = if flags & LISTED_WITH_SLASH == 0 { Naming::Listed } else { Naming::Contents };
                Place { naming, below: range.start + 1..range.end }
            }
            None => Place { naming: Naming::Implied, below: range },
        }
    }

    /// Removes the first child of a directory from `below`, and returns its path.
    pub(crate) fn next_child(&self, below: &mut Range<usize>, parent_length: usize) -> Option<Vec<u8>> {
        let mut child = self.path(below.next()?);
        if self.is_unreadable() {
            below.start = below.end;
            return None;
        }
        if let Some(slash) = child.iter().skip(parent_length + 1).position(|byte| *byte == b'/') {
            child.truncate(parent_length + 1 + slash);
        }
        below.start = below.start.max(self.place(&child).below.end);
        Some(child)
    }

    /// Whether a lookup has failed. All paths then seem to be unlisted.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.check().is_err()
    }

    /// See [`LongList::check`].
    pub(crate) fn check(&self) -> Result<(), Cause> {
        match &self.table {
            Table::Short(_) => Ok(()),
            Table::Long(list) => list.check(),
        }
    }

    /// Whether a path is listed, or leads to a listed path.
    #[must_use]
    pub fn leads_to_listed(&self, path: &[u8]) -> bool {
        self.place(path).naming != Naming::Found
    }

    /// Whether a path is listed, leads to a listed path, or lies below one.
    #[must_use]
    pub fn covers(&self, path: &[u8]) -> bool {
        self.leads_to_listed(path) || self.listed_ancestor(path).is_some()
    }

    /// Whether a path is written as `./PATH`. As in rsync, the destination then gets the source directory's metadata.
    pub(crate) fn names_root(&self) -> bool {
        self.names_root
    }

    /// Whether a path below the destination is part of the job only because it leads to a listed path.
    pub(crate) fn implies(&self, path: &[u8]) -> bool {
        !path.is_empty() && self.place(path).naming == Naming::Implied && self.listed_ancestor(path).is_none()
    }

    /// The nearest listed directory above a path.
    pub(crate) fn listed_ancestor<'a>(&self, path: &'a [u8]) -> Option<&'a [u8]> {
        let ends = (0..path.len()).filter(|end| *end == 0 || path[*end] == b'/');
        ends.map(|end| &path[..end]).rfind(|ancestor| self.lists(ancestor))
    }

    /// Whether a path itself is listed.
    pub(crate) fn lists(&self, path: &[u8]) -> bool {
        matches!(self.place(path).naming, Naming::Listed | Naming::Contents)
    }

    /// The listed path with an index from [`Place::below`].
    pub(crate) fn path(&self, index: usize) -> Vec<u8> {
        self.table.with_entry(index, |key, _| path_of(key)).unwrap_or_default()
    }
}

impl Table {
    fn sorted(mut keys: Keys) -> Self {
        keys.sort();
        Self::Short(Arc::new(keys))
    }

    fn count(&self) -> usize {
        match self {
            Self::Short(keys) => keys.count(),
            Self::Long(list) => list.count(),
        }
    }

    fn count_before(&self, key: &[u8]) -> usize {
        match self {
            Self::Short(keys) => keys.count_before(key),
            Self::Long(list) => list.count_before(key),
        }
    }

    fn with_entry<T>(&self, position: usize, visit: impl FnOnce(&[u8], u8) -> T) -> Option<T> {
        match self {
            Self::Short(keys) => keys.get(position).map(|(key, flags)| visit(key, flags)),
            Self::Long(list) => list.with_entry(position, visit),
        }
    }
}

/// Returns the unsorted keys of the paths in a job's lists, and whether each source has a list. `index` gives the index
/// with which the keys of a source start.
fn read_lists(lists: &[u8], sources: usize, index: impl Fn(u16) -> u16) -> Result<(Keys, Vec<bool>), String> {
    let mut keys = Keys::default();
    let mut has_list = vec![false; sources];
    for record in list_records(lists) {
        let source = match record.map_err(|error| format!("the job's lists cannot be used: {error}"))? {
            ListRecord::Rule(_)
            | ListRecord::RuleText(_)
            | ListRecord::Source(_)
            | ListRecord::Snapshot(_)
            | ListRecord::Schedule(_)
            | ListRecord::DigestBytes(_)
            | ListRecord::TempDir(_)
            | ListRecord::UserMap(_)
            | ListRecord::GroupMap(_) => continue,
            // Without its list, the job would send everything.
            ListRecord::LongList(_) => return Err("the job's long list of paths is missing".to_owned()),
            ListRecord::Selection(source) => source,
            ListRecord::Path(listed) => {
                let (key, flags) = parse_listed(index(listed.source), listed.path)?;
                keys.push(&key, flags);
                listed.source
            }
        };
        *has_list.get_mut(usize::from(source)).ok_or("a list belongs to no source")? = true;
    }
    Ok((keys, has_list))
}

/// The key and the flags of a path as the user has written it.
pub(crate) fn parse_listed(source: u16, text: &[u8]) -> Result<(Vec<u8>, u8), String> {
    let components = beneath::components(text, Links::Refuse)
        .ok_or_else(|| format!("the relative path '{}' must not contain `..`", Escaped(text)))?;
    let slash = if beneath::names_directory(text) { LISTED_WITH_SLASH } else { 0 };
    let dot = if text.starts_with(b"./") { LISTED_WITH_DOT } else { 0 };
    Ok((key_of(source, &components.join(&b'/')), slash | dot))
}
