//! An index of the names in the directories that many sources share. Each source's directory is listed once, when the
//! walk first needs it. Without the index, the walk would look up every name of such a directory in all these sources.
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};

use crate::paths::temp_name::split;

/// Whether a name is a directory. Only directories merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    Other,
}

/// Reads directories for the index.
pub(super) trait Lister {
    /// Visits the path and the kind of each name that a source has in a directory. Returns `None` if the names are
    /// unknown, or if `visit` has returned `None`.
    fn list(&self, source: usize, directory: &[u8], visit: &mut Visit<'_>) -> Option<()>;
}

pub(super) type Visit<'a> = dyn FnMut(&[u8], Kind) -> Option<()> + 'a;

/// The index. It may name a source that lacks a path, so the caller still looks the path up.
#[derive(Debug, Default)]
pub(super) struct NameIndex {
    /// Each key has, from its highest bit: a hash of the path, the [`Kind`], and the index of the source.
    keys: BTreeSet<u64>,
    /// The directories that were listed, each with the sources whose names in it are unknown.
    listed: HashMap<Vec<u8>, BTreeSet<usize>>,
    /// The memory of both tables.
    bytes: usize,
    sources: usize,
    hasher: RandomState,
}

/// What the index knows about one directory.
#[derive(Debug)]
pub(super) struct Holders {
    /// The names in the directory are in the index.
    is_listed: bool,
    /// The sources that may have any name in it, in ascending order.
    unindexed: Vec<usize>,
}

impl NameIndex {
    /// Indexes the top directory.
    pub(super) fn new(sources: usize, lister: &impl Lister) -> Self {
        let mut index = Self { sources, ..Self::default() };
        index.enter(b"", lister);
        index
    }

    /// Finds the sources of a directory, and lists it in each of them if they are many.
    pub(super) fn enter(&mut self, directory: &[u8], lister: &impl Lister) -> Holders {
        if let Some(holders) = self.holders_if_listed(directory) {
            return holders;
        }
        let sources: Vec<usize> = if directory.is_empty() {
            (0..self.sources).collect()
        } else {
            let parent = self.enter(split(directory).0, lister);
            self.candidates(&parent, directory, &[Kind::Directory], 0).collect()
        };
        if sources.len() <= SEARCHED_SOURCES_MAX || self.bytes >= MEMORY_MAX {
            return Holders { is_listed: false, unindexed: sources };
        }
        let mut unindexed = Vec::new();
        for source in sources {
            if lister.list(source, directory, &mut |path, kind| self.insert(source, path, kind)).is_none() {
                unindexed.push(source);
            }
        }
        self.bytes += directory.len() + DIRECTORY_BYTES + unindexed.len() * KEY_BYTES;
        self.listed.insert(directory.to_vec(), unindexed.iter().copied().collect());
        Holders { is_listed: true, unindexed }
    }

    /// The sources that may have a top-level name, in ascending order.
    pub(super) fn top_candidates(&self, name: &[u8]) -> Vec<usize> {
        match self.holders_if_listed(b"") {
            Some(top) => self.candidates(&top, name, &[Kind::Directory, Kind::Other], 0).collect(),
            None => (0..self.sources).collect(),
        }
    }

    /// The sources that may have a path as one of these kinds, in ascending order from `start`. `parent` belongs to
    /// the path's directory. The work is proportional to the number of sources that the caller takes.
    pub(super) fn candidates<'a>(
        &'a self,
        parent: &'a Holders,
        path: &[u8],
        kinds: &'a [Kind],
        start: usize,
    ) -> impl Iterator<Item = usize> + use<'a> {
        let hash = parent.is_listed.then(|| self.hasher.hash_one(path));
        let first_from = move |start: usize| {
            let indexed = kinds.iter().filter_map(|kind| {
                let range = key(hash?, *kind, start)..=key(hash?, *kind, SOURCE_MASK as usize);
                self.keys.range(range).next().map(|key| (key & SOURCE_MASK) as usize)
            });
            let unindexed = parent.unindexed.get(parent.unindexed.partition_point(|source| *source < start));
            indexed.chain(unindexed.copied()).min()
        };
        let mut next = start;
        std::iter::from_fn(move || first_from(next).inspect(|source| next = source + 1))
    }

    /// Records a name that the walk has found. It may be newer than the listing, and later sources must yield to it.
    pub(super) fn note(&mut self, source: usize, parent: &Holders, path: &[u8], kind: Kind) {
        if parent.is_listed
            && self.insert(source, path, kind).is_none()
            && let Some(unindexed) = self.listed.get_mut(split(path).0)
        {
            unindexed.insert(source);
        }
    }

    fn holders_if_listed(&self, directory: &[u8]) -> Option<Holders> {
        let unindexed = self.listed.get(directory)?;
        Some(Holders { is_listed: true, unindexed: unindexed.iter().copied().collect() })
    }

    /// Returns `None` if the index is full.
    fn insert(&mut self, source: usize, path: &[u8], kind: Kind) -> Option<()> {
        // The search continues with the next source, whose index must fit into a key too.
        if source as u64 >= SOURCE_MASK {
            return None;
        }
        let key = key(self.hasher.hash_one(path), kind, source);
        if self.bytes >= MEMORY_MAX {
            return self.keys.contains(&key).then_some(());
        }
        if self.keys.insert(key) {
            self.bytes += KEY_BYTES;
        }
        Some(())
    }
}

fn key(hash: u64, kind: Kind, source: usize) -> u64 {
    (hash << 1 | kind as u64) << SOURCE_BITS | (source as u64).min(SOURCE_MASK)
}

/// Up to this number of sources, a lookup in each of them is cheap, and their directories stay open.
pub(super) const SEARCHED_SOURCES_MAX: usize = 8;
const SOURCE_BITS: u32 = 20;
const SOURCE_MASK: u64 = (1 << SOURCE_BITS) - 1;
/// About four million names fit.
const MEMORY_MAX: usize = 64 << 20;
/// A key with its share of a B-tree node.
const KEY_BYTES: usize = 16;
/// An entry of `listed`, besides its path.
const DIRECTORY_BYTES: usize = 128;
