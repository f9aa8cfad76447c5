//! The content of one source: a regular file, a block device or a [`Provider`]. Transfers, deltas, orders and streams
//! read it, find its holes and check its version through this type. Only [`Content::read_method`] reveals a descriptor.
use std::cmp::Ordering;
use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;

use dwcp_abi::wire::{CHUNK_BYTES, EntryHeader};
use dwcp_engine::{FinalCheck, Hash};
use dwcp_sys::reflink::clone_range;
use nix::errno::Errno;
use nix::sys::stat::fstat;

use super::bulk::reader::ReadMethod;
use super::cold_pages::without_caching;
use super::digest::DigestKind;
use super::extents::{Extent, holes};
use super::file_content::FileContent;
use super::medium::Medium;
use super::provider::{Provider, data_extents};
use super::read_at::ReadAt;
use super::stamp::{FileStamp, is_regular, stat_file};

/// One version of an open source. Several threads may read it at the same time. Dropping it can block.
///
/// The read methods return the same bytes, and differ in their use of the page cache:
///
/// | Method | For | Pages that were not cached |
/// |---|---|---|
/// | [`Content::read_bulk`] | The data that is sent | Are bypassed with direct I/O if possible |
/// | [`Content::read_buffered`] | A pass or sample that precedes the sending | Stay until the readers have moved on |
/// | [`Content::read_once`] | The only read of this value | Are evicted immediately |
/// | [`ReadAt::read_at`] | Bytes that were read before, in any order | Are not tracked |
#[derive(Debug)]
pub struct Content {
    stamp: FileStamp,
    backend: Backend,
}

#[derive(Debug)]
enum Backend {
    File(FileContent),
    Provided { provider: Arc<dyn Provider>, path: Arc<[u8]> },
}

impl Content {
    /// The current version of a file or block device.
    ///
    /// # Errors
    /// Its status cannot be read.
    pub fn of_file(file: impl Into<Arc<OwnedFd>>) -> Result<Self, Errno> {
        let file = file.into();
        let stamp = FileStamp::of(&stat_file(&file)?);
        Ok(Self::with_stamp(file, stamp))
    }

    /// The version of a file that has this stamp. It makes no system call.
    pub(crate) fn with_stamp(file: impl Into<Arc<OwnedFd>>, stamp: FileStamp) -> Self {
        Self { stamp, backend: Backend::File(FileContent::new(file.into())) }
    }

    /// The current version of a provider's content. `path` relates it to the versions that were sent earlier.
    ///
    /// # Errors
    /// The provider cannot report its stamp.
    pub fn of_provider(provider: Arc<dyn Provider>, path: &[u8]) -> Result<Self, Errno> {
        Ok(Self { stamp: provider.stamp()?, backend: Backend::Provided { provider, path: path.into() } })
    }

    /// The same version, for a reader that may wait for long. It keeps no pages cached and no further descriptor open.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        let backend = match &self.backend {
            Backend::File(file) => Backend::File(FileContent::new(Arc::clone(&file.fd))),
            Backend::Provided { provider, path } => {
                Backend::Provided { provider: Arc::clone(provider), path: Arc::clone(path) }
            }
        };
        Self { stamp: self.stamp, backend }
    }

    /// The size of the version that was opened.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.stamp.size.unsigned_abs()
    }

    /// The status of the version that was opened.
    #[must_use]
    pub const fn stamp(&self) -> FileStamp {
        self.stamp
    }

    /// The source's current path. It is empty if the file was unlinked, or if its path leads to another file.
    #[must_use]
    pub fn path(&self) -> Arc<[u8]> {
        match &self.backend {
            Backend::File(file) => file.path().unwrap_or_default(),
            Backend::Provided { path, .. } => Arc::clone(path),
        }
    }

    /// A file's inode number and its birth time in nanoseconds, which identify it after a rename.
    #[must_use]
    pub fn inode_and_birth(&self) -> Option<[u64; 2]> {
        self.file()?.inode_and_birth()
    }

    /// Whether the source is neither a block device nor a provider.
    #[must_use]
    pub fn is_regular_file(&self) -> bool {
        self.file().is_some_and(|file| fstat(&file.fd).is_ok_and(|stat| is_regular(&stat)))
    }

    /// Whether it is a [`Provider`]'s.
    #[must_use]
    pub const fn is_provided(&self) -> bool {
        matches!(self.backend, Backend::Provided { .. })
    }

    /// Queries the kind of storage, which can block.
    #[must_use]
    pub fn medium(&self) -> Medium {
        self.file().map_or(Medium::Other, |file| Medium::of(&file.fd))
    }

    /// Whether each jump within the source starts a new download, so that it must not be sampled. [`Content::read_bulk`]
    /// and [`Content::read_buffered`] read such a source in order. This call can block.
    #[must_use]
    pub fn is_on_object_store(&self) -> bool {
        self.file().is_some_and(FileContent::is_on_object_store)
    }

    const fn file(&self) -> Option<&FileContent> {
        match &self.backend {
            Backend::File(file) => Some(file),
            Backend::Provided { .. } => None,
        }
    }
}

/// Reading. A count of bytes is short only if the source has ended.
impl Content {
    /// Fills each buffer from its offset, and returns the total number of bytes.
    ///
    /// # Errors
    /// A read fails.
    pub fn read_bulk(&self, reads: &mut [(u64, &mut [u8])]) -> Result<usize, Errno> {
        match self.file() {
            Some(file) => file.reader().read_all(reads),
            None => reads.iter_mut().map(|(offset, buffer)| self.read_at(buffer, *offset)).sum(),
        }
    }

    /// Fills a buffer through the page cache.
    ///
    /// # Errors
    /// The read fails.
    pub fn read_buffered(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
        match self.file() {
            Some(file) => file.reader().read_buffered(buffer, offset),
            None => self.read_at(buffer, offset),
        }
    }

    /// Fills a buffer without readahead, and leaves the page cache as it was.
    ///
    /// # Errors
    /// The read fails.
    pub fn read_once(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
        let Some(file) = self.file() else { return self.read_at(buffer, offset) };
        without_caching(&file.fd, offset..offset + buffer.len() as u64, || self.read_at(buffer, offset))
    }

    /// Tells a caller that must not block how to fill a buffer from this offset. It neither locks nor blocks.
    #[must_use]
    pub fn read_method(&self, buffer: &[u8], offset: u64) -> ReadMethod<'_> {
        let reader = self.file().and_then(FileContent::existing_reader);
        reader.map_or(ReadMethod::Blocking, |reader| reader.method(buffer, offset))
    }

    /// Records a read that the caller has made itself, as [`Content::read_method`] advised. It does not block.
    pub fn record_read(&self, offset: u64, length: usize, started: Instant, now: Instant) {
        if let Some(reader) = self.file().and_then(FileContent::existing_reader) {
            reader.record(offset, length, started, now);
        }
    }

    /// The ranges that may have data, in order, and widened to multiples of `alignment`.
    #[must_use]
    pub fn data_extents(&self, alignment: u64) -> Vec<Extent> {
        match &self.backend {
            Backend::File(file) => holes(&file.fd, self.size(), alignment).collect(),
            Backend::Provided { provider, .. } => data_extents(&**provider, self.size(), alignment),
        }
    }

    /// Whether a range is known to have no data.
    #[must_use]
    pub fn is_hole(&self, range: Range<u64>) -> bool {
        match &self.backend {
            Backend::File(file) => file.is_hole(range),
            Backend::Provided { provider, .. } => {
                provider.next_data(range.start).is_none_or(|data| data.start >= range.end)
            }
        }
    }

    /// Reads and hashes the first `size` bytes. Returns `None` if the source is shorter.
    pub(crate) fn digest(&self, kind: DigestKind, size: u64) -> Result<Option<Hash>, Errno> {
        match &self.backend {
            Backend::File(file) => kind.of_file(&file.fd, size),
            Backend::Provided { provider, .. } => kind.of_provider(&**provider, size),
        }
    }

    /// Copies the first `size` bytes to an empty file, and returns the number of bytes.
    ///
    /// # Errors
    /// A read or a write fails.
    pub fn copy_to(&self, copy: &mut File, size: u64) -> io::Result<u64> {
        if let Some(file) = self.file() {
            return file.copy_to(copy, size);
        }
        let mut buffer = vec![0; CHUNK_BYTES as usize];
        let copy_chunk = |offset: u64| {
            let wanted = (size - offset).min(CHUNK_BYTES.into()) as usize;
            let count = self.read_at(&mut buffer[..wanted], offset)?;
            copy.write_all(&buffer[..count]).map(|()| count as u64)
        };
        (0..size).step_by(CHUNK_BYTES as usize).map(copy_chunk).sum()
    }

    /// Makes a file share the blocks of the first `length` bytes.
    ///
    /// # Errors
    /// The two cannot share blocks, so the caller must copy the data.
    pub fn reflink_to(&self, copy: &OwnedFd, length: u64) -> Result<(), Errno> {
        clone_range(&self.file().ok_or(Errno::EOPNOTSUPP)?.fd, copy, 0, length)
    }
}

/// Advice on the page cache. It has no effect on a provider.
impl Content {
    /// Keeps the pages that other readers of the file have read last, until this value is dropped.
    pub fn keep_pages(&self) {
        if let Some(file) = self.file() {
            file.reader();
        }
    }

    /// Notes which pages of a range are cached. [`Content::read_method`] offers no descriptor before that.
    pub fn prepare(&self, offset: u64, length: usize) {
        if let Some(file) = self.file() {
            file.reader().pages().prepare(offset, length);
        }
    }

    /// Starts reading the first `length` bytes in the background.
    pub fn prefetch(&self, length: u64) {
        if let Some(file) = self.file() {
            file.reader().pages().prefetch(length);
        }
    }

    /// Evicts the pages that reads have added to the cache, without waiting for the other readers.
    pub fn evict_pages(&self) {
        if let Some(file) = self.file() {
            file.reader().pages().evict_all();
        }
    }
}

/// The checks that the bytes read belong to the version that was opened. `consistency.rs` has the rules for files.
impl Content {
    /// Finds out whether a process has the file open for writing. Call it before the reads that will be checked.
    /// Without this call, the checks assume a writer, and read the file a second time.
    pub fn note_writers(&self) {
        if let Some(file) = self.file() {
            file.note_writers(self.stamp);
        }
    }

    /// The source's status now. It does not come from an attribute cache.
    ///
    /// # Errors
    /// The status cannot be read.
    pub fn current_stamp(&self) -> Result<FileStamp, Errno> {
        match &self.backend {
            Backend::File(file) => stat_file(&file.fd).map(|stat| FileStamp::of(&stat)),
            Backend::Provided { provider, .. } => provider.stamp(),
        }
    }

    /// Whether the source still has the stamp with which it was opened.
    #[must_use]
    pub fn has_same_stamp(&self) -> bool {
        self.current_stamp() == Ok(self.stamp)
    }

    /// Whether the source has an entry's size and mtime. The answer may come from an attribute cache.
    #[must_use]
    pub fn has_size_and_mtime(&self, header: &EntryHeader) -> bool {
        let stamp = match &self.backend {
            Backend::File(file) => fstat(&file.fd).map(|stat| FileStamp::of(&stat)),
            Backend::Provided { provider, .. } => provider.stamp(),
        };
        stamp.is_ok_and(|stamp| stamp.has_size_and_mtime(header))
    }

    /// Whether the source is known, without reading it, to have had the same content since it was opened.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.check_with(|| false) == FinalCheck::Unchanged
    }

    /// Checks a source that was read to its end and had this digest. It may read all of it again.
    #[must_use]
    pub fn check(&self, kind: DigestKind, digest: Hash) -> FinalCheck {
        self.check_by(|| self.digest(kind, self.size()) == Ok(Some(digest)))
    }

    /// As [`Content::check`], for a caller that makes and compares the second read itself.
    #[must_use]
    pub fn check_by(&self, second_read_matches: impl FnOnce() -> bool) -> FinalCheck {
        self.check_with(|| {
            if let Some(file) = self.file() {
                file.prepare_second_read();
            }
            second_read_matches()
        })
    }

    /// As [`Content::check`], for a job that allows changing files.
    #[must_use]
    pub fn check_allowing_change(&self, kind: DigestKind, digest: Hash) -> FinalCheck {
        match self.current_stamp().map(|now| now.size.cmp(&self.stamp.size)) {
            // A file that has grown arrives in any case, so it needs no second read.
            Ok(Ordering::Greater) => FinalCheck::ChangeAllowed,
            Ok(Ordering::Equal) => match self.check(kind, digest) {
                FinalCheck::Changed => FinalCheck::ChangeAllowed,
                check => check,
            },
            // A read that races with a truncation can return zeros that the file never had.
            Ok(Ordering::Less) | Err(_) => self.check(kind, digest),
        }
    }

    /// As [`Content::check`], for the last read of a file that is delivered even if it has changed again.
    #[must_use]
    pub fn check_last_read(&self, kind: DigestKind, digest: Hash) -> FinalCheck {
        // A read that races with a truncation can return zeros that the file never had.
        let has_its_size = || self.current_stamp().is_ok_and(|now| now.size >= self.stamp.size);
        match self.check(kind, digest) {
            FinalCheck::Changed if has_its_size() => FinalCheck::ChangeAllowed,
            check => check,
        }
    }

    /// Checks the source's status, and calls `is_unchanged` if the status cannot decide.
    pub(super) fn check_with(&self, is_unchanged: impl FnOnce() -> bool) -> FinalCheck {
        match &self.backend {
            Backend::File(file) => file.check_with(self.stamp, is_unchanged),
            // A provider's stamp shows every write.
            Backend::Provided { .. } if self.has_same_stamp() => FinalCheck::Unchanged,
            Backend::Provided { .. } => FinalCheck::Changed,
        }
    }
}

impl ReadAt for Content {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
        match &self.backend {
            Backend::File(file) => file.fd.read_at(buffer, offset),
            Backend::Provided { provider, .. } => provider.read_at(buffer, offset),
        }
    }
}
