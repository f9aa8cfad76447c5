//! One immutable, sorted file of a [`super::SpillMap`]. The first key of each block stays in memory, so a lookup reads one
//! block.
use std::io;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::{Mutex, PoisonError};

use super::map::Key;
use super::space::{BUFFER_BYTES, SpillFile};

/// A key and its value.
pub(super) type Entry<const WORDS: usize> = (Key, [u64; WORDS]);

#[derive(Debug)]
pub(super) struct Run<const WORDS: usize> {
    pub(super) file: SpillFile,
    block_bytes: usize,
    first_keys: Vec<Key>,
    /// A direct-mapped cache. Threads that work in different directories rarely meet in one slot.
    cached: Vec<Mutex<Block>>,
}

#[derive(Debug, Default)]
struct Block {
    index: usize,
    bytes: Vec<u8>,
}

impl<const WORDS: usize> Run<WORDS> {
    pub(super) const ENTRY_BYTES: usize = size_of::<Entry<WORDS>>();

    /// Writes at most `count` entries, which have ascending keys.
    pub(super) fn write(
        mut file: SpillFile,
        count: usize,
        entries: impl Iterator<Item = io::Result<Entry<WORDS>>>,
    ) -> io::Result<Self> {
        let block_entries = BLOCK_ENTRIES_MIN.max(count.div_ceil(BLOCKS_MAX));
        let mut first_keys = Vec::with_capacity(count.div_ceil(block_entries));
        let mut buffer = Vec::new();
        for (index, entry) in entries.enumerate() {
            let (key, value) = entry?;
            if index == first_keys.len() * block_entries {
                first_keys.push(key);
            }
            for word in [key.group, key.member].into_iter().chain(value) {
                buffer.extend_from_slice(&word.to_ne_bytes());
            }
            if buffer.len() >= BUFFER_BYTES {
                file.append(&buffer)?;
                buffer.clear();
            }
        }
        file.append(&buffer)?;
        let cached = (0..CACHED_BLOCKS).map(|_| Mutex::default()).collect();
        Ok(Self { file, block_bytes: block_entries * Self::ENTRY_BYTES, first_keys, cached })
    }

    pub(super) fn count(&self) -> usize {
        self.file.length() as usize / Self::ENTRY_BYTES
    }

    /// All entries in the order of their keys.
    pub(super) fn entries(&self) -> impl Iterator<Item = io::Result<Entry<WORDS>>> {
        let buffer_entries = BUFFER_BYTES / Self::ENTRY_BYTES;
        let mut buffer = Vec::new();
        (0..self.count()).map(move |index| {
            let within = index % buffer_entries;
            // The buffer is empty after an error.
            if within == 0 || buffer.is_empty() {
                let start = (index - within) * Self::ENTRY_BYTES;
                self.file.read(start as u64, buffer_entries * Self::ENTRY_BYTES, &mut buffer)?;
            }
            Ok(Self::entry(&buffer, within))
        })
    }

    /// Visits the entries with these keys in ascending order, until `visit` breaks.
    pub(super) fn scan<T>(
        &self,
        keys: &RangeInclusive<Key>,
        visit: &mut impl FnMut(Key, [u64; WORDS]) -> ControlFlow<T>,
    ) -> io::Result<Option<T>> {
        let first = self.first_keys.partition_point(|key| key <= keys.start()).saturating_sub(1);
        for index in (first..self.first_keys.len()).take_while(|index| self.first_keys[*index] <= *keys.end())
        {
            let mut block = self.cached[index % CACHED_BLOCKS].lock().unwrap_or_else(PoisonError::into_inner);
            if block.index != index || block.bytes.is_empty() {
                block.index = index;
                self.file.read((index * self.block_bytes) as u64, self.block_bytes, &mut block.bytes)?;
            }
            let visited = (0..block.bytes.len() / Self::ENTRY_BYTES)
                .map(|within| Self::entry(&block.bytes, within))
                .skip_while(|(key, _)| key < keys.start())
                .take_while(|(key, _)| key <= keys.end())
                .try_for_each(|(key, value)| visit(key, value));
            if let ControlFlow::Break(found) = visited {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn entry(bytes: &[u8], index: usize) -> Entry<WORDS> {
        let words = bytes[index * Self::ENTRY_BYTES..][..Self::ENTRY_BYTES].as_chunks().0;
        let word = |at: usize| u64::from_ne_bytes(words[at]);
        (Key { group: word(0), member: word(1) }, std::array::from_fn(|at| word(2 + at)))
    }
}

const BLOCK_ENTRIES_MIN: usize = 64;
/// The first keys of this many blocks take 4 MiB. A longer run has larger blocks.
const BLOCKS_MAX: usize = 1 << 18;
const CACHED_BLOCKS: usize = 64;
