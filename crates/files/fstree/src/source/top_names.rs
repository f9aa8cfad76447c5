//! An index of the names that each source puts at the top of the destination. Without it, a job with thousands of
//! sources would look up every such name in all of them.
use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use nix::dir::Dir;

use super::roots::{OpenedSource, Source};
use crate::paths::selection::Selection;

/// The index. It may name a source that lacks a name, so the caller still looks the name up.
#[derive(Debug, Default)]
pub(super) struct TopNames {
    /// The hash of a name, and the index of a source that has it.
    pairs: BTreeSet<(u64, usize)>,
    /// The sources whose names are unknown.
    unindexed: Vec<usize>,
    hasher: RandomState,
}

impl TopNames {
    pub(super) fn new(sources: &[Source], selections: &[Option<Arc<Selection>>]) -> Self {
        let mut names = Self::default();
        for (index, source) in sources.iter().enumerate() {
            let selection = selections.get(index).and_then(Option::as_deref);
            if sources.len() < SOURCES_MIN || names.add_source(index, source, selection).is_none() {
                names.unindexed.push(index);
            }
        }
        names
    }

    /// The sources that may have a name, in ascending order.
    pub(super) fn candidates(&self, name: &[u8]) -> Vec<usize> {
        let hash = self.hasher.hash_one(name);
        let indexed = self.pairs.range((hash, 0)..=(hash, usize::MAX)).map(|(_, index)| index);
        let mut candidates = Vec::from_iter(indexed.chain(&self.unindexed).copied());
        candidates.sort_unstable();
        candidates.dedup();
        candidates
    }

    /// Records a name that the walk has found. It may be newer than the index, and later sources must yield to it.
    pub(super) fn note(&mut self, index: usize, name: &[u8]) {
        if let Err(position) = self.unindexed.binary_search(&index)
            && self.insert(index, name).is_none()
        {
            self.unindexed.insert(position, index);
        }
    }

    /// Returns `None` if the source cannot be listed, or if the index is full.
    fn add_source(&mut self, index: usize, source: &Source, selection: Option<&Selection>) -> Option<()> {
        if !source.arrives_as().is_empty() {
            return self.insert(index, source.arrives_as());
        }
        if let Some(selection) = selection.filter(|selection| !selection.lists(b"")) {
            let mut below = selection.place(b"").below;
            while let Some(name) = selection.next_child(&mut below, 0) {
                self.insert(index, &name)?;
            }
            return Some(());
        }
        let Ok(OpenedSource::Contents(directory)) = source.open() else { return None };
        let mut entries = Dir::from_fd(directory).ok()?.into_iter();
        entries.try_for_each(|entry| self.insert(index, entry.ok()?.file_name().to_bytes()))
    }

    /// Returns `None` if the index is full.
    fn insert(&mut self, index: usize, name: &[u8]) -> Option<()> {
        let pair = (self.hasher.hash_one(name), index);
        if self.pairs.len() < PAIRS_MAX {
            self.pairs.insert(pair);
        }
        self.pairs.contains(&pair).then_some(())
    }
}

/// Fewer sources are cheap to search, so their job does not wait for the index.
const SOURCES_MIN: usize = 32;
/// A full index takes about 60 MB.
const PAIRS_MAX: usize = 1 << 21;
