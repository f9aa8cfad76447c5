//! An append-only record store for the duration of a job. Records beyond a memory limit spill to an unnamed file, so a
//! tree can have more directories and hard links than fit in memory. The file does not outlive the attempt; the next
//! one receives all entries again.
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use dwcp_sys::fs::has_room;
use dwcp_sys::state_files;
use nix::sys::statvfs::fstatvfs;

/// Length-prefixed records. Each is entirely in memory or entirely in the file.
#[derive(Debug)]
pub(crate) struct Spill {
    memory: Vec<u8>,
    memory_max: usize,
    /// The directory of the spill file. `None` if spilling is not enabled.
    directory: Option<PathBuf>,
    file: Option<File>,
    /// The total bytes in memory and in the file.
    length: u64,
}

impl Spill {
    /// Holds up to `memory_max` bytes in memory. Spilling is not enabled yet.
    pub(crate) fn new(memory_max: usize) -> Self {
        Self { memory: Vec::new(), memory_max, directory: None, file: None, length: 0 }
    }

    /// An empty store with the same limit and spill directory.
    pub(crate) fn another(&self) -> Self {
        Self { directory: self.directory.clone(), ..Self::new(self.memory_max) }
    }

    /// Enables spilling to a file in the state directory.
    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.directory = Some(state.to_owned());
    }

    /// Appends the concatenation of `parts` as one record. Returns its offset, or `None` if there is no space.
    pub(crate) fn push(&mut self, parts: &[&[u8]]) -> Option<u64> {
        let length = parts.iter().map(|part| part.len()).sum::<usize>();
        let prefix = u32::try_from(length).ok()?.to_le_bytes();
        let start = self.length;
        // Once the file exists, nothing more goes to memory, so that an offset determines where a record is.
        if self.file.is_none() && self.memory.len() + prefix.len() + length <= self.memory_max {
            self.memory.extend_from_slice(&prefix);
            parts.iter().for_each(|part| self.memory.extend_from_slice(part));
        } else if let Err(error) = self.write(&[&prefix[..], &parts.concat()[..]].concat()) {
            tracing::debug!(%error, "cannot spill a record to disk");
            return None;
        }
        self.length += (prefix.len() + length) as u64;
        Some(start)
    }

    fn write(&mut self, record: &[u8]) -> io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => state_files::unnamed(self.directory.as_deref().ok_or(io::ErrorKind::OutOfMemory)?)?,
        };
        let file = self.file.insert(file);
        let at = self.length - self.memory.len() as u64;
        let disk = fstatvfs(&*file)?;
        // A peer controls the number of records, and the disk is shared with other state. A memfd has no blocks.
        if at + record.len() as u64 > FILE_BYTES_MAX || disk.blocks() > 0 && !has_room(&disk, 0) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.write_all_at(record, at)
    }

    /// Removes all records and releases the file.
    pub(crate) fn clear(&mut self) {
        self.memory.clear();
        (self.file, self.length) = (None, 0);
    }

    /// The total length, which is the offset of the next record.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// The record at this offset, if it is in memory.
    pub(crate) fn in_memory(&self, start: u64) -> Option<&[u8]> {
        let (length, rest) = self.memory.get(usize::try_from(start).ok()?..)?.split_first_chunk()?;
        rest.get(..u32::from_le_bytes(*length) as usize)
    }

    /// Reads the record at `start`, and returns the offset of the next one.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(crate) fn read(&self, start: u64, record: &mut Vec<u8>) -> io::Result<u64> {
        let mut length = [0; 4];
        if let Some(known) = self.in_memory(start) {
            record.clear();
            record.extend_from_slice(known);
        } else {
            let file = self.file.as_ref().ok_or(io::ErrorKind::UnexpectedEof)?;
            let at = start - self.memory.len() as u64;
            file.read_exact_at(&mut length, at)?;
            record.resize(u32::from_le_bytes(length) as usize, 0);
            file.read_exact_at(record, at + length.len() as u64)?;
        }
        Ok(start + (length.len() + record.len()) as u64)
    }
}

/// The size limit of a spill file.
const FILE_BYTES_MAX: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spilled_records_are_read_back_from_the_file() {
        let state = tempfile::tempdir().unwrap();
        let mut spill = Spill::new(20);
        assert_eq!([spill.push(&[b"one", b"!"]), spill.push(&[&[7; 100]])], [Some(0), None]);
        spill.spill_to(state.path());
        assert_eq!(
            [spill.push(&[&[7; 100]]), spill.push(&[b""]), spill.push(&[b"x"])],
            [8, 112, 116].map(Some)
        );
        assert!(spill.memory.len() <= 20 && spill.in_memory(116).is_none());
        let (mut at, mut record, mut lengths) = (0, Vec::new(), Vec::new());
        while at < spill.length() {
            at = spill.read(at, &mut record).unwrap();
            lengths.push(record.len());
        }
        assert_eq!((lengths, record), (vec![4, 100, 0, 1], b"x".to_vec()));
        assert_eq!(std::fs::read_dir(state.path()).unwrap().count(), 0, "the file has no name");
        spill.length += FILE_BYTES_MAX;
        assert_eq!(spill.push(&[b"x"]), None, "the file has a bound");
        spill.clear();
        assert_eq!((spill.push(&[b"x"]), spill.in_memory(0)), (Some(0), Some(&b"x"[..])));
    }
}
