//! Writes the chunks of a very large file without filling the page cache.
//!
//! Writes start buffered, with write-behind, so that the disk works during the transfer and gets large sorted requests.
//! But a buffered write copies its data and holds the inode's lock exclusively, so one file is written no faster than
//! one core copies. On ext4 and XFS, direct writes (`O_DIRECT`) to preallocated space share that lock and copy nothing.
//! They are synchronous and arrive out of order, which suits only fast disks, so they are tried at high rates and kept
//! if the rate holds.
use dwcp_sys::writeback::start_writeback;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, OFlag, PosixFadviseAdvice, fallocate, open, posix_fadvise};
use nix::sys::stat::Mode;
use nix::sys::statfs::{EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, fstatfs};
use nix::sys::uio::pwrite;
use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::storage::durable::SYNCFS_TYPES;

/// The writer of one file. Several threads may use it at the same time.
#[derive(Debug)]
pub struct BulkWriter {
    file: Arc<OwnedFd>,
    content: Content,
    direct: Option<Direct>,
    buffered_bytes: AtomicU64,
}

/// What is known about the way a file is filled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// Every byte is written, and none is read before the last write.
    Fresh,
    /// The file has holes or data from an earlier attempt, or deltas may read from it. Its pages stay cached, and no
    /// space is preallocated.
    Mixed,
}

#[derive(Debug)]
struct Direct {
    file: OwnedFd,
    /// The rest of the file may share a page with the resume map, which is written through the page cache.
    end: u64,
    /// Whether the trial's mode is [`WriteMode::Direct`], for readers that must not lock.
    is_enabled: AtomicBool,
    /// The numbers of the preallocated segments.
    segments: Mutex<BTreeSet<u64>>,
    trial: Mutex<Trial>,
}

/// Chooses between buffered and direct writes by the file's rate in consecutive periods.
#[derive(Debug)]
struct Trial {
    mode: WriteMode,
    since: Instant,
    bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum WriteMode {
    Buffered,
    /// Holds the rate of the last buffered period, in bytes per second.
    Direct(f64),
    /// Direct writes were slower or were refused.
    BufferedPermanently,
}

impl BulkWriter {
    /// Returns `None` if plain writes suit the file, because it is small or not on a local disk.
    #[must_use]
    pub fn new(file: &Arc<OwnedFd>, size: u64, content: Content) -> Option<Self> {
        if size < BYTES_MIN {
            return None;
        }
        let kind = fstatfs(file).ok().map(|found| found.filesystem_type())?;
        // On btrfs and f2fs, direct writes and preallocation would disable compression.
        let may_be_direct = content == Content::Fresh && matches!(kind, EXT4_SUPER_MAGIC | XFS_SUPER_MAGIC);
        let direct = may_be_direct.then(|| Direct::open(file, size)).flatten();
        let writer = Self { file: Arc::clone(file), content, direct, buffered_bytes: AtomicU64::new(0) };
        SYNCFS_TYPES.contains(&kind).then_some(writer)
    }

    /// Whether writes bypass the page cache. Only then do parallel writes help.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        // Relaxed: either kind of write is correct.
        self.direct.as_ref().is_some_and(|direct| direct.is_enabled.load(Ordering::Relaxed))
    }

    /// Writes like pwrite(2), so the count may be short.
    ///
    /// # Errors
    /// The system's error.
    pub fn write(&self, bytes: &[u8], offset: u64) -> Result<usize, Errno> {
        if let Some(direct) = self.direct.as_ref().filter(|direct| offset < direct.end) {
            direct.prepare(offset, bytes.len() as u64);
            if self.is_direct() {
                let length = (direct.end - offset).min(bytes.len() as u64) as usize;
                match pwrite(&direct.file, &bytes[..length], offset as i64) {
                    // The buffer or the range is not aligned as this device requires.
                    Err(Errno::EINVAL) => direct.update(|trial| trial.mode = WriteMode::BufferedPermanently),
                    other => return other,
                }
            }
        }
        let count = pwrite(&*self.file, bytes, offset as i64)?;
        let before = self.buffered_bytes.fetch_add(count as u64, Ordering::Relaxed);
        if before % WRITE_BEHIND_BYTES + count as u64 >= WRITE_BEHIND_BYTES {
            self.write_behind();
        }
        Ok(count)
    }

    /// Starts writing the dirty pages. `POSIX_FADV_DONTNEED` does that too, and also drops the pages that are clean.
    fn write_behind(&self) {
        let started = match self.content {
            Content::Fresh => posix_fadvise(&*self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED),
            Content::Mixed => start_writeback(&*self.file),
        };
        if let Err(errno) = started {
            // The next flush reports a write that has failed.
            tracing::debug!(%errno, "cannot start writeback");
        }
    }
}

impl Direct {
    /// Opens the file a second time, because `O_DIRECT` applies to all duplicates of a descriptor.
    fn open(file: &OwnedFd, size: u64) -> Option<Self> {
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let file = open(path.as_str(), OFlag::O_WRONLY | OFlag::O_DIRECT | OFlag::O_CLOEXEC, Mode::empty());
        Some(Self {
            file: file.inspect_err(|errno| tracing::debug!(%errno, "cannot use direct I/O")).ok()?,
            end: size - size % FOLIO_BYTES_MAX,
            is_enabled: AtomicBool::new(false),
            segments: Mutex::default(),
            trial: Mutex::new(Trial { mode: WriteMode::Buffered, since: Instant::now(), bytes: 0 }),
        })
    }

    /// Must be called before each write of either kind.
    fn prepare(&self, offset: u64, length: u64) {
        self.preallocate(offset / SEGMENT_BYTES);
        self.update(|trial| trial.count(length, Instant::now()));
    }

    fn update(&self, change: impl FnOnce(&mut Trial)) {
        let mut trial = self.trial.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut trial);
        let is_direct = matches!(trial.mode, WriteMode::Direct(_));
        if self.is_enabled.swap(is_direct, Ordering::Relaxed) != is_direct {
            tracing::debug!(mode = ?trial.mode, "a file is written in another mode");
        }
    }

    /// Space is allocated only near the data that has arrived, so that announcing a file reserves none.
    fn preallocate(&self, segment: u64) {
        let mut segments = self.segments.lock().unwrap_or_else(PoisonError::into_inner);
        let start = segment * SEGMENT_BYTES;
        let length = SEGMENT_BYTES.min(self.end - start);
        if segments.insert(segment)
            && let Err(errno) = fallocate(&self.file, FallocateFlags::empty(), start as i64, length as i64)
        {
            // If the disk is full, a write reports that.
            tracing::debug!(%errno, "cannot preallocate a part of a file");
        }
    }
}

impl Trial {
    fn count(&mut self, bytes: u64, now: Instant) {
        self.bytes += bytes;
        let elapsed = now.saturating_duration_since(self.since);
        if elapsed < PERIOD {
            return;
        }
        let rate = std::mem::take(&mut self.bytes) as f64 / elapsed.as_secs_f64();
        self.since = now;
        self.mode = match self.mode {
            WriteMode::Buffered if rate >= DIRECT_BYTES_PER_S_MIN => WriteMode::Direct(rate),
            WriteMode::Direct(buffered) if rate < buffered * RATE_SHARE_MIN => WriteMode::BufferedPermanently,
            mode @ (WriteMode::Buffered | WriteMode::Direct(_) | WriteMode::BufferedPermanently) => mode,
        };
    }
}

/// A smaller file fits into the page cache, and is often read soon after it arrives.
const BYTES_MIN: u64 = 64 << 20;
/// Preallocating waits for the direct writes in progress, so it must be rare.
const SEGMENT_BYTES: u64 = 128 << 20;
const FOLIO_BYTES_MAX: u64 = 2 << 20;
const WRITE_BEHIND_BYTES: u64 = 16 << 20;
/// Below this rate, copying takes less than half of a core.
const DIRECT_BYTES_PER_S_MIN: f64 = 1e9;
/// Direct writes must keep this share of the buffered rate. The margin allows for the variation of the link.
const RATE_SHARE_MIN: f64 = 0.8;
const PERIOD: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt as _;

    /// Whether writes are direct after each of several periods with these rates, in MB/s.
    fn is_direct<const N: usize>(rates: [u64; N]) -> [bool; N] {
        let mut trial = Trial { mode: WriteMode::Buffered, since: Instant::now(), bytes: 0 };
        rates.map(|rate| {
            let start = trial.since;
            (1..=4).for_each(|quarter| trial.count(rate * 250_000, start + PERIOD * quarter / 4));
            matches!(trial.mode, WriteMode::Direct(_))
        })
    }

    #[test]
    fn direct_writes_are_tried_at_a_high_rate_and_kept_if_it_holds() {
        assert_eq!(is_direct([100, 900, 900]), [false; 3]);
        assert_eq!(is_direct([500, 1500, 6000, 1400]), [false, true, true, true]);
        assert_eq!(is_direct([1500, 400, 1500, 1500]), [true, false, false, false]);
    }

    #[test]
    fn aligned_unaligned_and_final_writes_all_arrive() {
        let file = tempfile::tempfile().unwrap();
        let size = BYTES_MIN + 5000;
        file.set_len(size).unwrap();
        let shared = Arc::new(OwnedFd::from(file.try_clone().unwrap()));
        assert!(BulkWriter::new(&shared, BYTES_MIN - 1, Content::Fresh).is_none());
        assert!(BulkWriter::new(&shared, size, Content::Mixed).is_none_or(|writer| !writer.is_direct()));
        let direct = Direct::open(&shared, size);
        direct.iter().for_each(|direct| direct.update(|trial| trial.mode = WriteMode::Direct(0.0)));
        let writer = BulkWriter { file: shared, content: Content::Fresh, direct, buffered_bytes: 0.into() };
        let buffer: Vec<u8> = (0..24_000_u32).map(|index| (index % 251) as u8).collect();
        let aligned = &buffer[buffer.as_ptr().align_offset(4096)..];
        let writes = [(8192, &aligned[..8192]), (BYTES_MIN - 4096, &aligned[..9096]), (7, &aligned[1..100])];
        for (offset, bytes) in writes {
            let mut done = 0;
            while done < bytes.len() {
                done += writer.write(&bytes[done..], offset + done as u64).unwrap();
            }
        }
        for (offset, bytes) in writes {
            let mut found = vec![0; bytes.len()];
            file.read_exact_at(&mut found, offset).unwrap();
            assert!(found == bytes, "at {offset}");
        }
        assert_eq!(file.metadata().unwrap().len(), size);
    }
}
