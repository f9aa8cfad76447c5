//! The files that a search has seen, by the metadata that survives a move or a copy.
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use dwcp_abi::wire::{EntryHeader, PATCHED_BYTES_MAX};
use nix::sys::stat::FileStat;

use crate::paths::temp_name::split;

/// Paths by key. It ignores further files once its memory is used up.
#[derive(Debug, Default)]
pub(super) struct FileIndex {
    /// The first files with each key, which are the nearest. They have consecutive hashes.
    paths: HashMap<u64, Arc<[u8]>>,
    /// The sizes of the files from [`SIMILAR_BYTES_MIN`], by the hash of their name's pattern and their path.
    series: BTreeMap<(u64, Arc<[u8]>), u64>,
    hasher: RandomState,
    memory_bytes: usize,
}

/// The size and the mtime of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Version {
    pub(super) size: u64,
    pub(super) modified: (i64, i64),
}

/// What a candidate has in common with a wanted file.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) enum Key<'a> {
    VersionAndName(Version, &'a [u8]),
    Version(Version),
    SizeAndName(u64, &'a [u8]),
    /// Only large files have this key.
    Size(u64),
}

impl Version {
    pub(super) const fn of(stat: &FileStat) -> Self {
        Self { size: stat.st_size.unsigned_abs(), modified: (stat.st_mtime, stat.st_mtime_nsec) }
    }

    pub(super) fn of_header(header: &EntryHeader) -> Self {
        Self { size: header.size, modified: (header.mtime_s, header.mtime_ns.into()) }
    }

    /// Whether the mtime has a fraction of a second. Without one, unrelated files often have the same mtime.
    pub(super) const fn has_subsecond_mtime(self) -> bool {
        let (_seconds, nanoseconds) = self.modified;
        nanoseconds != 0
    }

    pub(super) const fn is_large(self) -> bool {
        self.size > PATCHED_BYTES_MAX as u64
    }
}

impl FileIndex {
    pub(super) fn insert(&mut self, path: &[u8], version: Version) {
        // Small files must leave room for the large ones, which save more.
        if self.memory_bytes >= if version.is_large() { MEMORY_MAX } else { MEMORY_MAX / 2 } {
            return;
        }
        self.memory_bytes += FILE_BYTES + path.len();
        let leaf = split(path).1;
        let path: Arc<[u8]> = path.into();
        for key in
            [Key::VersionAndName(version, leaf), Key::Version(version), Key::SizeAndName(version.size, leaf)]
        {
            self.insert_key(key, &path);
        }
        if version.is_large() {
            self.insert_key(Key::Size(version.size), &path);
        }
        if version.size >= SIMILAR_BYTES_MIN {
            self.series.insert((self.pattern_hash(leaf), path), version.size);
        }
    }

    pub(super) const fn is_full(&self) -> bool {
        self.memory_bytes >= MEMORY_MAX
    }

    /// At most [`FILES_PER_KEY`] paths, however many files are equal.
    pub(super) fn get(&self, key: Key<'_>) -> impl Iterator<Item = Arc<[u8]>> {
        slots(self.hasher.hash_one(key)).map_while(|slot| self.paths.get(&slot).cloned())
    }

    /// Files of a similar size whose names differ from that of `path` only in their digits, best first.
    pub(super) fn same_series(&self, path: &[u8], size: u64) -> Vec<Arc<[u8]>> {
        let leaf = split(path).1;
        let key = (self.pattern_hash(leaf), Arc::from(path));
        let earlier = self.series.range(..&key).rev().take(NEIGHBOURS);
        let later = self.series.range(&key..).take(NEIGHBOURS);
        let neighbours = earlier
            .chain(later)
            .filter(|((pattern, _), other)| *pattern == key.0 && is_similar_size(size, **other));
        let mut paths: Vec<_> = neighbours.map(|((_, path), _)| Arc::clone(path)).collect();
        // `0102/db1` resembles `0101/db1` more than `0101/db2`. The sort is stable, so yesterday precedes last week.
        paths.sort_by_key(|other| split(other).1 != leaf);
        paths.truncate(FILES_PER_KEY);
        paths
    }

    fn insert_key(&mut self, key: Key<'_>, path: &Arc<[u8]>) {
        for slot in slots(self.hasher.hash_one(key)) {
            if let Entry::Vacant(vacant) = self.paths.entry(slot) {
                vacant.insert(Arc::clone(path));
                return;
            }
        }
    }

    fn pattern_hash(&self, leaf: &[u8]) -> u64 {
        self.hasher.hash_one(name_pattern(leaf).collect::<Vec<_>>())
    }
}

/// A name with each run of digits replaced by one `0`. The dated or numbered versions of a file have the same pattern.
pub fn name_pattern(name: &[u8]) -> impl Iterator<Item = u8> {
    let runs = name.chunk_by(|one, next| one.is_ascii_digit() && next.is_ascii_digit());
    runs.map(|run| if run[0].is_ascii_digit() { b'0' } else { run[0] })
}

/// Whether two files are close enough in size to be versions of each other.
#[must_use]
pub const fn is_similar_size(one: u64, other: u64) -> bool {
    one / 2 < other && other / 2 < one
}

fn slots(hash: u64) -> impl Iterator<Item = u64> {
    (0..FILES_PER_KEY as u64).map(move |step| hash.wrapping_add(step))
}

/// A delta against a guess saves too little for a smaller file.
pub(super) const SIMILAR_BYTES_MIN: u64 = 16 << 10;
pub(super) const FILES_PER_KEY: usize = 4;
/// The number of files on each side of a path that are considered.
const NEIGHBOURS: usize = 64;
/// It suffices for about 200,000 files.
const MEMORY_MAX: usize = 48 << 20;
/// The memory per file, besides its path.
const FILE_BYTES: usize = 192;
