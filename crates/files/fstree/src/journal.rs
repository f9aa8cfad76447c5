//! A set of paths that a job keeps across its attempts, as an append-only file of 16-byte hashes. Backups,
//! `--max-delete` and both ends of a move have one each.
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use dwcp_sys::state_files::{self, Access};

use crate::spill::{Key, Spill, SpillMap};

/// The journal of one job.
#[derive(Debug)]
pub(crate) struct Journal {
    file: File,
    paths: SpillMap<0>,
    /// The number of records, which is the number of paths if none was inserted twice.
    count: usize,
    unwritten: Spill,
    /// A path could not be stored or read back. Relaxed is enough, because the flag guards no data.
    is_incomplete: AtomicBool,
}

type PathHash = [u8; 16];

impl Journal {
    /// Opens the file, or creates it durably.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let directory = path.parent().unwrap_or(path);
        state_files::create_directory(directory)?;
        let file = state_files::open(path, Access::Append)?;
        let count = file.metadata()?.len() as usize / size_of::<PathHash>();
        let length = (count * size_of::<PathHash>()) as u64;
        // A crash may have torn the last record.
        file.set_len(length)?;
        // Journals of peers' jobs are pruned by age.
        file.set_modified(SystemTime::now())?;
        if !state_files::is_in_memory(path) {
            File::open(directory)?.sync_all()?;
        }
        let mut paths = SpillMap::default();
        paths.spill_to(directory);
        for start in (0..length).step_by(BUFFER_BYTES) {
            let bytes = state_files::read_from(&file, start, BUFFER_BYTES as u64)?;
            if !bytes.as_chunks().0.iter().all(|hash| paths.insert(key(*hash), [])) {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        let mut unwritten = Spill::default();
        unwritten.spill_to(directory);
        Ok(Self { file, paths, count, unwritten, is_incomplete: AtomicBool::new(false) })
    }

    /// Opens the file if an earlier attempt has created it.
    pub(crate) fn open_existing(path: &Path) -> io::Result<Option<Self>> {
        match state_files::open(path, Access::Read) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Ok(_) | Err(_) => Self::open(path).map(Some),
        }
    }

    /// A negative answer is valid only if [`Journal::check`] succeeds afterwards.
    pub(crate) fn contains(&self, path: &[u8]) -> bool {
        let found = self.paths.get(key(hash(path)));
        self.is_incomplete.fetch_or(found.is_err(), Ordering::Relaxed);
        matches!(found, Ok(Some([])))
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Adds a path; [`Journal::write`] stores it.
    pub(crate) fn insert(&mut self, path: &[u8]) {
        let hash = hash(path);
        let is_stored = self.paths.insert(key(hash), []) && self.unwritten.push(&[&hash]).is_some();
        *self.is_incomplete.get_mut() |= !is_stored;
        self.count += 1;
    }

    /// Fails if the journal has lost a path.
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.is_incomplete.load(Ordering::Relaxed) {
            return Err(io::Error::other("the state directory is full or unreadable"));
        }
        Ok(())
    }

    pub(crate) fn write(&mut self) -> io::Result<()> {
        let written = self.check().and_then(|()| self.copy_unwritten());
        self.unwritten.clear();
        written
    }

    fn copy_unwritten(&self) -> io::Result<()> {
        let mut writer = io::BufWriter::new(&self.file);
        let mut record = Vec::new();
        let mut next = 0;
        while next < self.unwritten.length() {
            next = self.unwritten.read(next, &mut record)?;
            writer.write_all(&record)?;
        }
        writer.flush()
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

fn hash(path: &[u8]) -> PathHash {
    dwcp_compression::content_id(path).0
}

fn key(hash: PathHash) -> Key {
    let number = u128::from_le_bytes(hash);
    Key { group: (number >> 64) as u64, member: number as u64 }
}

const BUFFER_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_record_hides_neither_earlier_nor_later_ones() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("jobs/journal");
        for torn in 0..16 {
            let mut journal = Journal::open(&path).unwrap();
            assert!((0..torn).all(|earlier| journal.contains(&[earlier])) && !journal.contains(&[torn]));
            journal.insert(&[torn]);
            journal.write().unwrap();
            journal.file.write_all(&vec![7; torn.into()]).unwrap();
        }
    }
}
