//! Leaves the page cache as a read has found it: it notes the pages that are not cached before the read, and evicts
//! only those afterwards. `POSIX_FADV_DONTNEED` on a whole file would also evict the pages that other processes use.
//!
//! `RWF_DONTCACHE` is not used. Most kernels and file systems lack it, and a file that is read twice in a row would
//! come from the storage twice.
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};

use dwcp_sys::proactor::read_cached;
use dwcp_sys::residency::{cached_pages, count_cached, page_bytes};
use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::statfs::OVERLAYFS_SUPER_MAGIC;

use super::extents::ZFS_SUPER_MAGIC;
use super::file_system::FileSystem;

/// Calls `read`, which reads one range of a file, and evicts the pages that it has added to the cache. If the range was
/// not cached, the descriptor has no readahead afterwards.
pub fn without_caching<T>(file: impl AsFd, range: Range<u64>, read: impl FnOnce() -> T) -> T {
    let cold = ColdPages::find(&file, &FileSystem::of(&file), range);
    if !cold.is_empty() {
        // Readahead would leave pages outside the range in the cache.
        advise(&file, &(0..0), PosixFadviseAdvice::POSIX_FADV_RANDOM);
    }
    let result = read();
    cold.evict(&file);
    result
}

/// The ranges of a file that were not cached. A page counts as cached if the kernel does not reveal its state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ColdPages(Vec<Range<u64>>);

impl ColdPages {
    /// Examines a range of a regular file.
    pub(crate) fn find(file: impl AsFd, system: &FileSystem, range: Range<u64>) -> Self {
        if is_evictable(system) { Self::probe(file.as_fd(), system, range) } else { Self::default() }
    }

    /// Examines a range whose pages can be evicted. It tries the cheapest method first.
    pub(super) fn probe(file: BorrowedFd<'_>, system: &FileSystem, range: Range<u64>) -> Self {
        if range.is_empty() {
            return Self::default();
        }
        let page = page_bytes();
        let pages = range.start / page * page..range.end.next_multiple_of(page);
        let count = (system.kind != OVERLAYFS_SUPER_MAGIC).then(|| count_cached(file, &pages).ok()).flatten();
        let found = match count {
            Some(0) => Some(Self(vec![pages])),
            Some(count) if count * page >= pages.end - pages.start => None,
            Some(_) => Self::by_mapping(file, &pages),
            // A mapping costs more than reading a small file, which is usually cached in full or not at all.
            None if range.end <= SAMPLED_BYTES_MAX => {
                Self::by_sample(file, &pages).or_else(|| Self::by_mapping(file, &pages))
            }
            None => Self::by_mapping(file, &pages).or_else(|| Self::by_sample(file, &pages)),
        };
        found.unwrap_or_default()
    }

    /// Finds the state of each page. This needs ownership of the file, or permission to write to it.
    fn by_mapping(file: BorrowedFd<'_>, pages: &Range<u64>) -> Option<Self> {
        let states = cached_pages(file, pages).ok()?;
        let mut cold = Vec::new();
        let mut start = pages.start;
        for run in states.chunk_by(bool::eq) {
            let end = start + run.len() as u64 * page_bytes();
            if !run[0] {
                cold.push(start..end);
            }
            start = end;
        }
        // Without that permission, the kernel even reports a page beyond the end of the file as cached.
        let is_concealed = cold.is_empty() && cached_pages(file, &BEYOND_ANY_FILE).ok()? == [true];
        (!is_concealed).then_some(Self(cold))
    }

    /// Assumes that the range has the state of its middle page. This needs a file system with `RWF_NOWAIT`.
    fn by_sample(file: BorrowedFd<'_>, pages: &Range<u64>) -> Option<Self> {
        let middle = pages.start.midpoint(pages.end) / page_bytes() * page_bytes();
        // A miss may start a read, which is useful only at the start of a small file.
        let is_small = pages.end <= SAMPLED_BYTES_MAX;
        let offset = if is_small { pages.start } else { middle };
        // That read may finish so early that the call succeeds. For a large range, this is worth two further calls.
        let blocks_read =
            || (!is_small).then(|| getrusage(UsageWho::RUSAGE_THREAD).map(|usage| usage.block_reads()));
        let before = blocks_read();
        match read_cached(file, &mut [0], offset) {
            Ok(_) if blocks_read() == before => Some(Self::default()),
            Ok(_) | Err(Errno::EAGAIN) => Some(Self(vec![pages.clone()])),
            Err(_) => None,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|range| range.end - range.start).sum()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The kernel keeps the pages that are dirty or mapped by now.
    pub(crate) fn evict(&self, file: impl AsFd) {
        for range in &self.0 {
            advise(&file, range, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
    }
}

/// ZFS has its own cache, whose contents cannot be examined.
pub(super) fn is_evictable(system: &FileSystem) -> bool {
    !system.is_in_memory() && system.kind != ZFS_SUPER_MAGIC
}

pub(super) fn advise(file: impl AsFd, range: &Range<u64>, advice: PosixFadviseAdvice) {
    let length = range.end - range.start;
    if let Err(errno) = posix_fadvise(file, range.start.cast_signed(), length.cast_signed(), advice) {
        tracing::debug!(%errno, "cannot advise the kernel about the pages of a source");
    }
}

const SAMPLED_BYTES_MAX: u64 = 128 << 10;
const BEYOND_ANY_FILE: Range<u64> = 1 << 60..(1 << 60) + 1;

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt as _;

    /// Kernels before 6.5 depend on this method. The holes of the file are its cold pages.
    #[test]
    fn a_mapping_shows_the_cold_ranges() {
        const PART: u64 = 2 << 20;
        let file = tempfile::tempfile().unwrap();
        file.set_len(3 * PART).unwrap();
        file.write_all_at(&vec![1; PART as usize], PART).unwrap();
        let find = |range| ColdPages::by_mapping(file.as_fd(), &range).unwrap().0;
        assert_eq!(find(0..3 * PART), [0..PART, 2 * PART..3 * PART]);
        assert_eq!(find(PART..2 * PART), []);
    }
}
