//! Messages between the engines of one node.
use alloc::{string::String, vec::Vec};

use dwcp_abi::wire::{ErrorCode, FrameHeader, JobShare, PackHead};

use super::{FileId, Hash, JobKey, OpenedObject, PackId, PeerId, Source};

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
    Part {
        job: JobKey,
        attempt: u32,
        /// The part must not be split into slices smaller than a chunk.
        whole: bool,
        /// The part is speculative: the receiver may not have opened its target yet.
        speculative: bool,
        /// The object has a sparse digest.
        sparse: bool,
        object: u64,
        file: FileId,
        size: u64,
        start: u64,
        end: u64,
        source: Source,
    },
    /// From the home: send this pack.
    Pack { job: JobKey, attempt: u32, pack: PackId, number: u64, entries: u64, bytes: u64, weight: u64 },
    /// From the home: no work is left. `Work` follows when there is more.
    NoWork { job: JobKey, attempt: u32 },
    /// From a carrier: the part was read and is being sent.
    PartRead {
        job: JobKey,
        attempt: u32,
        object: u64,
        offset: u64,
        length: u64,
        result: Result<Hash, ErrorCode>,
    },
    /// From a carrier: the part was acknowledged. It took `wire` bytes on the wire.
    PartDone { job: JobKey, attempt: u32, object: u64, length: u64, wire: u64 },
    /// From a carrier: the pack was acknowledged. It took `wire` bytes on the wire.
    PackDone { job: JobKey, attempt: u32, entries: u64, bytes: u64, wire: u64 },
    /// From a carrier: `wire` bytes were wasted and must be retransmitted.
    Resent { job: JobKey, attempt: u32, wire: u64 },
    /// From a carrier whose lanes failed: returns a part to the home.
    PartReturned { job: JobKey, attempt: u32, object: u64, offset: u64, length: u64, source: Source },
    /// From a carrier whose lanes failed: returns a pack to the home.
    PackReturned {
        job: JobKey,
        attempt: u32,
        pack: PackId,
        number: u64,
        entries: u64,
        bytes: u64,
        weight: u64,
    },
    /// From the home: the job has ended.
    JobEnded { job: JobKey },

    /// From the receiving home: write chunks of this object to this file.
    Object { job: JobKey, attempt: u32, object: u64, file: FileId, size: u64, sparse: bool },
    /// From the receiving home: accept no more chunks of this object.
    ObjectClosed { job: JobKey, attempt: u32, object: u64 },
    /// The worker that sends this message has no more writes of the object in flight.
    ObjectDrained { job: JobKey, attempt: u32, object: u64 },
    /// From the worker that received a chunk: the result of writing it. It took `wire` bytes on the wire.
    Written {
        job: JobKey,
        attempt: u32,
        object: u64,
        offset: u64,
        length: u64,
        wire: u64,
        result: Result<Hash, (ErrorCode, String)>,
    },
    /// From the worker that received a chunk: it could not be decoded.
    DecodeFailed { job: JobKey, attempt: u32, object: u64, offset: u64, length: u64 },
    /// From the worker that received a pack: it is unpacked. It took `wire` bytes on the wire.
    Unpacked {
        job: JobKey,
        head: PackHead,
        wire: u64,
        entries: u64,
        bytes: u64,
        opened: Vec<OpenedObject>,
        failures: u64,
        fatal: Option<(ErrorCode, String)>,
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
