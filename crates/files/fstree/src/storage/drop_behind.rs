//! Keeps a large file from filling the page cache while it is read. The file is divided into regions. The
//! [cold pages](ColdPages) of a region are noted before readahead reaches it, and evicted once the reader has passed it.
//!
//! All readers of one file share this state, because each would otherwise mistake the pages of the others for hot ones.
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::fcntl::PosixFadviseAdvice;

use super::caches::cached_status;
use super::cold_pages::{ColdPages, advise, is_evictable};
use super::file_system::FileSystem;

/// One reader of a file. Dropping the last one evicts the remaining cold pages, which can block.
#[derive(Debug, Clone)]
pub struct DropBehind<F: AsFd> {
    /// `None` if the file's pages cannot be evicted.
    shared: Option<Arc<Shared>>,
    size: u64,
    /// The distance from the region that is entered to the one that is evicted.
    regions_behind: u64,
    file: F,
}

#[derive(Debug)]
struct Shared {
    inode: u64,
    system: Arc<FileSystem>,
    /// The examined regions by number, the least recently used first.
    regions: Mutex<VecDeque<(u64, ColdPages)>>,
    /// A direct-mapped set of the regions that have been prepared. Relaxed is enough, because a stale value only leaves
    /// pages in the cache.
    prepared: [AtomicU64; REGIONS_MAX],
    /// Likewise, the regions that were mostly not cached when they were examined.
    cold: [AtomicU64; REGIONS_MAX],
}

impl<F: AsFd> DropBehind<F> {
    /// Examines no page yet.
    pub fn new(file: F) -> Self {
        let Ok(status) = cached_status(&file) else {
            return Self { shared: None, size: 0, regions_behind: REGIONS_BEHIND, file };
        };
        let system = FileSystem::with_device(&file, status.device);
        // The size and the file system of a block device describe only its node.
        let size = if status.is_block_device { u64::MAX } else { status.size };
        let shared = (status.is_block_device || size > 0 && is_evictable(&system)).then(|| {
            let mut files = lock(&FILES);
            let shared = files.entry((status.device, status.inode)).or_insert_with(|| {
                let prepared = [const { AtomicU64::new(NO_REGION) }; REGIONS_MAX];
                let cold = [const { AtomicU64::new(NO_REGION) }; REGIONS_MAX];
                Arc::new(Shared { inode: status.inode, system, regions: Mutex::default(), prepared, cold })
            });
            Arc::clone(shared)
        });
        Self { shared, size, regions_behind: REGIONS_BEHIND, file }
    }

    /// Evicts later, for a reader whose threads may be hundreds of megabytes apart.
    #[must_use]
    pub(crate) fn for_distant_reads(mut self) -> Self {
        self.regions_behind = REGIONS_BEHIND_DISTANT;
        self
    }

    /// Whether a chunk at this offset may be read without [`DropBehind::prepare`]. It neither locks nor blocks.
    pub fn is_prepared(&self, offset: u64) -> bool {
        let Some(shared) = &self.shared else { return true };
        let region = offset / REGION_BYTES;
        // A region was examined with its predecessor, so its other chunks need not wait for the first one.
        shared.has(region) || region > 0 && !offset.is_multiple_of(REGION_BYTES) && shared.has(region - 1)
    }

    /// Whether a prepared offset is probably not cached. It neither locks nor blocks.
    pub(super) fn is_cold(&self, offset: u64) -> bool {
        let region = offset / REGION_BYTES;
        self.shared.as_ref().is_some_and(|shared| shared.cold_slot(region).load(Ordering::Relaxed) == region)
    }

    pub(super) fn is_on_object_store(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.system.is_object_store())
    }

    pub(super) const fn file(&self) -> &F {
        &self.file
    }

    /// The size of the file; `u64::MAX` for a block device.
    pub(super) const fn size(&self) -> u64 {
        self.size
    }

    /// Call this before each read.
    pub fn prepare(&self, offset: u64, length: usize) {
        let Some(shared) = &self.shared else { return };
        let end = offset.saturating_add(length as u64);
        for region in offset / REGION_BYTES..end.div_ceil(REGION_BYTES) {
            if !shared.has(region) {
                self.enter(shared, region);
            }
        }
    }

    /// Makes the kernel read the first `length` bytes in the background, unless they are cached.
    pub fn prefetch(&self, length: u64) {
        let Some(shared) = &self.shared else { return };
        // The steps are in flight together, so an object store could get them in any order. The first starts its download.
        let length = if shared.system.is_object_store() { length.min(PREFETCH_STEP_BYTES) } else { length };
        self.prepare(0, length as usize);
        let is_cold = lock(&shared.regions).iter().any(|(region, cold)| *region == 0 && !cold.is_empty());
        // The state of a file on a server may be concealed.
        if is_cold || shared.system.has_server() {
            // A direct read would fetch these pages a second time.
            shared.cold_slot(0).store(NO_REGION, Ordering::Relaxed);
            for start in (0..length).step_by(PREFETCH_STEP_BYTES as usize) {
                advise(
                    &self.file,
                    &(start..start + PREFETCH_STEP_BYTES),
                    PosixFadviseAdvice::POSIX_FADV_WILLNEED,
                );
            }
        }
    }

    /// Evicts the remaining cold pages without waiting for the other readers.
    pub fn evict_all(&self) {
        if let Some(shared) = &self.shared {
            shared.evict_all(&self.file);
        }
    }

    fn enter(&self, shared: &Shared, current: u64) {
        let mut regions = lock(&shared.regions);
        for region in (current..=current + REGIONS_AHEAD).filter(|region| !self.range(*region).is_empty()) {
            let index = regions.iter().position(|(known, _)| *known == region);
            let known = index.and_then(|index| regions.remove(index));
            regions.push_back(known.unwrap_or_else(|| (region, self.examine(shared, region))));
        }
        shared.slot(current).store(current, Ordering::Relaxed);
        // Regions further behind may belong to another reader, so they stay until they are the oldest.
        let mut excess = regions.len().saturating_sub(REGIONS_MAX);
        regions.retain(|(region, cold)| {
            let stays = excess == 0 && region + self.regions_behind != current;
            excess = excess.saturating_sub(1);
            if !stays {
                shared.slot(*region).store(NO_REGION, Ordering::Relaxed);
                cold.evict(&self.file);
            }
            stays
        });
    }

    fn examine(&self, shared: &Shared, region: u64) -> ColdPages {
        let range = self.range(region);
        let length = range.end - range.start;
        let cold = ColdPages::probe(self.file.as_fd(), &shared.system, range);
        let entry = if cold.bytes() > length / 2 { region } else { NO_REGION };
        shared.cold_slot(region).store(entry, Ordering::Relaxed);
        cold
    }

    fn range(&self, region: u64) -> Range<u64> {
        region.saturating_mul(REGION_BYTES)..(region + 1).saturating_mul(REGION_BYTES).min(self.size)
    }
}

impl<F: AsFd> Drop for DropBehind<F> {
    fn drop(&mut self) {
        // The other readers would hold the long tail of this one until they finish.
        if self.regions_behind > REGIONS_BEHIND && self.size > REGIONS_BEHIND * REGION_BYTES {
            self.evict_all();
        }
        let Some(shared) = self.shared.take() else { return };
        let mut files = lock(&FILES);
        // The table has one reference. The count falls only under its lock.
        if Arc::strong_count(&shared) > 2 {
            return drop(shared);
        }
        files.remove(&(shared.system.device, shared.inode));
        drop(files);
        shared.evict_all(&self.file);
    }
}

impl Shared {
    fn evict_all(&self, file: impl AsFd) {
        for (region, cold) in lock(&self.regions).drain(..) {
            self.slot(region).store(NO_REGION, Ordering::Relaxed);
            cold.evict(&file);
        }
    }

    fn has(&self, region: u64) -> bool {
        self.slot(region).load(Ordering::Relaxed) == region
    }

    fn cold_slot(&self, region: u64) -> &AtomicU64 {
        &self.cold[region as usize % REGIONS_MAX]
    }

    fn slot(&self, region: u64) -> &AtomicU64 {
        &self.prepared[region as usize % REGIONS_MAX]
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The files that are being read, by device and inode.
static FILES: Mutex<BTreeMap<(u64, u64), Arc<Shared>>> = Mutex::new(BTreeMap::new());

/// A multiple of the largest folio, because the kernel evicts no part of one.
const REGION_BYTES: u64 = 8 << 20;
/// Readahead reaches up to twice `read_ahead_kb`, which is at most 16 MiB on common systems.
const REGIONS_AHEAD: u64 = 5;
/// Concurrent reads finish out of order, and a delta reads its chunk again.
const REGIONS_BEHIND: u64 = 6;
const REGIONS_BEHIND_DISTANT: u64 = 40;
const REGIONS_MAX: usize = 64;
/// One call may read no more than `read_ahead_kb`, which has this default.
const PREFETCH_STEP_BYTES: u64 = 128 << 10;
const NO_REGION: u64 = u64::MAX;
