//! The listed paths of one source, from `--files-from` or `--relative`. They are sorted so that the paths below each
//! directory form a range, which lets the walk treat the list as a tree.
use std::cmp::Ordering;
use std::fmt::Debug;
use std::ops::Range;

use dwcp_abi::wire::{ListRecord, list_records};

use super::beneath;
use super::beneath::Links;
use super::temp_name::Escaped;

/// The sorted paths.
#[derive(Debug, Default)]
pub struct Selection(Vec<Listed>);

#[derive(Debug)]
struct Listed {
    /// Without empty components and `.`; empty for the source itself.
    path: Vec<u8>,
    has_trailing_slash: bool,
    /// It is written as `./PATH`.
    starts_with_dot: bool,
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
    pub fn parse(lists: &[u8], sources: usize) -> Result<Vec<Option<Self>>, String> {
        let mut selections: Vec<Option<Self>> = std::iter::repeat_with(|| None).take(sources).collect();
        for record in list_records(lists) {
            let (source, listed) =
                match record.map_err(|error| format!("the job's lists cannot be used: {error}"))? {
                    ListRecord::Rule(_)
                    | ListRecord::RuleText(_)
                    | ListRecord::Source(_)
                    | ListRecord::DigestBytes(_)
                    | ListRecord::TempDir(_)
                    | ListRecord::UserMap(_)
                    | ListRecord::GroupMap(_) => continue,
                    ListRecord::Selection(source) => (source, None),
                    ListRecord::Path(listed) => (listed.source, Some(Listed::parse(listed.path)?)),
                };
            let selection = selections.get_mut(usize::from(source)).ok_or("a list belongs to no source")?;
            selection.get_or_insert_default().0.extend(listed);
        }
        selections.iter_mut().flatten().for_each(Self::sort);
        Ok(selections)
    }

    /// The selection of a whole source that arrives under `name`. An empty name means the source's contents.
    pub(crate) fn of_source(name: &[u8]) -> Self {
        Self(vec![Listed {
            path: name.to_vec(),
            has_trailing_slash: name.is_empty(),
            starts_with_dot: false,
        }])
    }

    /// The paths that a job lists for any of its sources.
    pub(crate) fn of_job(lists: &[u8]) -> Result<Self, String> {
        Ok(Self::union(Self::parse(lists, usize::from(u16::MAX) + 1)?.into_iter().flatten()))
    }

    /// The paths that any of the selections lists.
    pub(crate) fn union(selections: impl Iterator<Item = Self>) -> Self {
        let mut union = Self(selections.flat_map(|selection| selection.0).collect());
        union.sort();
        union
    }

    /// Sorts the paths and removes duplicates. A path with a trailing slash selects more, so it is the one that stays.
    fn sort(&mut self) {
        self.0
            .sort_by(|a, b| compare(&a.path, &b.path).then(b.has_trailing_slash.cmp(&a.has_trailing_slash)));
        self.0.dedup_by(|later, first| {
            let is_duplicate = later.path == first.path;
            first.starts_with_dot |= is_duplicate && later.starts_with_dot;
            is_duplicate
        });
    }

    /// The place of a path; the empty path is the source itself. `Found` if neither it nor anything below it is listed.
    pub(crate) fn place(&self, path: &[u8]) -> Place {
        let start = self.0.partition_point(|listed| compare(&listed.path, path).is_lt());
        let end = start + self.0[start..].partition_point(|listed| contains(path, &listed.path));
        match self.0[start..end].first() {
            Some(first) if first.path == path => {
                let naming = if first.has_trailing_slash { Naming::Contents } else { Naming::Listed };
                Place { naming, below: start + 1..end }
            }
            None if !path.is_empty() => Place::default(),
            Some(_) | None => Place { naming: Naming::Implied, below: start..end },
        }
    }

    /// Removes the first child of a directory from `below`, and returns its path and place.
    pub(crate) fn next_child(
        &self,
        below: &mut Range<usize>,
        parent_length: usize,
    ) -> Option<(&[u8], Place)> {
        let path = &self.0[below.clone()].first()?.path;
        let slash = path.iter().skip(parent_length + 1).position(|byte| *byte == b'/');
        let child = &path[..slash.map_or(path.len(), |at| parent_length + 1 + at)];
        let place = self.place(child);
        below.start = place.below.end;
        Some((child, place))
    }

    /// Whether a path is listed, leads to a listed path, or lies below one.
    pub(crate) fn covers(&self, path: &[u8]) -> bool {
        self.place(path).naming != Naming::Found || self.listed_ancestor(path).is_some()
    }

    /// Whether a path is written as `./PATH`. As in rsync, the destination then gets the source directory's metadata.
    pub(crate) fn names_root(&self) -> bool {
        self.0.iter().any(|listed| listed.starts_with_dot)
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
    pub(crate) fn path(&self, index: usize) -> &[u8] {
        &self.0[index].path
    }
}

impl Listed {
    fn parse(text: &[u8]) -> Result<Self, String> {
        let components = beneath::components(text, Links::Refuse)
            .ok_or_else(|| format!("the relative path '{}' must not contain `..`", Escaped(text)))?;
        Ok(Self {
            path: components.join(&b'/'),
            has_trailing_slash: beneath::names_directory(text),
            starts_with_dot: text.starts_with(b"./"),
        })
    }
}

/// Orders paths by components, so that a directory's descendants follow it directly.
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let rank = |byte: &u8| if *byte == b'/' { 0 } else { *byte };
    one.iter().map(rank).cmp(other.iter().map(rank))
}

/// Whether `path` is `directory` or lies below it.
fn contains(directory: &[u8], path: &[u8]) -> bool {
    directory.is_empty() || path.strip_prefix(directory).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
}
