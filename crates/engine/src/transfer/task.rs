//! Tasks in flight, and the parts of objects and the packs that they carry.
use alloc::vec::Vec;

use dwcp_abi::wire::{CHUNK_BYTES, ErrorCode, HOLE_BYTES_MAX, PackHead, SLICE_BYTES};

use super::lanes::LaneRef;
use crate::io::{BufferId, FileId, FileRange, JobKey, OpenedObject, PackId, Source};

/// The lane and sequence number of a received task.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin {
    pub(super) lane: LaneRef,
    pub(super) sequence: u64,
}

/// The totals of a pack's entries.
#[derive(Debug, Clone, Copy)]
pub(super) struct PackTotals {
    pub(super) entries: u64,
    pub(super) bytes: u64,
    pub(super) failures: u64,
}

/// The result of unpacking a pack.
#[derive(Debug)]
pub(super) struct UnpackResult<'a> {
    pub(super) totals: PackTotals,
    pub(super) opened: Vec<OpenedObject>,
    /// An error that ends the job.
    pub(super) fatal: Option<(ErrorCode, &'a str)>,
}

#[derive(Debug)]
pub(super) enum Task {
    Chunk {
        job: JobKey,
        attempt: u32,
        slice: Slice,
        lane: LaneRef,
        buffer: Option<BufferId>,
        read: bool,
        /// The chunk is also being sent on another lane.
        hedged: bool,
        wire: u64,
    },
    /// A part that the receiver already has. It is read for the digest but not sent.
    Resumed {
        job: JobKey,
        attempt: u32,
        slice: Slice,
        buffer: Option<BufferId>,
    },
    Pack {
        job: JobKey,
        attempt: u32,
        pack: FullPack,
        lane: LaneRef,
        /// The pack is stored elsewhere, but it holds a buffer until it is sent, because it uses as much of the
        /// driver's capacity as a chunk.
        buffer: Option<BufferId>,
        wire: u64,
    },
    Write {
        job: JobKey,
        attempt: u32,
        object: u64,
        offset: u64,
        length: u64,
        from: Origin,
        buffer: BufferId,
        wire: u64,
    },
    Unpack {
        job: JobKey,
        head: PackHead,
        from: Origin,
        buffer: BufferId,
        wire: u64,
    },
}

impl Task {
    /// The task's job, and its size on a lane.
    pub(super) fn bytes(&self) -> (JobKey, u64) {
        match self {
            Self::Chunk { job, slice, .. } => (*job, slice.bytes()),
            Self::Pack { job, pack, .. } => (*job, pack.weight),
            Self::Resumed { job, .. } | Self::Write { job, .. } | Self::Unpack { job, .. } => (*job, 0),
        }
    }

    /// The lane of an outgoing task.
    pub(super) fn lane(&self) -> Option<LaneRef> {
        match self {
            Self::Chunk { lane, .. } | Self::Pack { lane, .. } => Some(*lane),
            Self::Resumed { .. } | Self::Write { .. } | Self::Unpack { .. } => None,
        }
    }

    /// The lane and sequence number of a received task.
    pub(super) fn origin(&self) -> Option<Origin> {
        match self {
            Self::Write { from, .. } | Self::Unpack { from, .. } => Some(*from),
            Self::Chunk { .. } | Self::Resumed { .. } | Self::Pack { .. } => None,
        }
    }

    /// The task's job, and the number of its bytes that can still delay later tasks on its lane.
    pub(super) fn queued_bytes(&self) -> (JobKey, u64) {
        match *self {
            // Once the kernel has accepted a task, only its tail is still local. The rest is in flight or waits for the
            // peer's disk.
            Self::Chunk { job, wire, .. } | Self::Pack { job, wire, .. } if wire > 0 => {
                (job, wire.min(u64::from(SLICE_BYTES)))
            }
            // Most of an unsplit chunk is in the baseline, so its delta is small.
            Self::Chunk { job, ref slice, .. } if slice.whole => {
                (job, slice.bytes().min(u64::from(SLICE_BYTES)))
            }
            _ => self.bytes(),
        }
    }
}

/// A part of an object that has not been split into slices yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) whole: bool,
    pub(super) speculative: bool,
    pub(super) sparse: bool,
    pub(super) object: u64,
    pub(super) file: FileId,
    pub(super) size: u64,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) source: Source,
}

impl Extent {
    /// Splits off the first slice: a complete subtree of the object's digest, of at most `bytes_max` bytes (a power of
    /// two). A hole in a sparse object is split only if it is too long for one task.
    pub(super) fn cut(&mut self, bytes_max: u64) -> Slice {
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
        let end = self.start + length;
        let slice = Slice {
            whole: self.whole,
            speculative: self.speculative,
            sparse: self.sparse,
            object: self.object,
            file: self.file,
            size: self.size,
            offset: self.start,
            length: end - self.start,
            source: self.source,
        };
        self.start = end;
        slice
    }
}

/// The part of an object that one task carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Slice {
    /// The object is not split into slices smaller than a chunk.
    pub(super) whole: bool,
    /// The slice is speculative: the receiver may not have opened its target yet.
    pub(super) speculative: bool,
    /// The object has a sparse digest.
    pub(super) sparse: bool,
    pub(super) object: u64,
    pub(super) file: FileId,
    pub(super) size: u64,
    pub(super) offset: u64,
    pub(super) length: u64,
    pub(super) source: Source,
}

impl Slice {
    pub(super) fn range(&self) -> FileRange {
        FileRange { offset: self.offset, length: self.length }
    }

    /// The estimated size on the wire.
    pub(super) fn bytes(&self) -> u64 {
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

#[derive(Debug, Clone, Copy)]
pub(super) struct FullPack {
    pub(super) pack: PackId,
    pub(super) number: u64,
    /// Entries that are complete once the pack is unpacked: all but announced objects.
    pub(super) entries: u64,
    /// The total size of the pack's files.
    pub(super) bytes: u64,
    /// The pack's own size as far as it is known: an upper bound of its size on the wire.
    pub(super) weight: u64,
}

pub(super) fn floor_power_of_two(value: u64) -> u64 {
    value.checked_ilog2().map_or(0, |exponent| 1 << exponent)
}
