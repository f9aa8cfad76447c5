//! A bounded set of changed paths. A path is sent with everything below it, so it replaces its descendants.
use std::collections::BTreeMap;
use std::ops::Range;

/// What has happened to a path. A transfer sends the path's current state, so only the last change matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// Only the entry's attributes have changed.
    Attributes,
    /// The file may have been written, but it has kept its name.
    Written,
    /// The entry is new, or has taken the place of another.
    Contents,
    /// The entry was deleted or moved away.
    Removed,
}

/// The paths and their changes.
#[derive(Debug)]
pub(crate) struct ChangeSet {
    paths: BTreeMap<Vec<u8>, Change>,
    bytes: usize,
    bytes_max: usize,
}

/// The paths have exceeded the limit, and the set has dropped all of them.
#[derive(Debug)]
pub(crate) struct Overflow;

impl ChangeSet {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { paths: BTreeMap::new(), bytes: 0, bytes_max }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    pub(crate) fn is_half_full(&self) -> bool {
        self.bytes >= self.bytes_max / 2
    }

    pub(crate) fn change_of(&self, path: &[u8]) -> Option<Change> {
        self.paths.get(path).copied()
    }

    /// Whether the set has this path, one of its ancestors or one of its descendants.
    pub(crate) fn overlaps(&self, path: &[u8]) -> bool {
        if path.is_empty() {
            return !self.is_empty();
        }
        let has_descendant = self.paths.range(below(path)).next().is_some();
        has_descendant || ancestors(path).chain([path]).any(|listed| self.paths.contains_key(listed))
    }

    pub(crate) fn insert(&mut self, path: &[u8], change: Change) -> Result<(), Overflow> {
        let covers = |path: &[u8]| matches!(self.change_of(path), Some(Change::Contents | Change::Removed));
        let change = match (self.change_of(path), change) {
            _ if ancestors(path).any(covers) => return Ok(()),
            (Some(_), Change::Attributes) => return Ok(()),
            (Some(Change::Contents | Change::Removed), Change::Written) => Change::Contents,
            _ => change,
        };
        if matches!(change, Change::Contents | Change::Removed) {
            for (descendant, _) in self.paths.extract_if(below(path), |_, _| true) {
                self.bytes -= cost(&descendant);
            }
        }
        if self.paths.insert(path.to_vec(), change).is_none() {
            self.bytes += cost(path);
        }
        if self.bytes > self.bytes_max {
            *self = Self::new(self.bytes_max);
            return Err(Overflow);
        }
        Ok(())
    }

    pub(crate) fn has(&self, is_wanted: impl Fn(Change) -> bool) -> bool {
        self.paths.values().copied().any(is_wanted)
    }

    /// Removes and returns the wanted paths.
    pub(crate) fn take(&mut self, is_wanted: impl Fn(&[u8], Change) -> bool) -> Vec<(Vec<u8>, Change)> {
        let taken: Vec<_> = self.paths.extract_if(.., |path, change| is_wanted(path, *change)).collect();
        self.bytes -= taken.iter().map(|(path, _)| cost(path)).sum::<usize>();
        taken
    }
}

/// The paths below a directory, in byte order. `0` follows `/` in ASCII.
pub(crate) fn below(directory: &[u8]) -> Range<Vec<u8>> {
    [directory, b"/"].concat()..[directory, b"0"].concat()
}

pub(crate) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len()).filter(|end| path[*end] == b'/').map(|end| &path[..end])
}

/// The approximate memory of an entry.
fn cost(path: &[u8]) -> usize {
    path.len() + 64
}
