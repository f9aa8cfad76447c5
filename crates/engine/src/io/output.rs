//! What an engine asks for. The driver carries it out, and says what came of it as an [`super::Input`].
use alloc::{string::String, vec::Vec};

use dwcp_abi::link::{Counts, JobState, Outcome};
use dwcp_abi::wire::{ChunkHead, Code, Held, PackHead, TreeOptions};

use super::{
    Asked, BufferId, Digest, FileId, Hash, JobKey, LaneId, Leftovers, Offered, PackId, PeerId, Source,
    TaskId, Tell,
};

/// One thing to do.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    /// Have this many lanes with the peer, dialled and accepted together, over all workers.
    WantLanes { peer: PeerId, lanes: u16 },
    /// Send the small frames that [`crate::Engine::outbox`] holds; ends in `Sent`.
    SendOutbox { lane: LaneId },
    /// Send a chunk of `file` out of its buffer; ends in `Sent`. The driver fills lengths and checksums in.
    SendChunk {
        lane: LaneId,
        job: u64,
        flags: u8,
        sequence: u64,
        buffer: BufferId,
        file: FileId,
        head: ChunkHead,
    },
    /// Send a pack; ends in `Sent`.
    SendPack { lane: LaneId, job: u64, flags: u8, sequence: u64, pack: PackId, head: PackHead },
    /// Receive the announced task into the buffer; ends in `Chunk`, `Pack` or `LaneClosing`.
    Receive { lane: LaneId, buffer: BufferId },
    /// Close the lane; ends in `LaneDown`.
    CloseLane { lane: LaneId, code: Code, text: &'static str },

    /// Read and hash a chunk; ends in `Read`.
    Read {
        task: TaskId,
        file: FileId,
        offset: u64,
        length: u32,
        source: Source,
        buffer: BufferId,
        digest: Digest,
    },
    /// Hash and write a chunk; ends in `Written`. The bytes start behind the chunk's head.
    Write {
        task: TaskId,
        file: FileId,
        offset: u64,
        length: u32,
        source: Source,
        buffer: BufferId,
        digest: Digest,
    },

    /// Open the scanner of a job; ends in `ScannerOpened`. `asked` only for a peer's fetch.
    OpenScanner { job: JobKey, attempt: u32, asked: Option<Asked>, options: TreeOptions },
    /// Fill the next pack; ends in `Filled`.
    Fill { job: JobKey },
    /// Fill the next pack of closing entries; ends in `FinalsFilled`.
    FillFinals { job: JobKey },
    /// A pack is acknowledged or not wanted any more.
    DropPack { pack: PackId },
    /// Look for what the receiver has under an object's name: its chunks may be sent as differences to that. Ends in
    /// `Prepared`.
    Prepare { job: JobKey, object: u64, file: FileId, baseline: Held },
    /// A part of the signature that was asked for ([`dwcp_abi::wire::Signature`]).
    HearSignature { job: JobKey, object: u64, part: Vec<u8> },
    /// The receiver wants these of the files that were offered under a question.
    HearWanted { job: JobKey, question: u64, missing: Vec<u8> },
    /// Send no more differences of this file: the receiver cannot use them.
    SendPlain { file: FileId },
    /// Look at an object's source once more, of which content with this digest was read; ends in `SourceChecked`.
    CheckSource { job: JobKey, object: u64, file: FileId, digest: Hash },
    /// An object's file is not needed any more. With `keep`, the receiver has just this content of it. That is said where
    /// differences to it will be worth sending, and of streams.
    CloseFile { job: JobKey, object: u64, file: FileId, keep: Option<Hash> },
    /// The scanner of a job is not needed any more: nothing of it is fed from now on.
    CloseScanner { job: JobKey },

    /// Make the receiving tree of a job; ends in `ReceiverOpened`. `offered` only when the peer started the job. With
    /// `baselines`, the sender wants to know what there is already.
    OpenReceiver {
        job: JobKey,
        attempt: u32,
        offered: Option<Offered>,
        options: TreeOptions,
        baselines: bool,
    },
    /// Unpack the `length` bytes behind the pack's head; ends in `Unpacked`, with nothing in it where the tree is
    /// gone or another attempt's. An `early` one may come before its job, and waits a while for the tree, or ends in
    /// `Unclaimed`.
    Unpack { task: TaskId, job: JobKey, attempt: u32, early: bool, buffer: BufferId, length: u32 },
    /// Sign what there is under an object's name already; ends in `Signed`.
    Sign { job: JobKey, object: u64, seed: u64 },
    /// Make an object durable under its final name; ends in `Committed`. With `verify`, only if the file has this
    /// digest: a part of it may have been written twice, or is of a former attempt. Nothing of it remains otherwise.
    Commit { job: JobKey, object: u64, digest: Hash, verify: bool },
    /// Give up an object: nothing of it remains. The text says why, for a person. One that is left out is no failure:
    /// its source does not have it any more.
    Discard { job: JobKey, object: u64, text: String, left_out: bool },
    /// Close the tree; ends in `Finished`.
    Finish { job: JobKey },
    /// Give up a job at the receiver: nothing of it is fed from now on but the ends of tasks. One that was refused has
    /// no tree; what is early of it waits no longer for one, and ends in `Unpacked` with nothing in it.
    CloseReceiver { job: JobKey, leftovers: Leftovers },

    /// Progress of a job, whichever node started it.
    Progress { job: JobKey, attempt: u32, state: JobState, scanned: bool, lanes: u16, counts: Counts },
    /// The end of a job, whichever node started it; `elapsed_ns` since its start. A peer's job that was refused before
    /// `OpenScanner` or `OpenReceiver` has none.
    Ended {
        job: JobKey,
        attempt: u32,
        outcome: Outcome,
        lanes: u16,
        counts: Counts,
        elapsed_ns: u64,
        text: String,
        /// What the receiver said of them, or empty.
        changes: Vec<u8>,
    },
    /// Tell another worker of this node.
    Tell { worker: u16, tell: Tell },
}

impl Output {
    /// The lane that it is for.
    pub(crate) fn lane(&self) -> Option<LaneId> {
        match self {
            Self::SendOutbox { lane }
            | Self::SendChunk { lane, .. }
            | Self::SendPack { lane, .. }
            | Self::Receive { lane, .. }
            | Self::CloseLane { lane, .. } => Some(*lane),
            Self::WantLanes { .. }
            | Self::Read { .. }
            | Self::Write { .. }
            | Self::OpenScanner { .. }
            | Self::Fill { .. }
            | Self::FillFinals { .. }
            | Self::DropPack { .. }
            | Self::Prepare { .. }
            | Self::HearSignature { .. }
            | Self::HearWanted { .. }
            | Self::Sign { .. }
            | Self::SendPlain { .. }
            | Self::CheckSource { .. }
            | Self::CloseFile { .. }
            | Self::CloseScanner { .. }
            | Self::OpenReceiver { .. }
            | Self::Unpack { .. }
            | Self::Commit { .. }
            | Self::Discard { .. }
            | Self::Finish { .. }
            | Self::CloseReceiver { .. }
            | Self::Progress { .. }
            | Self::Ended { .. }
            | Self::Tell { .. } => None,
        }
    }
}
