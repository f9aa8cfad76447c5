//! A sorted map of any size in a fixed amount of memory: a log-structured merge-tree (O'Neil et al., 1996). New entries
//! collect in memory, and are then merged with the smaller runs into a new run. All writes are sequential, and a failed
//! write loses nothing, because the old runs stay until the new one is complete.
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io;
use std::ops::{ControlFlow, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use super::run::{Entry, Run};
use super::space::{SpillFile, within_limits};
use crate::paths::temp_name::split;

/// The keys of one group are stored together, so one read serves many lookups within a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) group: u64,
    pub(crate) member: u64,
}

impl Key {
    /// All keys that differ from this one at most in these low bits of the member.
    pub(crate) fn with_any(self, bits: u64) -> RangeInclusive<Self> {
        Self { member: self.member & !bits, ..self }..=Self { member: self.member | bits, ..self }
    }

    /// This key with `value` in these low bits of the member.
    pub(crate) fn with(self, bits: u64, value: u64) -> Self {
        Self { member: self.member & !bits | value, ..self }
    }
}

/// The key of a path. The entries of a directory form a group.
pub(crate) fn path_key(path: &[u8]) -> Key {
    let (parent, leaf) = split(path);
    Key { group: name_hash(parent), member: name_hash(leaf) }
}

/// A hash with a secret key, so that a peer cannot choose names that collide.
pub(crate) fn name_hash(name: &[u8]) -> u64 {
    static SECRET: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let mut hasher = SECRET.build_hasher();
    hasher.write(name);
    hasher.finish()
}

/// A map whose values have `WORDS` words.
#[derive(Debug)]
pub(crate) struct SpillMap<const WORDS: usize> {
    memory: BTreeMap<Key, [u64; WORDS]>,
    /// The usual limit on the entries in memory.
    entries_max: usize,
    /// That limit under the resource limits of this process.
    spill_entries: usize,
    /// The oldest and largest run comes first.
    runs: Vec<Run<WORDS>>,
    /// The state directory. `None` if spilling is not enabled.
    directory: Option<PathBuf>,
    /// A spill has failed. It is not repeated, because each attempt may rewrite all runs.
    is_full: bool,
}

impl<const WORDS: usize> Default for SpillMap<WORDS> {
    fn default() -> Self {
        Self::new(MEMORY_BYTES / Run::<WORDS>::ENTRY_BYTES)
    }
}

impl<const WORDS: usize> SpillMap<WORDS> {
    /// Holds up to `entries_max` entries in memory. Spilling is not enabled yet.
    pub(crate) fn new(entries_max: usize) -> Self {
        let spill_entries =
            within_limits(entries_max * Run::<WORDS>::ENTRY_BYTES) / Run::<WORDS>::ENTRY_BYTES;
        Self {
            memory: BTreeMap::new(),
            entries_max,
            spill_entries,
            runs: Vec::new(),
            directory: None,
            is_full: false,
        }
    }

    /// Enables spilling for the node with this state directory.
    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.directory = Some(state.to_owned());
    }

    pub(crate) fn state_directory(&self) -> Option<&Path> {
        self.directory.as_deref()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.memory.is_empty() && self.runs.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.memory.clear();
        self.runs.clear();
        self.is_full = false;
    }

    /// Sets the value of a key. Returns false, and changes nothing, if there is no space.
    pub(crate) fn insert(&mut self, key: Key, value: [u64; WORDS]) -> bool {
        if self.memory.len() >= self.spill_entries && !self.memory.contains_key(&key) && !self.spill() {
            return false;
        }
        self.memory.insert(key, value);
        true
    }

    /// Removes a key. A run cannot be changed, so once the map has spilled, the key gets the value `tombstone` instead.
    /// Returns false if there is no space for that.
    pub(crate) fn remove(&mut self, key: Key, tombstone: [u64; WORDS]) -> bool {
        if !self.runs.is_empty() {
            return self.insert(key, tombstone);
        }
        self.memory.remove(&key);
        true
    }

    /// The newest value of a key.
    pub(crate) fn get(&self, key: Key) -> io::Result<Option<[u64; WORDS]>> {
        match self.memory.get(&key) {
            Some(value) => Ok(Some(*value)),
            None => self.scan_runs(&(key..=key), |_, value| ControlFlow::Break(value)),
        }
    }

    /// Visits the entries with these keys until `visit` breaks. A key that was set repeatedly may be visited repeatedly,
    /// with its newest value first. `visit` must not use this map.
    pub(crate) fn scan<T>(
        &self,
        keys: RangeInclusive<Key>,
        mut visit: impl FnMut(Key, [u64; WORDS]) -> ControlFlow<T>,
    ) -> io::Result<Option<T>> {
        match self.memory.range(keys.clone()).try_for_each(|(key, value)| visit(*key, *value)) {
            ControlFlow::Break(found) => Ok(Some(found)),
            ControlFlow::Continue(()) => self.scan_runs(&keys, visit),
        }
    }

    /// Merges everything into one run if there is space. A scan then visits each key once, in ascending order.
    pub(crate) fn compact(&mut self) {
        if !self.runs.is_empty() {
            self.merge(0);
        }
    }

    fn scan_runs<T>(
        &self,
        keys: &RangeInclusive<Key>,
        mut visit: impl FnMut(Key, [u64; WORDS]) -> ControlFlow<T>,
    ) -> io::Result<Option<T>> {
        self.runs.iter().rev().find_map(|run| run.scan(keys, &mut visit).transpose()).transpose()
    }

    /// Empties the memory. Returns whether that has succeeded.
    fn spill(&mut self) -> bool {
        let mut kept = self.runs.len();
        let mut count = self.memory.len();
        // Each run stays much larger than the next one, so the number of runs is logarithmic.
        while kept > 0 && self.runs[kept - 1].count() <= count * RUN_RATIO {
            kept -= 1;
            count += self.runs[kept].count();
        }
        self.is_full = self.is_full || !self.merge(kept);
        !self.is_full
    }

    /// Replaces the memory and all but the first `kept` runs with one run. Returns whether that has succeeded.
    fn merge(&mut self, kept: usize) -> bool {
        let merged = self.merged(&self.runs[kept..]);
        let Ok(run) = merged.inspect_err(|error| tracing::debug!(%error, "cannot spill a table to disk"))
        else {
            return false;
        };
        self.memory.clear();
        self.runs.truncate(kept);
        self.runs.push(run);
        true
    }

    fn merged(&self, runs: &[Run<WORDS>]) -> io::Result<Run<WORDS>> {
        let count = self.memory.len() + runs.iter().map(Run::count).sum::<usize>();
        let bytes = (count * Run::<WORDS>::ENTRY_BYTES) as u64;
        let file =
            SpillFile::create(self.state_directory(), bytes, self.entries_max * Run::<WORDS>::ENTRY_BYTES)?;
        let mut entries: Box<dyn Iterator<Item = io::Result<Entry<WORDS>>>> =
            Box::new(self.memory.iter().map(|(key, value)| Ok((*key, *value))));
        for run in runs.iter().rev() {
            entries = Box::new(union(entries, run.entries()));
        }
        Run::write(file, count, entries)
    }

    /// Makes all further reads of the runs fail.
    #[cfg(test)]
    pub(crate) fn damage(&self) {
        self.runs.iter().for_each(|run| run.file.damage());
    }
}

/// Merges two sorted sequences. If both have a key, the newer value stays.
fn union<const WORDS: usize>(
    newer: impl Iterator<Item = io::Result<Entry<WORDS>>>,
    older: impl Iterator<Item = io::Result<Entry<WORDS>>>,
) -> impl Iterator<Item = io::Result<Entry<WORDS>>> {
    let mut newer = newer.peekable();
    let mut older = older.peekable();
    std::iter::from_fn(move || match (newer.peek(), older.peek()) {
        (Some(Ok((new, _))), Some(Ok((old, _)))) if old < new => older.next(),
        (Some(Ok((new, _))), Some(Ok((old, _)))) if old == new => older.next().and(newer.next()),
        (None, _) | (_, Some(Err(_))) => older.next(),
        (Some(_), _) => newer.next(),
    })
}

/// The size of the entries that a map holds in memory by default. The B-tree takes up to twice as much.
const MEMORY_BYTES: usize = 6 << 20;
const RUN_RATIO: usize = 3;
