//! Blocking reads and writes of chunks. They run on a worker's I/O threads; the worker calls them itself only for
//! files in memory.
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_sys::file_ring::DEPTH;
use dwcp_sys::fs::{read_full, write_full};
use dwcp_sys::proactor::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::stat::{SFlag, fstat};
use nix::sys::statfs::{
    BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, F2FS_SUPER_MAGIC, HUGETLBFS_MAGIC, TMPFS_MAGIC, XFS_SUPER_MAGIC,
};

use crate::files::holds::Hold;
use crate::tree::{
    Appender, BulkReader, BulkWriter, DigestKind, FileSystem, Partial, Zeros, changed_pages, next_data,
};

/// A file whose chunks are read or written. Dropping it may close the file, which can block.
pub(crate) struct OpenFile {
    pub(crate) fd: Arc<OwnedFd>,
    pub(crate) medium: Medium,
    /// `st_dev`: files of one file system stall together.
    pub(crate) device: u64,
    pub(crate) digest_kind: DigestKind,
    /// Set for a source.
    pub(crate) reader: Option<Arc<BulkReader>>,
    zeros: Zeros,
    partial: Option<Arc<Partial>>,
    writer: Option<BulkWriter>,
    appender: Option<Arc<Appender>>,
    /// Below this offset, only the pages that differ from the file's content are written.
    compared_bytes: u64,
    /// It is the last field, so that it outlasts all descriptors.
    _hold: Option<Hold>,
}

/// Which operations on a file can be done without waiting for storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Medium {
    /// tmpfs: all of them.
    Memory,
    /// A local file system or a block device: reads through io_uring or with `RWF_NOWAIT`, and close(2) of a descriptor
    /// that is not the last.
    Local,
    /// NFS, SMB, FUSE and everything else: none.
    Other,
}

/// Where a chunk is written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Extent {
    /// Offset of the object in the file; not 0 for a part of a stream.
    pub(crate) object_start: u64,
    /// Offset of the chunk in the object.
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

/// Why a chunk was not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteError {
    /// The attempt has closed the partial file.
    Closed,
    System(Errno),
}

impl OpenFile {
    /// Queries the file system, which can block.
    pub(crate) fn new(
        fd: Arc<OwnedFd>,
        digest_kind: DigestKind,
        zeros: Zeros,
        partial: Option<Arc<Partial>>,
    ) -> Self {
        let stat = fstat(&*fd).ok();
        let kind = stat.map(|stat| SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits()));
        let system = FileSystem::of(&fd).kind;
        let medium = match (kind, system) {
            // For a block device, the file system type describes only the device node, so it is ignored.
            (Some(SFlag::S_IFBLK), _) => Medium::Local,
            (Some(SFlag::S_IFREG), TMPFS_MAGIC | HUGETLBFS_MAGIC) => Medium::Memory,
            (
                Some(SFlag::S_IFREG),
                EXT4_SUPER_MAGIC | XFS_SUPER_MAGIC | BTRFS_SUPER_MAGIC | F2FS_SUPER_MAGIC,
            ) => Medium::Local,
            _ => Medium::Other,
        };
        Self {
            fd,
            medium,
            device: stat.map_or(0, |stat| stat.st_dev),
            digest_kind,
            zeros,
            partial,
            writer: None,
            reader: None,
            appender: None,
            compared_bytes: 0,
            _hold: None,
        }
    }

    /// Makes a job's result wait until this file is closed.
    pub(crate) fn held_by(self, hold: Hold) -> Self {
        Self { _hold: Some(hold), ..self }
    }

    pub(crate) fn with_writer(self, writer: Option<BulkWriter>) -> Self {
        Self { writer, ..self }
    }

    pub(crate) fn with_appender(self, appender: Option<Arc<Appender>>) -> Self {
        Self { appender, ..self }
    }

    pub(crate) fn comparing_below(self, compared_bytes: u64) -> Self {
        Self { compared_bytes, ..self }
    }

    /// Whether writes bypass the page cache, so that several can be in progress at the same time.
    pub(crate) fn is_direct(&self) -> bool {
        self.writer.as_ref().is_some_and(BulkWriter::is_direct)
    }

    /// Reads until the buffer is full or the file ends.
    pub(crate) fn read(&self, buffer: &mut [u8], offset: u64) -> Result<u32, Errno> {
        let count = match &self.reader {
            Some(reader) => reader.read(buffer, offset)?,
            None => read_full(&*self.fd, buffer, offset)?,
        };
        Ok(count as u32)
    }

    /// Writes a chunk, or nothing for a hole, and then marks it in the resume map. The chunk is acknowledged after this
    /// returns, so a chunk that the sender knows to be written is never requested again. The marks of direct
    /// writes are delayed, so a few of those chunks may be requested again after the process is killed.
    pub(crate) fn write(&self, extent: Extent, bytes: Option<&[u8]>) -> Result<(), WriteError> {
        self.write_chunks(std::iter::once((extent, bytes)))
    }

    /// As [`OpenFile::write`], for up to [`DEPTH`] chunks, whose direct writes are in flight together. They share one result.
    pub(crate) fn write_chunks<'a>(
        &self,
        chunks: impl Iterator<Item = (Extent, Option<&'a [u8]>)> + Clone,
    ) -> Result<(), WriteError> {
        let Some(partial) = &self.partial else { return self.store(chunks).map_err(WriteError::System) };
        let begun = chunks.clone().take_while(|_| partial.begin()).count();
        let result = if begun == chunks.clone().count() {
            self.store(chunks.clone()).map_err(WriteError::System)
        } else {
            Err(WriteError::Closed)
        };
        for (extent, bytes) in chunks.take(begun) {
            let chunk = (extent.offset / u64::from(CHUNK_BYTES)) as u32;
            if result.is_ok() && bytes.is_none() && extent.length > CHUNK_BYTES {
                partial.mark_hole(extent.offset, u64::from(extent.length));
            } else if result.is_err() || !partial.completes(extent.offset, u64::from(extent.length)) {
                partial.end(1);
            } else if self.is_direct() {
                partial.mark_soon(chunk);
            } else {
                partial.mark(chunk, 1);
            }
        }
        result
    }

    fn store<'a>(&self, chunks: impl Iterator<Item = (Extent, Option<&'a [u8]>)>) -> Result<(), Errno> {
        let mut whole = [(0, &[][..]); DEPTH];
        let mut count = 0;
        for (extent, bytes) in chunks {
            let offset = extent.object_start + extent.offset;
            match bytes {
                Some(bytes) if self.is_written_whole(bytes, offset) => {
                    whole[count] = (offset, bytes);
                    count += 1;
                }
                Some(bytes) => self.write_parts(bytes, offset)?,
                None if self.zeros == Zeros::Overwritten => self.clear(offset, extent.length)?,
                None => {}
            }
        }
        // The kernel merges adjacent requests if they are submitted in order.
        whole[..count].sort_unstable_by_key(|(offset, _)| *offset);
        self.write_ranges(&whole[..count])
    }

    fn is_written_whole(&self, bytes: &[u8], offset: u64) -> bool {
        offset >= self.compared_bytes
            && (self.zeros != Zeros::Skipped || next_data(bytes, 0) == (0, bytes.len() as u32))
    }

    /// Makes a range read as zeros. Not every file system and device can punch a hole.
    fn clear(&self, offset: u64, length: u32) -> Result<(), Errno> {
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        // A hole would not extend a file that is appended to.
        let punched = if self.appender.is_some() {
            Err(Errno::EOPNOTSUPP)
        } else {
            fallocate(&*self.fd, flags, offset as i64, length.into())
        };
        punched.or_else(|_| {
            let mut starts = (0..length as usize).step_by(ZEROS.len());
            starts.try_for_each(|at| {
                self.write_all(&ZEROS[..ZEROS.len().min(length as usize - at)], offset + at as u64)
            })
        })
    }

    /// Leaves out the zero pages of a sparse file, and the unchanged pages of a file that is written in place.
    fn write_parts(&self, bytes: &[u8], offset: u64) -> Result<(), Errno> {
        if offset < self.compared_bytes {
            let mut changed = changed_pages(&self.fd, self.compared_bytes, bytes, offset);
            return changed
                .try_for_each(|range| self.write_all(&bytes[range.clone()], offset + range.start as u64));
        }

        let mut end = 0;
        loop {
            let start;
            (start, end) = next_data(bytes, end);
            if start == end {
                return Ok(());
            }
            self.write_all(&bytes[start as usize..end as usize], offset + u64::from(start))?;
        }
    }

    fn write_all(&self, bytes: &[u8], offset: u64) -> Result<(), Errno> {
        self.write_ranges(&[(offset, bytes)])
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
