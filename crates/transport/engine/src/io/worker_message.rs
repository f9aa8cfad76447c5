//! Messages between the engines of one node.
use alloc::{boxed::Box, vec::Vec};

use dwcp_abi::wire::{FrameHeader, JobShare, PackHead};
use dwcp_outcome::Cause;

use super::{
    Digest, Extent, FileId, FullPack, Hash, JobKey, ObjectRange, OpenedObject, PackTotals, PeerId, ReadError,
    Source,
};

/// A message between workers. A job's state lives on its home worker, `id % workers`. The other workers, called
/// carriers, transfer chunks for it on their lanes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerMessage {
    /// A frame of a job arrived on another worker's lane.
    Frame { job: JobKey, header: FrameHeader, payload: Vec<u8> },
    /// Send this whole frame on any lane to the peer.
    Send { peer: PeerId, frame: Vec<u8> },
    /// The number of lanes that the reporting worker has to this incarnation of the peer. `lost` means that a lane
    /// failed and frames may be lost. `has_left` means that the peer closed the most recently closed lane.
    Lanes { peer: PeerId, instance: u64, lanes: u16, lost: bool, has_left: bool },
    /// Repeats [`super::Input::PeerFeatures`] to the other workers.
    PeerFeatures { peer: PeerId, features: u64 },
    /// Repeats a changed [`super::Input::Deltas`] to the other workers.
    Deltas { peer: PeerId, worthwhile: bool },

    /// From the home: the job has work for `streams` lanes across all workers. 0 means as many as the path can use.
    Work { job: JobKey, attempt: u32, streams: u16 },
    /// From the home: the job's weight and rate limit.
    Share { job: JobKey, share: JobShare },
    /// From a carrier: idle lanes request work.
    RequestWork { job: JobKey, attempt: u32 },
    /// From the home: send this part.
    Part { job: JobKey, attempt: u32, extent: Extent },
    /// From the home: send this pack.
    Pack { job: JobKey, attempt: u32, pack: FullPack },
    /// From the home: no work is left. `Work` follows when there is more.
    NoWork { job: JobKey, attempt: u32 },
    /// From a carrier: the part was read and is being sent.
    PartRead { part: ObjectRange, result: Result<Hash, ReadError> },
    /// From a carrier: the part was acknowledged. It took `wire` bytes on the wire.
    PartDone { part: ObjectRange, wire: u64 },
    /// From a carrier: the pack was acknowledged. It took `wire` bytes on the wire.
    PackDone { job: JobKey, attempt: u32, pack: FullPack, wire: u64 },
    /// From a carrier: `wire` bytes were wasted and must be retransmitted.
    Resent { job: JobKey, attempt: u32, wire: u64 },
    /// From a carrier whose lanes failed: returns a part to the home.
    PartReturned { part: ObjectRange, source: Source },
    /// From a carrier whose lanes failed: returns a pack to the home.
    PackReturned { job: JobKey, attempt: u32, pack: FullPack },
    /// From the home: the job has ended.
    JobEnded { job: JobKey },

    /// From the receiving home: write chunks of this object to this file.
    Object { job: JobKey, attempt: u32, object: u64, file: FileId, digest: Digest },
    /// From the receiving home: accept no more chunks of this object.
    ObjectClosed { job: JobKey, attempt: u32, object: u64 },
    /// The worker that sends this message has no more writes of the object in flight.
    ObjectDrained { job: JobKey, attempt: u32, object: u64 },
    /// From the worker that received a chunk: the result of writing it. It took `wire` bytes on the wire.
    Written { part: ObjectRange, wire: u64, result: Result<Hash, Box<Cause>> },
    /// From the worker that received a chunk: it could not be decoded.
    DecodeFailed { part: ObjectRange },
    /// From the worker that received a pack: it is unpacked. It took `wire` bytes on the wire.
    Unpacked {
        job: JobKey,
        head: PackHead,
        wire: u64,
        totals: PackTotals,
        opened: Vec<OpenedObject>,
        fatal: Option<Box<Cause>>,
    },
}

impl WorkerMessage {
    /// For a forwarded frame, returns the peer and the memory that the message occupies while it is queued. A peer can
    /// send any number of frames, whereas the workers' own messages are bounded by their work.
    #[must_use]
    pub fn frame_of(&self) -> Option<(PeerId, u64)> {
        let Self::Frame { job, payload, .. } = self else { return None };
        Some((job.peer, (size_of::<Self>() + payload.len()) as u64))
    }
}
