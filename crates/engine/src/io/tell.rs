//! What the engines of one node tell each other.
use alloc::{string::String, vec::Vec};

use dwcp_abi::wire::{Code, FrameHeader, JobShare, PackHead};

use super::{FileId, Hash, JobKey, OpenedObject, PackId, PeerId, Source};

/// What the workers of a node say to each other. A job lives at its home, the worker `id % workers`; the others
/// carry chunks for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tell {
    /// A frame of a job arrived on another worker's lane.
    Frame { job: JobKey, header: FrameHeader, payload: Vec<u8> },
    /// Send this whole frame on any lane to the peer.
    Send { peer: PeerId, frame: Vec<u8> },
    /// So many lanes to this process of the peer are up here. A lane that died may have swallowed frames; the peer may
    /// have closed the one that went last.
    Lanes { peer: PeerId, instance: u64, lanes: u16, lost: bool, has_left: bool },
    /// Repeats [`super::Input::Greeted`] to the other workers.
    Greeted { peer: PeerId, accepts_urgent: bool },

    /// Home: there is something to carry, on so many lanes of all workers; 0 = as many as the path can use.
    Work { job: JobKey, attempt: u32, streams: u16 },
    /// Home: what share of the lanes the job has.
    Share { job: JobKey, share: JobShare },
    /// Carrier: idle lanes want some.
    Want { job: JobKey, attempt: u32 },
    /// Home: carry this part.
    Part {
        job: JobKey,
        attempt: u32,
        /// Nothing smaller than a chunk may be cut of it.
        whole: bool,
        /// The receiver may have no place for it yet.
        ahead: bool,
        object: u64,
        file: FileId,
        size: u64,
        start: u64,
        end: u64,
        source: Source,
    },
    /// Home: carry this pack.
    Pack { job: JobKey, attempt: u32, pack: PackId, number: u64, entries: u64, bytes: u64, weight: u64 },
    /// Home: nothing left; `Work` comes when there is again.
    NoWork { job: JobKey, attempt: u32 },
    /// Carrier: read and on its way.
    PartRead { job: JobKey, attempt: u32, object: u64, part: (u64, u64), result: Result<Hash, Code> },
    /// Carrier: acknowledged. `wire` bytes were spent.
    PartDone { job: JobKey, attempt: u32, object: u64, length: u64, wire: u64 },
    /// Carrier: acknowledged. `wire` bytes were spent.
    PackDone { job: JobKey, attempt: u32, entries: u64, bytes: u64, wire: u64 },
    /// Carrier: `wire` bytes were spent in vain.
    Resent { job: JobKey, attempt: u32, wire: u64 },
    /// Carrier: its lanes died; carry it yourself.
    PartBack { job: JobKey, attempt: u32, object: u64, offset: u64, length: u64, source: Source },
    /// Carrier: its lanes died; carry it yourself.
    PackBack { job: JobKey, attempt: u32, pack: PackId, number: u64, entries: u64, bytes: u64, weight: u64 },
    /// Home: the job is over.
    JobGone { job: JobKey },

    /// Receiving home: chunks of this object go to this file.
    Object { job: JobKey, attempt: u32, object: u64, file: FileId, size: u64 },
    /// Receiving home: no more chunks of this object are welcome.
    ObjectGone { job: JobKey, attempt: u32, object: u64 },
    /// No write of the object is under way any more.
    ObjectQuiet { job: JobKey, attempt: u32, object: u64 },
    /// Receiver of a chunk: it is written, or cannot be. It came as `wire` bytes.
    Wrote {
        job: JobKey,
        attempt: u32,
        object: u64,
        offset: u64,
        length: u64,
        wire: u64,
        result: Result<Hash, (Code, String)>,
    },
    /// Receiver of a chunk: it came in vain.
    Unmade { job: JobKey, attempt: u32, object: u64, offset: u64, length: u64 },
    /// Receiver of a pack: it is unpacked. It came as `wire` bytes.
    Unpacked {
        job: JobKey,
        head: PackHead,
        wire: u64,
        entries: u64,
        bytes: u64,
        opened: Vec<OpenedObject>,
        failures: u64,
        fatal: Option<(Code, String)>,
    },
}

impl Tell {
    /// Of a peer's frame, whose it is, and the bytes that it takes while it waits for its worker. A peer says as many
    /// as it likes; what the workers say by themselves is bounded by what they do.
    #[must_use]
    pub fn frame_of(&self) -> Option<(PeerId, u64)> {
        let Self::Frame { job, payload, .. } = self else { return None };
        Some((job.peer, (size_of::<Self>() + payload.len()) as u64))
    }
}
