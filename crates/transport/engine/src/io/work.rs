//! The parts of objects and the packs that tasks carry, and that workers pass to each other.
use dwcp_abi::wire::{CHUNK_BYTES, HOLE_BYTES_MAX};

use super::{FileId, JobKey, PackId, Source};

/// A range of an object's bytes in one attempt of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectRange {
    pub(crate) job: JobKey,
    pub(crate) attempt: u32,
    pub(crate) object: u64,
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

impl ObjectRange {
    /// The offset after the last byte. It saturates, because a peer may have chosen the range.
    pub(crate) fn end(self) -> u64 {
        self.offset.saturating_add(self.length)
    }
}

/// A part of an object that has not been split into slices yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    pub(crate) whole: bool,
    pub(crate) speculative: bool,
    pub(crate) sparse: bool,
    pub(crate) object: u64,
    pub(crate) file: FileId,
    pub(crate) size: u64,
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(crate) source: Source,
}

impl Extent {
    /// Splits off the first slice: a complete subtree of the object's digest, of at most `bytes_max` bytes (a power of
    /// two). A hole in a sparse object is split only if it is too long for one task.
    pub(crate) fn cut(&mut self, bytes_max: u64) -> Slice {
        let aligned = if self.start == 0 { u64::MAX } else { 1 << self.start.trailing_zeros() };
        let most = aligned.min(if self.whole { u64::from(CHUNK_BYTES) } else { bytes_max });
        let left = self.end - self.start;
        let is_last = self.end == self.size;
        let is_long_hole = self.sparse && self.source == Source::Hole;
        let length = if is_long_hole {
            left.min(u64::from(HOLE_BYTES_MAX))
        } else if left >= most {
            most
        } else if is_last {
            left
        } else {
            floor_power_of_two(left)
        };
        let Self { whole, speculative, sparse, object, file, size, start: offset, source, .. } = *self;
        self.start += length;
        Slice { whole, speculative, sparse, object, file, size, offset, length, source }
    }
}

/// The part of an object that one task carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slice {
    /// The object is not split into slices smaller than a chunk.
    pub(crate) whole: bool,
    /// The slice is speculative: the receiver may not have opened its target yet.
    pub(crate) speculative: bool,
    /// The object has a sparse digest.
    pub(crate) sparse: bool,
    pub(crate) object: u64,
    pub(crate) file: FileId,
    pub(crate) size: u64,
    pub(crate) offset: u64,
    pub(crate) length: u64,
    pub(crate) source: Source,
}

impl Slice {
    pub(crate) fn range(&self, job: JobKey, attempt: u32) -> ObjectRange {
        ObjectRange { job, attempt, object: self.object, offset: self.offset, length: self.length }
    }

    /// The estimated size on the wire.
    pub(crate) fn bytes(&self) -> u64 {
        match self.source {
            Source::File => self.length,
            Source::Hole => 0,
        }
    }
}

impl From<Slice> for Extent {
    fn from(slice: Slice) -> Self {
        let Slice { whole, speculative, sparse, object, file, size, offset: start, length, source } = slice;
        Self { whole, speculative, sparse, object, file, size, start, end: start + length, source }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FullPack {
    pub(crate) pack: PackId,
    pub(crate) number: u64,
    /// Entries that are complete once the pack is unpacked: all but announced objects.
    pub(crate) entries: u64,
    /// The total size of the pack's files.
    pub(crate) bytes: u64,
    /// The pack's own size as far as it is known: an upper bound of its size on the wire.
    pub(crate) weight: u64,
}

/// The totals of a pack's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackTotals {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    pub(crate) failures: u64,
}

pub(crate) fn floor_power_of_two(value: u64) -> u64 {
    value.checked_ilog2().map_or(0, |exponent| 1 << exponent)
}
