//! An append-only store of records of any length, which are addressed by their offsets.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use super::space::{BUFFER_BYTES, FALLBACK_FACTOR, SpillFile, within_limits};

/// Length-prefixed records. The older ones are in the file, and the newer ones in memory.
#[derive(Debug)]
pub(crate) struct Spill {
    memory: Vec<u8>,
    memory_max: usize,
    /// The length of `memory` at which it is written to the file.
    spill_bytes: usize,
    /// The state directory. `None` if spilling is not enabled.
    directory: Option<PathBuf>,
    file: Option<SpillFile>,
    cached: Mutex<Block>,
}

/// The part of the file that was read last. Readers mostly move from a record to one of its neighbours.
#[derive(Debug, Default)]
struct Block {
    start: u64,
    bytes: Vec<u8>,
}

impl Default for Spill {
    fn default() -> Self {
        Self::new(MEMORY_BYTES)
    }
}

impl Spill {
    /// Holds up to `memory_max` bytes in memory. Spilling is not enabled yet.
    pub(crate) fn new(memory_max: usize) -> Self {
        let spill_bytes = within_limits(memory_max);
        Self {
            memory: Vec::new(),
            memory_max,
            spill_bytes,
            directory: None,
            file: None,
            cached: Mutex::default(),
        }
    }

    /// Enables spilling for the node with this state directory.
    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.directory = Some(state.to_owned());
    }

    /// Appends the concatenation of `parts` as one record. Returns its offset, or `None` if there is no space.
    pub(crate) fn push(&mut self, parts: &[&[u8]]) -> Option<u64> {
        let length = parts.iter().map(|part| part.len()).sum::<usize>();
        let prefix = u32::try_from(length).ok()?.to_le_bytes();
        let needed = self.memory.len() + prefix.len() + length;
        if needed > self.spill_bytes
            && let Err(error) = self.spill()
        {
            tracing::debug!(%error, "cannot spill records to disk");
            // If the disk fills up during the job, the newer records stay in memory for a while.
            let fallback_max = within_limits(self.memory_max * FALLBACK_FACTOR as usize / 4);
            if self.file.is_none() || needed > fallback_max {
                return None;
            }
            self.spill_bytes = fallback_max.min(needed + BUFFER_BYTES);
        }
        let start = self.length();
        self.memory.extend_from_slice(&prefix);
        parts.iter().for_each(|part| self.memory.extend_from_slice(part));
        Some(start)
    }

    fn spill(&mut self) -> io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => SpillFile::create(self.directory.as_deref(), self.memory.len() as u64, self.memory_max)?,
        };
        self.file.insert(file).append(&self.memory)?;
        // From now on the memory is only a write buffer.
        self.spill_bytes = self.memory_max.min(BUFFER_BYTES);
        self.memory.clear();
        self.memory.shrink_to(self.spill_bytes);
        Ok(())
    }

    /// Removes all records and releases the file.
    pub(crate) fn clear(&mut self) {
        self.memory.clear();
        if self.file.is_some() {
            *self = Self { directory: self.directory.take(), ..Self::new(self.memory_max) };
        }
    }

    /// The total length, which is the offset of the next record.
    pub(crate) fn length(&self) -> u64 {
        self.spilled_bytes() + self.memory.len() as u64
    }

    /// Reads the record at `start`, and returns the offset of the next one.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(crate) fn read(&self, start: u64, record: &mut Vec<u8>) -> io::Result<u64> {
        self.read_bytes(start, PREFIX_BYTES, record)?;
        let length = u32::from_le_bytes(*record.first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?);
        let content = start + PREFIX_BYTES as u64;
        self.read_bytes(content, length as usize, record)?;
        Ok(content + u64::from(length))
    }

    /// Calls `visit` with each record, in order.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        let mut record = Vec::new();
        let mut next = 0;
        while next < self.length() {
            next = self.read(next, &mut record)?;
            visit(&record);
        }
        Ok(())
    }

    fn read_bytes(&self, start: u64, length: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        let mut block = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        let found = if let Some(file) = self.file.as_ref().filter(|file| start < file.length()) {
            if start < block.start || start + length as u64 > block.start + block.bytes.len() as u64 {
                block.start = start - start % BLOCK_BYTES as u64;
                let needed = (start - block.start) as usize + length;
                file.read(block.start, needed.next_multiple_of(BLOCK_BYTES), &mut block.bytes)?;
            }
            block.bytes.get((start - block.start) as usize..)
        } else {
            self.memory.get((start - self.spilled_bytes()) as usize..)
        };
        bytes.clear();
        bytes.extend_from_slice(
            found.and_then(|rest| rest.get(..length)).ok_or(io::ErrorKind::UnexpectedEof)?,
        );
        Ok(())
    }

    fn spilled_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, SpillFile::length)
    }
}

const MEMORY_BYTES: usize = 4 << 20;
const PREFIX_BYTES: usize = size_of::<u32>();
const BLOCK_BYTES: usize = 4096;
