//! A process-wide LRU cache of baselines that are searched in memory. Jobs have many files open, each possibly with a
//! baseline, so they share one memory limit. An evicted baseline is read again on demand. If all entries are in use, a
//! further baseline is searched region by region.
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use dwcp_abi::wire::ContentId;
use dwcp_compression::{Baseline as _, Index};

use crate::FileBaseline;
use crate::metadata::name;

/// Memory limit of the cache, including indexes.
const CACHE_BYTES_MAX: u64 = 36 << 20;

/// There is one cache per process, because it bounds the process's memory.
static CACHE: MemoryCache = MemoryCache { entries: Mutex::new(Vec::new()) };

/// A cache entry, loaded by its first user.
pub(crate) struct CachedBaseline {
    content: ContentId,
    memory_bytes: u64,
    read: OnceLock<Option<(Vec<u8>, Arc<Index>)>>,
}

struct MemoryCache {
    /// The most recently used entry is last.
    entries: Mutex<Vec<Arc<CachedBaseline>>>,
}

/// Returns the baseline's bytes and index, or `None` if the cache has no space.
pub(crate) fn take(
    baseline: &FileBaseline,
    index: impl FnOnce(&[u8]) -> Arc<Index>,
) -> Option<Arc<CachedBaseline>> {
    let entry = CACHE.find(baseline.id(), baseline.length())?;
    entry.read_by(|| {
        let bytes = baseline.load()?;
        let index = index(&bytes);
        Ok((bytes, index))
    });
    Some(entry)
}

/// Evicts a baseline that is no longer needed, unless it is in use.
pub(crate) fn evict(content: ContentId) {
    CACHE.lock().retain(|entry| entry.content != content || Arc::strong_count(entry) > 1);
}

impl CachedBaseline {
    pub(crate) fn content(&self) -> Option<(&[u8], &Arc<Index>)> {
        let (bytes, index) = self.read.get()?.as_ref()?;
        Some((bytes, index))
    }

    /// Loads the entry once. Concurrent callers wait for the first.
    fn read_by(&self, read: impl FnOnce() -> io::Result<(Vec<u8>, Arc<Index>)>) {
        self.read.get_or_init(|| {
            let content = name(self.content);
            read().inspect_err(|error| tracing::warn!(%content, %error, "cannot read a stored baseline")).ok()
        });
    }
}

impl MemoryCache {
    fn find(&self, content: ContentId, length: u64) -> Option<Arc<CachedBaseline>> {
        let mut entries = self.lock();
        if let Some(place) = entries.iter().position(|entry| entry.content == content) {
            let entry = entries.remove(place);
            entries.push(Arc::clone(&entry));
            return Some(entry);
        }
        let memory_bytes = length + length / 8;
        while entries.iter().map(|entry| entry.memory_bytes).sum::<u64>() + memory_bytes > CACHE_BYTES_MAX {
            // Entries are only handed out under this lock, so an unused entry stays unused.
            let idle = entries.iter().position(|entry| Arc::strong_count(entry) == 1)?;
            entries.remove(idle);
        }
        let entry = Arc::new(CachedBaseline { content, memory_bytes, read: OnceLock::new() });
        entries.push(Arc::clone(&entry));
        Some(entry)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Arc<CachedBaseline>>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_entries_are_evicted() {
        let cache = MemoryCache { entries: Mutex::new(Vec::new()) };
        let third = CACHE_BYTES_MAX / 4;
        let [first, second, third_one, fourth] =
            [1, 2, 3, 4].map(|number| move |cache: &MemoryCache| cache.find(ContentId([number; 16]), third));
        let used = first(&cache).unwrap();
        drop((second(&cache).unwrap(), third_one(&cache).unwrap()));
        let also_used = fourth(&cache).unwrap();
        let contents =
            |cache: &MemoryCache| cache.lock().iter().map(|entry| entry.content.0[0]).collect::<Vec<_>>();
        assert_eq!(contents(&cache), [1, 3, 4], "the least recently used entry was evicted");
        assert!(Arc::ptr_eq(&used, &first(&cache).unwrap()), "a cached entry is not read again");
        let last = third_one(&cache).unwrap();
        assert!(second(&cache).is_none(), "all are in use");
        drop((used, also_used, last));
        assert!(second(&cache).is_some());
    }
}
