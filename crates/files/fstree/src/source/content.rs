//! The content of one large source, which is a regular file or a block device. Transfers and orders read it, find its
//! holes and check its version through this type.
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::consistency::OpenedVersion;
use super::source_file::FileStamp;
use crate::storage::bulk::reader::BulkReader;
use crate::storage::drop_behind::DropBehind;
use crate::storage::extents::{holes, may_report_false_holes};

/// One version of an open source. Several threads may read it at the same time. Dropping it can block.
#[derive(Debug)]
pub struct Content {
    file: Arc<OwnedFd>,
    version: OpenedVersion,
    pages: DropBehind<Arc<OwnedFd>>,
    reader: Arc<BulkReader>,
}

impl Content {
    /// Must be called before the file is read. `stamp` is its status when it was opened.
    #[must_use]
    pub fn new(file: Arc<OwnedFd>, stamp: FileStamp) -> Self {
        let version = OpenedVersion::new(&file, stamp);
        let pages = DropBehind::new(Arc::clone(&file));
        Self { reader: Arc::new(BulkReader::new(pages.clone())), pages, version, file }
    }

    /// The size of the version that was opened.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.version.size()
    }

    /// The status of the version that was opened.
    #[must_use]
    pub const fn stamp(&self) -> FileStamp {
        self.version.fingerprint
    }

    /// The descriptor, for reflinks and for small reads.
    #[must_use]
    pub const fn file(&self) -> &Arc<OwnedFd> {
        &self.file
    }

    /// The reader, for a caller that submits its own reads.
    #[must_use]
    pub const fn reader(&self) -> &Arc<BulkReader> {
        &self.reader
    }

    /// The eviction of pages, which a read from the descriptor must prepare.
    #[must_use]
    pub const fn pages(&self) -> &DropBehind<Arc<OwnedFd>> {
        &self.pages
    }

    /// The checks that the bytes read belong to the version that was opened.
    #[must_use]
    pub const fn version(&self) -> &OpenedVersion {
        &self.version
    }

    /// Fills each buffer from its offset. Returns false if the source has become too short for that.
    ///
    /// # Errors
    /// The system's error.
    pub fn fill(&self, reads: &mut [(u64, &mut [u8])]) -> Result<bool, Errno> {
        let wanted: usize = reads.iter().map(|(_, buffer)| buffer.len()).sum();
        Ok(self.reader.read_all(reads)? == wanted)
    }

    /// The ranges that may have data, widened to multiples of `alignment`.
    pub fn data_ranges(&self, alignment: u64) -> impl Iterator<Item = Range<u64>> {
        holes(&self.file, self.size(), alignment).map(|data| data.offset..data.offset + data.length)
    }

    /// Whether a range is known to have no data.
    #[must_use]
    pub fn is_hole(&self, range: Range<u64>) -> bool {
        let is_reported = match lseek(&self.file, range.start.cast_signed(), Whence::SeekData) {
            Ok(data) => data.unsigned_abs() >= range.end,
            // No data follows the offset.
            Err(errno) => errno == Errno::ENXIO,
        };
        is_reported && !may_report_false_holes(&self.file)
    }
}
