//! Builds the file of a [long list](dwcp_abi::wire::LongListEntry) from paths in any order, with an external merge sort
//! (Knuth, TAOCP volume 3, section 5.4). Sorted runs collect in one spool, and are merged in one pass.
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io;
use std::ops::Range;

use dwcp_abi::wire::{ALL_SOURCES, LongListId};

use super::space::within_limits;
use super::spool::Spool;
use crate::long_list::coding::{KeyReader, KeyWriter};
use crate::long_list::keys::{Keys, SOURCE_BYTES};
use crate::long_list::{Size, identify};
use crate::paths::selection::parse_listed;

/// Collects listed paths in a fixed amount of memory, and in temporary files.
#[derive(Debug)]
pub struct LongListBuilder {
    sorter: Sorter,
    has_several_sources: bool,
}

impl Default for LongListBuilder {
    fn default() -> Self {
        Self::with_runs_of(within_limits(RUN_BYTES))
    }
}

impl LongListBuilder {
    fn with_runs_of(run_bytes: usize) -> Self {
        Self { sorter: Sorter::new(run_bytes), has_several_sources: false }
    }

    /// Adds a path of the source with this index, as the user has written it.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if the path is invalid or the list too long. Otherwise, it cannot be stored.
    pub fn push(&mut self, source: u16, path: &[u8]) -> io::Result<()> {
        let (key, flags) =
            parse_listed(source, path).map_err(|text| io::Error::new(io::ErrorKind::InvalidInput, text))?;
        self.has_several_sources |= source > 0;
        self.sorter.push(&key, flags)
    }

    /// Returns the list's file.
    ///
    /// # Errors
    /// As for [`Self::push`].
    pub fn finish(self) -> io::Result<(File, LongListId)> {
        let mut out = Spool::temporary();
        let mut writer = KeyWriter::new();
        let mut size = Size::default();
        let mut write = |key: &[u8], flags| size.add(key).and_then(|()| writer.write(key, flags, &mut out));
        let mut union = Sorter::new(self.sorter.run_bytes);
        self.sorter.merge(|key, flags| {
            if self.has_several_sources {
                union.push(&[&ALL_SOURCES.to_be_bytes(), &key[SOURCE_BYTES..]].concat(), flags)?;
            }
            write(key, flags)
        })?;
        union.merge(write)?;
        let file = out.finish()?;
        let id = identify(&file)?;
        Ok((file, id))
    }
}

#[derive(Debug)]
struct Sorter {
    /// The keys of the next run.
    keys: Keys,
    run_bytes: usize,
    spool: Spool,
    /// The place of each run in the spool.
    runs: Vec<Range<u64>>,
    /// It counts duplicates too, so that an endless input ends.
    size: Size,
}

/// The smallest key of a run that has not been merged yet.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    key: Vec<u8>,
    flags: u8,
    run: usize,
}

impl Sorter {
    fn new(run_bytes: usize) -> Self {
        Self {
            keys: Keys::default(),
            run_bytes,
            spool: Spool::temporary(),
            runs: Vec::new(),
            size: Size::default(),
        }
    }

    fn push(&mut self, key: &[u8], flags: u8) -> io::Result<()> {
        self.size.add(key)?;
        self.keys.push(key, flags);
        if self.keys.memory_bytes() >= self.run_bytes {
            self.write_run()?;
        }
        Ok(())
    }

    fn write_run(&mut self) -> io::Result<()> {
        self.keys.sort();
        let start = self.spool.length();
        let mut writer = KeyWriter::new();
        self.keys.iter().try_for_each(|(key, flags)| writer.write(key, flags, &mut self.spool))?;
        self.runs.push(start..self.spool.length());
        self.keys.clear();
        Ok(())
    }

    /// Visits each key once, in ascending order, with the flags of all its occurrences.
    fn merge(mut self, mut visit: impl FnMut(&[u8], u8) -> io::Result<()>) -> io::Result<()> {
        self.write_run()?;
        drop(self.keys);
        let file = self.spool.finish()?;
        let mut readers = Vec::from_iter(self.runs.into_iter().map(|run| KeyReader::new(&file, run, &[])));
        let mut heads = BinaryHeap::new();
        for (run, reader) in readers.iter_mut().enumerate() {
            if let Some(entry) = reader.advance()? {
                heads.push(Reverse(Head { key: reader.key().to_vec(), flags: entry.flags, run }));
            }
        }
        let mut key = Vec::new();
        while let Some(Reverse(smallest)) = heads.peek() {
            key.clone_from(&smallest.key);
            let mut flags = 0;
            while let Some(mut head) = heads.peek_mut().filter(|head| head.0.key == key) {
                flags |= head.0.flags;
                let reader = &mut readers[head.0.run];
                if let Some(entry) = reader.advance()? {
                    reader.key().clone_into(&mut head.0.key);
                    head.0.flags = entry.flags;
                } else {
                    PeekMut::pop(head);
                }
            }
            visit(&key, flags)?;
        }
        Ok(())
    }
}

/// The memory in which a run is sorted.
const RUN_BYTES: usize = 16 << 20;
