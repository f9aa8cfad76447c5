//! The list of a move's sources. The scan adds to it while another thread removes the files that have arrived.
use std::path::Path;

use super::sent_file::SentFile;
use crate::paths::temp_name::split;
use crate::spill::{Key, Spill, SpillMap, path_key};

/// The [`SentFile`]s, which are addressed by their offsets.
#[derive(Debug)]
pub(super) struct Records {
    files: Spill,
    offsets: SpillMap<1>,
    /// The files that have been removed, or that must stay.
    settled: SpillMap<0>,
    /// Some files are missing from `offsets`.
    lacks_keys: bool,
    /// The source and the directory of the latest file.
    latest: Option<(u32, Vec<u8>)>,
    /// The number of files that could not be recorded.
    pub(super) dropped: u64,
}

/// A record with its offset.
pub(super) type Record = (u64, Vec<u8>);

impl Default for Records {
    fn default() -> Self {
        let (offsets, settled) = Default::default();
        Self { files: Spill::new(MEMORY_MAX), offsets, settled, lacks_keys: false, latest: None, dropped: 0 }
    }
}

impl Records {
    pub(super) fn spill_to(&mut self, state: &Path) {
        self.files.spill_to(state);
        self.offsets.spill_to(state);
        self.settled.spill_to(state);
    }

    pub(super) fn push(&mut self, mut file: SentFile<'_>) {
        let directory = split(file.path).0;
        if self.latest.as_ref().is_none_or(|(source, path)| (*source, &path[..]) != (file.source, directory))
        {
            file.is_first_in_directory = true;
            self.latest = Some((file.source, directory.to_vec()));
        }
        match file.store(&mut self.files) {
            // Without space for the key, the file waits for the end of the job.
            Some(offset) => self.lacks_keys |= !self.offsets.insert(path_key(file.path), [offset]),
            None => self.dropped += 1,
        }
    }

    /// Keeps a file from being removed. If that cannot be recorded, all files stay.
    pub(super) fn withhold(&mut self, path: &[u8]) {
        let is_recorded = match self.offsets.get(path_key(path)) {
            Ok(Some([offset])) => self.settled.insert(Key { group: 0, member: offset }, []),
            Ok(None) => true,
            Err(_) => false,
        };
        self.dropped += u64::from(!is_recorded || self.lacks_keys);
    }

    /// The record of a file that is still there, and that may be removed before the end of the attempt.
    pub(super) fn find(&self, path: &[u8]) -> Option<Record> {
        if self.dropped > 0 {
            return None;
        }
        let [offset] = self.offsets.get(path_key(path)).ok()?.filter(|[offset]| !self.is_settled(*offset))?;
        let mut record = Vec::new();
        self.files.read(offset, &mut record).ok()?;
        SentFile::parse(&record).is_ok_and(|file| file.path == path).then_some((offset, record))
    }

    /// Reads some records of files that are still there from the offset `next`, and advances it. Returns none at the end.
    pub(super) fn next_batch(&self, next: &mut u64) -> Result<Vec<Record>, String> {
        let mut batch = Vec::new();
        while *next < self.files.length() && batch.len() < BATCH_MAX {
            let (offset, mut record) = (*next, Vec::new());
            *next = self
                .files
                .read(offset, &mut record)
                .map_err(|error| format!("source files remain: {error}"))?;
            if !self.is_settled(offset) {
                batch.push((offset, record));
            }
        }
        Ok(batch)
    }

    /// Keeps the end of the job from taking a new file of the same name for a changed source.
    pub(super) fn note_removed(&mut self, offset: u64) {
        // Without space for the mark, the end of the job finds the file missing.
        self.settled.insert(Key { group: 0, member: offset }, []);
    }

    fn is_settled(&self, offset: u64) -> bool {
        // A file whose mark cannot be read stays.
        !matches!(self.settled.get(Key { group: 0, member: offset }), Ok(None))
    }
}

/// Further records spill to a file.
const MEMORY_MAX: usize = 16 << 20;
/// The number of files that are compared and removed together.
pub(super) const BATCH_MAX: usize = 1024;
