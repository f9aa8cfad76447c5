//! Searches the file of a [long list](dwcp_abi::wire::LongListEntry) in a fixed amount of memory. One pass validates the
//! file and divides it into blocks. The first key of each block stays in memory, so a lookup decodes at most one block.
pub(crate) mod coding;
pub(crate) mod keys;

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Mutex, OnceLock, PoisonError};

use dwcp_abi::wire::{
    ALL_SOURCES, ErrorCode, LISTED_WITH_DOT, LISTED_WITH_SLASH, LONG_LIST_BYTES_MAX, LONG_LIST_ENTRIES_MAX,
    LongListId,
};
use dwcp_outcome::Cause;

use coding::{Decoded, KeyReader, damaged};
use keys::{ENTRY_BYTES, Keys, SOURCE_BYTES, source_of};

/// A validated long list. After a read error it seems to lack paths, so a job must check for one before it
/// relies on the absence of a path.
#[derive(Debug)]
pub struct LongList {
    file: File,
    id: LongListId,
    index: Index,
    count: usize,
    /// The number of sources.
    pub(crate) sources: usize,
    /// The sources that have a path in the form `./PATH`.
    pub(crate) dotted: BTreeSet<u16>,
    /// A source directory is itself among the paths.
    pub(crate) lists_root: bool,
    /// A direct-mapped cache of decoded blocks with their numbers.
    cached: Vec<Mutex<Option<(usize, Keys)>>>,
    failure: OnceLock<io::Error>,
}

/// The division of the file into blocks.
#[derive(Debug)]
struct Index {
    first_keys: Keys,
    starts: Vec<BlockStart>,
    /// The memory that a decoded block takes, roughly.
    block_bytes: u64,
}

#[derive(Debug, Clone, Copy)]
struct BlockStart {
    offset: u64,
    /// The number of entries before it.
    position: usize,
}

impl LongList {
    /// Reads the whole file, to validate and index it.
    ///
    /// # Errors
    /// The file cannot be read, is not the list `id`, is invalid, or exceeds a limit.
    pub fn open(file: File, id: LongListId) -> io::Result<Self> {
        Self::with_index_of(INDEX_BYTES_MAX, file, id)
    }

    /// As [`Self::open`], with a limit on the memory of the index.
    pub(crate) fn with_index_of(index_bytes_max: usize, file: File, id: LongListId) -> io::Result<Self> {
        if identify(&file)? != id {
            return Err(damaged("its digest does not match"));
        }
        let mut index =
            Index { first_keys: Keys::default(), starts: Vec::new(), block_bytes: BLOCK_BYTES_MIN };
        let mut reader = KeyReader::new(&file, 0..id.bytes, &[]);
        let mut next = BlockStart { offset: 0, position: 0 };
        let mut size = Size::default();
        let mut block_end = 0;
        let mut sources = 0;
        let mut dotted = BTreeSet::new();
        let mut lists_root = false;
        while let Some(entry) = reader.advance()? {
            let key = reader.key();
            let source = check_entry(key, entry)?;
            if source != ALL_SOURCES {
                sources = usize::from(source) + 1;
            }
            if entry.flags & LISTED_WITH_DOT != 0 {
                dotted.insert(source);
            }
            lists_root |= key.len() == SOURCE_BYTES;
            if size.memory_bytes() >= block_end {
                index.add(key, next, index_bytes_max);
                block_end = size.memory_bytes() + index.block_bytes;
            }
            size.add(key)?;
            next = BlockStart { offset: reader.offset(), position: size.entries };
        }
        let slots = (CACHE_BYTES / index.block_bytes).clamp(CACHED_BLOCKS_MIN, CACHED_BLOCKS_MAX);
        let cached = (0..slots).map(|_| Mutex::default()).collect();
        let count = size.entries;
        Ok(Self { file, id, index, count, sources, dotted, lists_root, cached, failure: OnceLock::new() })
    }

    /// Fails if any lookup has failed.
    pub(crate) fn check(&self) -> Result<(), Cause> {
        let Some(error) = self.failure.get() else { return Ok(()) };
        let text =
            format!("cannot read the stored list of paths: {error}; check that disk, and run the job again");
        Err(Cause::new(ErrorCode::Io, text))
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    /// The number of keys that precede `key`.
    pub(crate) fn count_before(&self, key: &[u8]) -> usize {
        let Some(block) = self.index.first_keys.count_before(key).checked_sub(1) else { return 0 };
        let within = self.with_block(block, |keys| Some(keys.count_before(key)));
        self.index.starts[block].position + within.unwrap_or(0)
    }

    /// Passes the key at a position, and its flags, to `visit`.
    pub(crate) fn with_entry<T>(&self, position: usize, visit: impl FnOnce(&[u8], u8) -> T) -> Option<T> {
        let block = self.index.starts.partition_point(|start| start.position <= position).checked_sub(1)?;
        let within = position - self.index.starts[block].position;
        self.with_block(block, |keys| keys.get(within).map(|(key, flags)| visit(key, flags)))
    }

    fn with_block<T>(&self, block: usize, visit: impl FnOnce(&Keys) -> Option<T>) -> Option<T> {
        if self.failure.get().is_some() {
            return None;
        }
        let mut slot = self.cached[block % self.cached.len()].lock().unwrap_or_else(PoisonError::into_inner);
        if slot.as_ref().is_none_or(|(cached, _)| *cached != block) {
            match self.read_block(block) {
                Ok(keys) => *slot = Some((block, keys)),
                Err(error) => {
                    self.failure.get_or_init(|| error);
                    return None;
                }
            }
        }
        visit(&slot.as_ref()?.1)
    }

    fn read_block(&self, block: usize) -> io::Result<Keys> {
        let Index { first_keys, starts, .. } = &self.index;
        let end = starts.get(block + 1).map_or(self.id.bytes, |next| next.offset);
        let (first_key, _) = first_keys.get(block).unwrap_or_default();
        let mut reader = KeyReader::new(&self.file, starts[block].offset..end, first_key);
        let mut keys = Keys::default();
        while let Some(entry) = reader.advance()? {
            keys.push(reader.key(), entry.flags);
        }
        Ok(keys)
    }
}

impl PartialEq for LongList {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for LongList {}

impl Index {
    fn add(&mut self, key: &[u8], start: BlockStart, bytes_max: usize) {
        // The number of blocks is unknown in advance, so neighbours are joined whenever the index is full.
        if self.first_keys.memory_bytes() + size_of_val(&self.starts[..]) > bytes_max {
            let mut kept = Keys::default();
            self.first_keys.iter().step_by(2).for_each(|(key, flags)| kept.push(key, flags));
            self.first_keys = kept;
            self.starts = self.starts.iter().step_by(2).copied().collect();
            self.block_bytes *= 2;
        }
        self.first_keys.push(key, 0);
        self.starts.push(start);
    }
}

/// Enforces the limits of a long list.
#[derive(Debug, Default)]
pub(crate) struct Size {
    entries: usize,
    key_bytes: u64,
}

impl Size {
    pub(crate) fn add(&mut self, key: &[u8]) -> io::Result<()> {
        self.entries += 1;
        self.key_bytes += key.len() as u64;
        if self.entries > LONG_LIST_ENTRIES_MAX || self.memory_bytes() > LONG_LIST_BYTES_MAX {
            let text = format!(
                "the list exceeds the limit of {LONG_LIST_ENTRIES_MAX} paths or {} GiB; split it over several transfers",
                LONG_LIST_BYTES_MAX >> 30
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(())
    }

    /// The memory that all keys would take. Their file is smaller.
    const fn memory_bytes(&self) -> u64 {
        self.key_bytes + (self.entries * ENTRY_BYTES) as u64
    }
}

/// The size and digest of a file. Other threads may share its offset, so that is not used.
pub(crate) fn identify(file: &File) -> io::Result<LongListId> {
    let bytes = file.metadata()?.len();
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; HASHED_BYTES];
    for offset in (0..bytes).step_by(HASHED_BYTES) {
        let part = &mut buffer[..(bytes - offset).min(HASHED_BYTES as u64) as usize];
        file.read_exact_at(part, offset)?;
        hasher.update(part);
    }
    Ok(LongListId { bytes, digest: hasher.finalize().into() })
}

/// Validates an entry, which may come from a peer, and returns its source.
fn check_entry(key: &[u8], entry: Decoded) -> io::Result<u16> {
    let source = source_of(key).ok_or_else(|| damaged("an entry has no source"))?;
    if !entry.is_ascending || entry.flags & !(LISTED_WITH_SLASH | LISTED_WITH_DOT) != 0 {
        return Err(damaged("an entry is out of order, or has an unknown flag"));
    }
    let path = &key[SOURCE_BYTES..];
    // The components that lie wholly in the shared bytes were validated with the previous key.
    let shared = &path[..entry.shared.saturating_sub(SOURCE_BYTES)];
    let start = shared.iter().rposition(|byte| *byte == 0).map_or(0, |separator| separator + 1);
    let is_invalid = |name: &[u8]| matches!(name, b"" | b"." | b"..") || name.contains(&b'/');
    if !path.is_empty() && path[start..].split(|byte| *byte == 0).any(is_invalid) {
        return Err(damaged("a path has an invalid component"));
    }
    Ok(source)
}

const INDEX_BYTES_MAX: usize = 8 << 20;
const BLOCK_BYTES_MIN: u64 = 4096;
const CACHE_BYTES: u64 = 8 << 20;
/// The search for a directory reads the blocks at both ends of its range.
const CACHED_BLOCKS_MIN: u64 = 4;
const CACHED_BLOCKS_MAX: u64 = 256;
const HASHED_BYTES: usize = 128 << 10;
