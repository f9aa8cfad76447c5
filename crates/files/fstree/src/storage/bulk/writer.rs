//! Writes a large file without filling the page cache. Writes that cannot be direct get write-behind, so that the disk
//! works during the transfer and gets large sorted requests.
use std::collections::BTreeSet;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;

use dwcp_sys::file_ring::{self, Access};
use dwcp_sys::fs::write_full;
use dwcp_sys::payload_counters::DIRECT_WRITTEN;
use dwcp_sys::writeback::start_writeback;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};

use super::BYTES_MIN;
use super::direct::{DirectFile, suits};
use super::trial::Direction;
use crate::storage::durable::SYNCFS_TYPES;
use crate::storage::file_system::FileSystem;

/// The writer of one file, through which all its content must pass. Several threads may use it at the same time.
#[derive(Debug)]
pub(crate) struct BulkWriter {
    file: Arc<OwnedFd>,
    filling: Filling,
    direct: Option<DirectFile>,
    /// Direct writes end here. The rest may share a folio with the resume map, which is written through the page cache.
    direct_end: u64,
    /// Direct writes share this lock, and a buffered write excludes them. If a buffered write dirtied a large folio while
    /// another part of it is written directly, the kernel could not invalidate it, and it would keep stale data.
    kinds: RwLock<()>,
    /// The numbers of the preallocated segments.
    segments: Mutex<BTreeSet<u64>>,
    buffered_bytes: AtomicU64,
}

/// What is known about the way a file is filled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filling {
    /// Every byte is written, by this attempt or an earlier one.
    Whole,
    /// The file may keep holes or share blocks with another file, so no space is preallocated.
    Partly,
    /// Other programs may use the file's cached pages, so all writes are buffered and the pages stay.
    InPlace,
}

impl BulkWriter {
    /// Returns `None` if plain writes suit the file, because it is small or not on a local disk.
    #[must_use]
    pub(crate) fn new(file: &Arc<OwnedFd>, size: u64, filling: Filling) -> Option<Self> {
        if size < BYTES_MIN || !SYNCFS_TYPES.contains(&FileSystem::of(file).kind) {
            return None;
        }
        Some(Self {
            file: Arc::clone(file),
            filling,
            direct: (filling != Filling::InPlace).then(|| DirectFile::open(file, Direction::Write)).flatten(),
            direct_end: size - size % FOLIO_BYTES_MAX,
            kinds: RwLock::default(),
            segments: Mutex::default(),
            buffered_bytes: AtomicU64::new(0),
        })
    }

    /// Whether writes bypass the page cache. Only then do parallel writes help.
    #[must_use]
    pub(crate) fn is_direct(&self) -> bool {
        self.direct.as_ref().is_some_and(DirectFile::is_enabled)
    }

    /// Writes each slice at its offset, with the direct writes in flight together.
    ///
    /// # Errors
    /// The system's error. Any of the slices may be incomplete.
    pub(crate) fn write_all(&self, writes: &[(u64, &[u8])]) -> Result<(), Errno> {
        let started = Instant::now();
        let is_suited = |(offset, bytes): &&(u64, &[u8])| {
            suits(*offset, bytes) && offset + bytes.len() as u64 <= self.direct_end
        };
        let suited = writes.iter().filter(is_suited);
        let suited_bytes = suited.clone().map(|(_, bytes)| bytes.len()).sum();
        let direct = if suited_bytes > 0 { self.direct.as_ref() } else { None };
        let is_written = match direct {
            Some(direct) if direct.is_enabled() => self.write_direct(direct, suited.copied())?,
            Some(_) | None => false,
        };
        for (offset, bytes) in writes.iter().filter(|write| !is_written || !is_suited(write)) {
            self.write_buffered(bytes, *offset)?;
        }
        if let Some(direct) = direct {
            direct.trial.record(suited_bytes, started, Instant::now());
        }
        Ok(())
    }

    /// Returns false if a write was refused or short.
    fn write_direct<'a>(
        &self,
        direct: &DirectFile,
        writes: impl Iterator<Item = (u64, &'a [u8])>,
    ) -> Result<bool, Errno> {
        let _shared = self.kinds.read().unwrap_or_else(PoisonError::into_inner);
        let mut wanted = 0;
        let mut written = 0;
        let accesses = writes.map(|(offset, bytes)| {
            self.preallocate(offset / SEGMENT_BYTES);
            wanted += bytes.len();
            Access::Write(offset, bytes)
        });
        file_ring::run(direct.fd.as_fd(), accesses, |_, result| {
            direct.moved(result).map(|count| written += count)
        })?;
        DIRECT_WRITTEN.add(written);
        Ok(written == wanted)
    }

    fn write_buffered(&self, bytes: &[u8], offset: u64) -> Result<(), Errno> {
        let may_conflict = self.direct.is_some() && offset < self.direct_end;
        let exclusive = may_conflict.then(|| self.kinds.write().unwrap_or_else(PoisonError::into_inner));
        if may_conflict {
            self.preallocate(offset / SEGMENT_BYTES);
        }
        write_full(&*self.file, bytes, offset)?;
        drop(exclusive);
        let count = bytes.len() as u64;
        let before = self.buffered_bytes.fetch_add(count, Ordering::Relaxed);
        if before % WRITE_BEHIND_BYTES + count >= WRITE_BEHIND_BYTES {
            self.write_behind();
        }
        Ok(())
    }

    /// Starts writing the dirty pages. `POSIX_FADV_DONTNEED` does that too, and also drops the pages that are clean.
    fn write_behind(&self) {
        let started = match self.filling {
            Filling::Whole => posix_fadvise(&*self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED),
            // Deltas may read these pages again.
            Filling::Partly | Filling::InPlace => start_writeback(&*self.file),
        };
        if let Err(errno) = started {
            // The next flush reports a write that has failed.
            tracing::debug!(%errno, "cannot start writeback");
        }
    }

    /// Preallocation keeps a file contiguous although its chunks arrive out of order, and lets direct writes share the
    /// inode's lock. Space is allocated only near the data that has arrived, so that announcing a file reserves none.
    fn preallocate(&self, segment: u64) {
        if self.filling != Filling::Whole {
            return;
        }
        let mut segments = self.segments.lock().unwrap_or_else(PoisonError::into_inner);
        let start = segment * SEGMENT_BYTES;
        let length = SEGMENT_BYTES.min(self.direct_end - start);
        if segments.insert(segment)
            && let Err(errno) = fallocate(&*self.file, FallocateFlags::empty(), start as i64, length as i64)
        {
            // If the disk is full, a write reports that.
            tracing::debug!(%errno, "cannot preallocate a part of a file");
        }
    }
}

/// Preallocating waits for the direct writes in progress, so it must be rare.
const SEGMENT_BYTES: u64 = 128 << 20;
const FOLIO_BYTES_MAX: u64 = 2 << 20;
const WRITE_BEHIND_BYTES: u64 = 16 << 20;
