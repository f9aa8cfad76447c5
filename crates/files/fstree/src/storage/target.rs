//! The writer of one large file or stream. Transfers, orders and streams all write through it, so it alone decides which
//! pages are left out, and whether a write is direct, buffered or appended. It neither flushes nor names the file.
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_sys::fs::write_full;
use dwcp_sys::reflink::clone_range;
use dwcp_sys::writeback::start_writeback_of;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::stat::fstat;

use super::appender::Appender;
use super::bulk::writer::{BulkWriter, Filling};
use super::caches::cached_status;
use super::changed_pages::changed_pages;
use super::durable::SYNCFS_TYPES;
use super::extents::Zeros;
use super::file_system::FileSystem;
use super::medium::Medium;
use super::read_at::ReadAt;
use super::resume_map::Partial;
use super::zero_pages::next_data;

/// A file that is written at any offsets, in any order, by any number of threads. Dropping it can block.
#[derive(Debug)]
pub struct Target {
    fd: Arc<OwnedFd>,
    zeros: Zeros,
    /// The resume map.
    partial: Option<Arc<Partial>>,
    writer: Option<BulkWriter>,
    appender: Option<Arc<Appender>>,
    /// Below this offset, only the pages that differ from the file's content are written.
    compared_bytes: u64,
    /// Buffered writes exclude each other in the kernel, which would spin while they wait.
    buffered: Mutex<()>,
}

/// The place of a chunk in a [`Target`].
#[derive(Debug, Clone, Copy)]
pub struct ChunkPosition {
    /// The offset of the object in the file. It is 0 except for a part of a stream.
    pub object_start: u64,
    /// The offset of the chunk in the object.
    pub offset: u64,
    /// The length in bytes. A hole may span several chunks.
    pub length: u32,
}

/// Why a chunk was not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteError {
    /// The attempt has closed the partial file.
    Closed,
    /// The storage has failed.
    System(Errno),
}

impl Target {
    /// A file of unknown size, which gets every byte through the page cache.
    #[must_use]
    pub const fn new(fd: Arc<OwnedFd>) -> Self {
        Self {
            fd,
            zeros: Zeros::Written,
            partial: None,
            writer: None,
            appender: None,
            compared_bytes: 0,
            buffered: Mutex::new(()),
        }
    }

    pub(crate) fn of_partial(
        fd: Arc<OwnedFd>,
        size: u64,
        filling: Filling,
        zeros: Zeros,
        partial: Option<Arc<Partial>>,
    ) -> Self {
        let writer = BulkWriter::new(&fd, size, filling);
        Self { writer, zeros, partial, ..Self::new(fd) }
    }

    /// Passes all writes through an appender, if the object has one.
    #[must_use]
    pub fn with_appender(self, appender: Option<Arc<Appender>>) -> Self {
        Self { appender, ..self }
    }

    /// Leaves the unchanged pages in the first `compared_bytes` of the file alone.
    #[must_use]
    pub fn comparing_below(self, compared_bytes: u64) -> Self {
        Self { compared_bytes, ..self }
    }

    /// Queries the kind of storage, which can block.
    #[must_use]
    pub fn medium(&self) -> Medium {
        Medium::of(&self.fd)
    }

    /// Queries the device number of the file system. It is 0 if it is unknown.
    #[must_use]
    pub fn device(&self) -> u64 {
        cached_status(&self.fd).map_or(0, |status| status.device)
    }

    /// Whether writes bypass the page cache, so that several can be in progress at the same time.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.writer.as_ref().is_some_and(BulkWriter::is_direct)
    }

    /// Whether the writes go to this very file.
    pub fn is_file(&self, file: impl AsFd) -> bool {
        let Ok(own) = fstat(&self.fd) else { return false };
        fstat(file).is_ok_and(|other| own.st_dev == other.st_dev && own.st_ino == other.st_ino)
    }

    /// Writes each slice at its offset, for a caller that records its own progress. Unless the writes are direct, the
    /// calling threads take turns.
    ///
    /// # Errors
    /// The storage's error. Any of the slices may be incomplete.
    pub fn write_all(&self, writes: &[(u64, &[u8])]) -> Result<(), Errno> {
        let _turn = (!self.is_direct()).then(|| self.buffered.lock().unwrap_or_else(PoisonError::into_inner));
        let mut batch = Batch::new(self);
        writes.iter().try_for_each(|(offset, bytes)| batch.add(*offset, bytes))?;
        batch.submit()
    }

    /// Writes a chunk, or nothing for a hole, and then marks it in the resume map. The chunk is acknowledged after this
    /// returns, so a chunk that the sender knows to be written is never requested again. The marks of direct
    /// writes are delayed, so a few of those chunks may be requested again after the process is killed.
    ///
    /// # Errors
    /// The file is closed, or the write fails.
    pub fn write_chunk(&self, position: ChunkPosition, bytes: Option<&[u8]>) -> Result<(), WriteError> {
        self.write_chunks(std::iter::once((position, bytes)))
    }

    /// As [`Target::write_chunk`], for several chunks, whose direct writes are in flight together. They share one result.
    ///
    /// # Errors
    /// The file is closed, or a write fails.
    pub fn write_chunks<'a>(
        &self,
        chunks: impl Iterator<Item = (ChunkPosition, Option<&'a [u8]>)> + Clone,
    ) -> Result<(), WriteError> {
        let Some(partial) = &self.partial else { return self.store(chunks).map_err(WriteError::System) };
        let begun = chunks.clone().take_while(|_| partial.begin()).count();
        let result = if begun == chunks.clone().count() {
            self.store(chunks.clone()).map_err(WriteError::System)
        } else {
            Err(WriteError::Closed)
        };
        for (position, bytes) in chunks.take(begun) {
            let chunk = (position.offset / u64::from(CHUNK_BYTES)) as u32;
            if result.is_ok() && bytes.is_none() && position.length > CHUNK_BYTES {
                partial.mark_hole(position.offset, u64::from(position.length));
            } else if result.is_err() || !partial.completes(position.offset, u64::from(position.length)) {
                partial.end(1);
            } else if self.is_direct() {
                partial.mark_soon(chunk);
            } else {
                partial.mark(chunk, 1);
            }
        }
        result
    }

    /// Lets the disk write a finished range while the job continues. A large file does that by itself.
    pub fn write_behind(&self, range: Range<u64>) {
        if self.writer.is_none()
            && SYNCFS_TYPES.contains(&FileSystem::of(&self.fd).kind)
            && let Err(errno) = start_writeback_of(&self.fd, range)
        {
            // The file's flush reports a write that has failed.
            tracing::debug!(%errno, "cannot start writeback");
        }
    }

    /// Shares the blocks that another file has in the same range.
    ///
    /// # Errors
    /// The two cannot share blocks, so the caller must write the data.
    pub fn reflink_from(&self, file: impl AsFd, offset: u64, length: u64) -> Result<(), Errno> {
        clone_range(file, &self.fd, offset, length)
    }

    /// Turns a range into a hole.
    ///
    /// # Errors
    /// The storage has no holes, or has failed.
    pub fn punch_hole(&self, offset: u64, length: u32) -> Result<(), Errno> {
        let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        fallocate(&self.fd, flags, offset.cast_signed(), length.into())
    }

    fn store<'a>(
        &self,
        chunks: impl Iterator<Item = (ChunkPosition, Option<&'a [u8]>)>,
    ) -> Result<(), Errno> {
        let mut batch = Batch::new(self);
        for (position, bytes) in chunks {
            let offset = position.object_start + position.offset;
            match bytes {
                Some(bytes) => batch.add(offset, bytes)?,
                None if self.zeros == Zeros::Overwritten => self.clear(offset, position.length)?,
                // The range has its content already.
                None => {}
            }
        }
        batch.submit()
    }

    /// Makes a range read as zeros.
    fn clear(&self, offset: u64, length: u32) -> Result<(), Errno> {
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        // A hole would not extend a file that is appended to, and not every file system and device can punch one.
        if self.appender.is_none() && self.punch_hole(offset, length).is_ok() {
            return Ok(());
        }
        (0..length as usize).step_by(ZEROS.len()).try_for_each(|at| {
            self.write_ranges(&[(offset + at as u64, &ZEROS[..ZEROS.len().min(length as usize - at)])])
        })
    }

    fn write_ranges(&self, ranges: &[(u64, &[u8])]) -> Result<(), Errno> {
        match (&self.appender, &self.writer) {
            (Some(appender), _) => {
                ranges.iter().try_for_each(|(offset, bytes)| appender.write(bytes, *offset))
            }
            (None, Some(writer)) => writer.write_all(ranges),
            (None, None) => {
                ranges.iter().try_for_each(|(offset, bytes)| write_full(&*self.fd, bytes, *offset))
            }
        }
    }
}

impl ReadAt for Target {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
        self.fd.read_at(buffer, offset)
    }
}

/// Ranges that are submitted together. They are on the stack, because a worker writes the files of tmpfs itself.
struct Batch<'a> {
    target: &'a Target,
    ranges: [(u64, &'a [u8]); RANGES_MAX],
    count: usize,
}

impl<'a> Batch<'a> {
    const fn new(target: &'a Target) -> Self {
        Self { target, ranges: [(0, &[]); RANGES_MAX], count: 0 }
    }

    /// Adds the pages of `bytes` that the file lacks.
    fn add(&mut self, offset: u64, bytes: &'a [u8]) -> Result<(), Errno> {
        let target = self.target;
        if offset < target.compared_bytes {
            // The file is written in place, and keeps its unchanged pages.
            let mut changed = changed_pages(&target.fd, target.compared_bytes, bytes, offset);
            return changed.try_for_each(|range| self.push(offset + range.start as u64, &bytes[range]));
        }
        if target.zeros != Zeros::Skipped {
            return self.push(offset, bytes);
        }
        // The file is sparse, so its pages of zeros stay holes.
        let mut searched = 0;
        loop {
            let (start, end) = next_data(bytes, searched);
            if start == end {
                return Ok(());
            }
            self.push(offset + u64::from(start), &bytes[start as usize..end as usize])?;
            searched = end;
        }
    }

    fn push(&mut self, offset: u64, bytes: &'a [u8]) -> Result<(), Errno> {
        if self.count == RANGES_MAX {
            self.submit()?;
        }
        self.ranges[self.count] = (offset, bytes);
        self.count += 1;
        Ok(())
    }

    fn submit(&mut self) -> Result<(), Errno> {
        let ranges = &mut self.ranges[..std::mem::take(&mut self.count)];
        // The kernel merges adjacent requests if they are submitted in order.
        ranges.sort_unstable_by_key(|(offset, _)| *offset);
        self.target.write_ranges(ranges)
    }
}

/// A multiple of the direct writes that one thread has in flight.
const RANGES_MAX: usize = 4 * dwcp_sys::file_ring::DEPTH;

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::PAGE_BYTES;

    use super::*;

    /// The file starts with other bytes, which show the pages that were not written.
    #[test]
    fn chunks_and_pieces_leave_out_the_same_pages() {
        let pages = |other: u8| [[7; PAGE_BYTES], [other; PAGE_BYTES]].concat().repeat(2 * RANGES_MAX + 1);
        let bytes = pages(0);
        let position = ChunkPosition { object_start: 0, offset: 0, length: bytes.len() as u32 };
        let as_chunk = |target: &Target| target.write_chunk(position, Some(&bytes)).unwrap();
        let as_piece = |target: &Target| target.write_all(&[(0, &bytes)]).unwrap();
        for (zeros, expected) in [(Zeros::Skipped, 1), (Zeros::Written, 0), (Zeros::Overwritten, 0)] {
            for write in [&as_chunk as &dyn Fn(&Target), &as_piece] {
                let target = Target { zeros, ..Target::new(Arc::new(tempfile::tempfile().unwrap().into())) };
                let mut stored = vec![1; bytes.len()];
                write_full(&target.fd, &stored, 0).unwrap();
                write(&target);
                assert_eq!(target.read_at(&mut stored, 0), Ok(bytes.len()));
                assert!(stored == pages(expected), "{zeros:?}");
            }
        }
    }
}
