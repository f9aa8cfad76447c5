//! A bounded set of changed paths. A path is sent with everything below it, so it replaces its descendants.
use std::collections::BTreeMap;
use std::ops::Range;

/// What has happened to a path. A transfer sends the path's current state, so only the last change matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// Only the attributes of a directory have changed.
    Attributes,
    /// The entry is new or has changed.
    Contents,
    /// The entry was deleted or moved away.
    Removed,
}

/// The paths, or everything if they would exceed the limit.
#[derive(Debug)]
pub(crate) struct ChangeSet {
    paths: BTreeMap<Vec<u8>, Change>,
    bytes: usize,
    bytes_max: usize,
    is_everything: bool,
}

impl ChangeSet {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { paths: BTreeMap::new(), bytes: 0, bytes_max, is_everything: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.is_everything && self.paths.is_empty()
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.is_everything
    }

    pub(crate) fn change_of(&self, path: &[u8]) -> Option<Change> {
        self.paths.get(path).copied()
    }

    pub(crate) fn insert(&mut self, path: &[u8], change: Change) {
        let covers = |path: &[u8]| matches!(self.change_of(path), Some(Change::Contents | Change::Removed));
        let mut ancestors = (0..path.len()).filter(|end| path[*end] == b'/').map(|end| &path[..end]);
        if self.is_everything || ancestors.any(covers) || change == Change::Attributes && covers(path) {
            return;
        }
        if change != Change::Attributes {
            for (descendant, _) in self.paths.extract_if(below(path), |_, _| true) {
                self.bytes -= cost(&descendant);
            }
        }
        if self.paths.insert(path.to_vec(), change).is_none() {
            self.bytes += cost(path);
        }
        if self.bytes > self.bytes_max {
            self.insert_everything();
        }
    }

    pub(crate) fn insert_everything(&mut self) {
        self.clear();
        self.is_everything = true;
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Removes and returns the paths with these changes.
    pub(crate) fn take(&mut self, changes: &[Change]) -> Vec<(Vec<u8>, Change)> {
        let taken: Vec<_> = self.paths.extract_if(.., |_, change| changes.contains(change)).collect();
        self.bytes -= taken.iter().map(|(path, _)| cost(path)).sum::<usize>();
        taken
    }
}

/// The paths below a directory, in byte order. `0` follows `/` in ASCII.
pub(crate) fn below(directory: &[u8]) -> Range<Vec<u8>> {
    [directory, b"/"].concat()..[directory, b"0"].concat()
}

/// The approximate memory of an entry.
fn cost(path: &[u8]) -> usize {
    path.len() + 64
}
