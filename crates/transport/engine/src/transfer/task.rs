//! Tasks in flight.
use alloc::vec::Vec;

use dwcp_abi::wire::{PackHead, SLICE_BYTES};
use dwcp_outcome::Cause;

use super::lanes::LaneRef;
use crate::io::{BufferId, FullPack, JobKey, ObjectRange, OpenedObject, PackTotals, Slice};

/// The lane and sequence number of a received task.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin {
    pub(super) lane: LaneRef,
    pub(super) sequence: u64,
}

/// The result of unpacking a pack.
#[derive(Debug)]
pub(super) struct UnpackResult {
    pub(super) totals: PackTotals,
    pub(super) opened: Vec<OpenedObject>,
    /// An error that ends the job.
    pub(super) fatal: Option<Cause>,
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
        /// Its length, once the driver has compressed it.
        compressed: Option<u64>,
        wire: u64,
    },
    Write {
        part: ObjectRange,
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
            Self::Write { part, .. } => (part.job, 0),
            Self::Resumed { job, .. } | Self::Unpack { job, .. } => (*job, 0),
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
            Self::Pack { job, compressed: Some(bytes), .. } => (job, bytes),
            // Most of an unsplit chunk is in the baseline, so its delta is small.
            Self::Chunk { job, ref slice, .. } if slice.whole => {
                (job, slice.bytes().min(u64::from(SLICE_BYTES)))
            }
            _ => self.bytes(),
        }
    }
}
