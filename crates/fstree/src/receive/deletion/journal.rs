//! A set of paths that a job keeps across its attempts, as an append-only file of 16-byte hashes. Backups and
//! `--max-delete` have one each.
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::SystemTime;

use dwcp_sys::state_files::{self, Access};

/// The journal of one job.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    paths: HashSet<PathHash>,
    unwritten: Vec<u8>,
}

type PathHash = [u8; 16];

impl Journal {
    /// Opens the file, or creates it durably.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let directory = path.parent().unwrap_or(path);
        state_files::create_directory(directory)?;
        let file = state_files::open(path, Access::Append)?;
        let bytes = state_files::read_from(&file, 0, u64::MAX)?;
        let (records, torn) = bytes.as_chunks();
        file.set_len((bytes.len() - torn.len()) as u64)?;
        // Journals of peers' jobs are pruned by age.
        file.set_modified(SystemTime::now())?;
        if !state_files::is_in_memory(path) {
            File::open(directory)?.sync_all()?;
        }
        Ok(Self { file, paths: records.iter().copied().collect(), unwritten: Vec::new() })
    }

    pub(super) fn contains(&self, path: &[u8]) -> bool {
        self.paths.contains(&hash(path))
    }

    pub(super) fn count(&self) -> usize {
        self.paths.len()
    }

    /// Adds a path; [`Journal::write`] stores it.
    pub(super) fn insert(&mut self, path: &[u8]) {
        let hash = hash(path);
        self.paths.insert(hash);
        self.unwritten.extend_from_slice(&hash);
    }

    pub(super) fn write(&mut self) -> io::Result<()> {
        let written = self.file.write_all(&self.unwritten);
        self.unwritten.clear();
        written
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

fn hash(path: &[u8]) -> PathHash {
    let mut hash = PathHash::default();
    blake3::Hasher::new().update(path).finalize_xof().fill(&mut hash);
    hash
}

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
