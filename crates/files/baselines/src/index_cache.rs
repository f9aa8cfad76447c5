//! Caches the indexes of stored versions. An index is built at its first use, because most versions are never used. While
//! the file is unmodified, the index stays valid and the file need not be hashed again.
use std::collections::VecDeque;
use std::io;
use std::os::fd::AsFd;
use std::sync::{Mutex, PoisonError};

use dwcp_abi::wire::ContentId;

use crate::{BaselineIndex, FileBaseline};
use dwcp_fstree::FileStamp;

/// The most recently built indexes.
#[derive(Default)]
pub(crate) struct IndexCache {
    entries: Mutex<VecDeque<CacheEntry>>,
}

/// A content ID, the stamps of its files, and their index.
type CacheEntry = (ContentId, Vec<FileStamp>, BaselineIndex);

/// Memory limit for all indexes: enough for 200 MB of in-memory baselines or 12 GB of large ones.
const MAPS_BYTES_MAX: usize = 24 << 20;

impl IndexCache {
    /// Returns a version's index, building it on a miss. Returns `None` if the file does not match its content ID.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub(crate) fn of(
        &self,
        content: ContentId,
        file: impl AsFd,
        baseline: &FileBaseline,
    ) -> io::Result<Option<BaselineIndex>> {
        self.of_files(content, vec![FileStamp::of_file(file)?], baseline)
    }

    /// Like [`Self::of`], for a concatenated baseline.
    pub(crate) fn of_all(&self, compound: &FileBaseline) -> io::Result<Option<BaselineIndex>> {
        self.of_files(compound.held().content, compound.fingerprints()?, compound)
    }

    fn of_files(
        &self,
        content: ContentId,
        seen: Vec<FileStamp>,
        baseline: &FileBaseline,
    ) -> io::Result<Option<BaselineIndex>> {
        let known = |(other, fingerprints, _): &&CacheEntry| *other == content && *fingerprints == seen;
        if let Some((_, _, map)) = self.lock().iter().find(known) {
            return Ok(Some(map.clone()));
        }
        let Some(map) = BaselineIndex::build(baseline)? else { return Ok(None) };
        let mut entries = self.lock();
        // Replace any entry that is stale or that another thread added meanwhile.
        entries.retain(|(other, ..)| *other != content);
        entries.push_front((content, seen, map.clone()));
        let mut bytes = 0;
        let retained = entries.iter().take_while(|(_, _, map)| {
            bytes += map.memory_bytes();
            bytes <= MAPS_BYTES_MAX
        });
        let retained = retained.count();
        entries.truncate(retained);
        Ok(Some(map))
    }

    /// Evicts an index, so that the version is verified before its next use even if its file looks unmodified.
    pub(crate) fn forget(&self, content: ContentId) {
        self.lock().retain(|(other, ..)| *other != content);
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, VecDeque<CacheEntry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn reindexing_a_version_replaces_its_entry() {
        let space = tempfile::tempdir().unwrap();
        let (path, bytes) = (space.path().join("version"), [7_u8; 10_000]);
        fs::write(&path, bytes).unwrap();
        let (maps, content) = (IndexCache::default(), dwcp_compression::content_id(&bytes));
        for second in [1, 2] {
            let file = File::open(&path).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(second)).unwrap();
            let baseline = FileBaseline::new(file.try_clone().unwrap().into(), content, bytes.len() as u64);
            assert!(maps.of(content, &file, &baseline).unwrap().is_some());
            assert_eq!(maps.count(), 1, "{second}");
        }
    }
}
