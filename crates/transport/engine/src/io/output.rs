//! Outputs of an engine. The driver executes each one and reports the result as an [`super::Input`].
use alloc::vec::Vec;

use dwcp_abi::ipc::{Counts, JobState, Outcome};
use dwcp_abi::wire::{BaselineRef, ChunkHead, ErrorCode, PackHead, RateGrant, TreeOptions, Urgency};
use dwcp_outcome::Cause;

use super::{
    BufferId, Digest, FetchSpec, FileId, Hash, JobKey, LaneId, PackId, PartialFilePolicy, PeerId,
    SegmentRange, SegmentTag, SendSpec, Source, TaskId, UnchangedPages, WorkerMessage,
};

/// An action for the driver to perform.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    /// Maintain this many lanes on each active path to the peer, counting dialled and accepted lanes on all workers.
    WantLanes { peer: PeerId, lanes: u16 },
    /// Send the small frames in [`crate::Engine::outbox`]. Completes with `Sent`.
    SendOutbox { lane: LaneId },
    /// Send a chunk of `file` from its buffer. The driver fills in lengths and checksums. Completes with `Sent`.
    SendChunk {
        lane: LaneId,
        job: u64,
        flags: u8,
        sequence: u64,
        buffer: BufferId,
        file: FileId,
        head: ChunkHead,
    },
    /// Send a pack. Completes with `Sent`.
    SendPack { lane: LaneId, job: u64, flags: u8, sequence: u64, pack: PackId, head: PackHead },
    /// Receive the announced task into the buffer. Completes with `Chunk`, `Pack` or `LaneClosing`.
    Receive { lane: LaneId, buffer: BufferId },
    /// Close the lane. Completes with `LaneDown`.
    CloseLane { lane: LaneId, code: ErrorCode, text: &'static str },

    /// Read and hash a chunk. Completes with `Read`.
    Read {
        task: TaskId,
        file: FileId,
        offset: u64,
        length: u32,
        source: Source,
        buffer: BufferId,
        digest: Digest,
    },
    /// Hash and write a chunk, whose bytes start after the chunk head. Completes with `Written`.
    Write {
        task: TaskId,
        file: FileId,
        offset: u64,
        length: u32,
        source: Source,
        buffer: BufferId,
        digest: Digest,
    },

    /// Open a job's scanner. `spec` is set only for a peer's fetch. Completes with `ScannerOpened`.
    OpenScanner { job: JobKey, attempt: u32, spec: Option<FetchSpec>, options: TreeOptions },
    /// Fill the next pack. Completes with `Filled`.
    Fill { job: JobKey },
    /// Fill the next pack of final directory metadata. Completes with `DirMetadataFilled`.
    FillDirMetadata { job: JobKey },
    /// Free a pack that is acknowledged or no longer needed.
    DropPack { pack: PackId },
    /// Look up the receiver's baseline for an object, so that its chunks can be sent as deltas. Completes with
    /// `Prepared`.
    Prepare { job: JobKey, object: u64, file: FileId, baseline: BaselineRef },
    /// Read and hash segments of a source file. Completes with `SegmentsHashed`.
    HashSegments { job: JobKey, range: SegmentRange },
    /// Encode these pages of a file as copies from the baseline.
    CopyPages { file: FileId, pages: Vec<UnchangedPages> },
    /// Process a part of a requested signature ([`dwcp_abi::wire::Signature`]).
    OnSignature { job: JobKey, object: u64, part: Vec<u8> },
    /// Process the receiver's reply to an offer, which lists the files that it needs.
    OnOfferReply { job: JobKey, offer_id: u64, missing: Vec<u8> },
    /// Stop sending deltas for this file, because the receiver cannot decode them.
    SendPlain { file: FileId },
    /// Check an object's source file again. `digest` is that of the content that was read. Completes with
    /// `SourceChecked`.
    CheckSource { job: JobKey, object: u64, file: FileId, digest: Hash, is_sparse: bool },
    /// Announce the current version of an object whose source has changed. The receiver has kept the object's data, and
    /// its `CloseFile` follows. Completes with `Reannounced`.
    Reread { job: JobKey, object: u64 },
    /// Close an object's file. `keep` is the digest of the content that the receiver now has. It is always set for a
    /// stream. For a file, it is set if future deltas against that content will be worthwhile.
    CloseFile { job: JobKey, object: u64, file: FileId, keep: Option<Hash> },
    /// Close a job's scanner. The driver must not feed any further input from it. `is_done` means that the job needs no
    /// further attempt.
    CloseScanner { job: JobKey, is_done: bool },

    /// Open a job's destination tree. `spec` is set only if the peer started the job. `baselines` is set if the
    /// sender wants to know about existing files. Completes with `ReceiverOpened`.
    OpenReceiver { job: JobKey, attempt: u32, spec: Option<SendSpec>, options: TreeOptions, baselines: bool },
    /// Unpack the `length` bytes after the pack head. Completes with `Unpacked`, which is empty if the tree is closed
    /// or belongs to another attempt. An `early` pack may arrive before its job: it waits for the tree, and completes
    /// with `Unclaimed` on timeout.
    Unpack {
        task: TaskId,
        job: JobKey,
        attempt: u32,
        number: u64,
        early: bool,
        buffer: BufferId,
        length: u32,
    },
    /// Compute the signature of the existing file at an object's destination. Completes with `Signed`.
    Sign { job: JobKey, object: u64, seed: u64 },
    /// Replace an object's baseline with a committed object of the job. If that fails, nothing matches the baseline.
    OpenOriginal { job: JobKey, object: u64, original: BaselineRef },
    /// Write the segments of an object's baseline that have these tags into its target. A segment without a tag is
    /// skipped. Completes with `SegmentsCompared`, unless the object is discarded first.
    CompareSegments { job: JobKey, range: SegmentRange, tags: Vec<Option<SegmentTag>> },
    /// Make an object durable under its final name. `verify` is set if a part may have been written twice or comes from
    /// a previous attempt; the file is then removed unless it matches `digest`. Completes with `Committed`.
    Commit { job: JobKey, object: u64, digest: Hash, verify: bool },
    /// Abandon an object and remove its data. The cause has no path, because the engine knows none.
    Discard { job: JobKey, object: u64, cause: Cause },
    /// Keep an object's data for its successor, which the sender will announce. No write to it is in progress.
    Supersede { job: JobKey, object: u64 },
    /// Finalize and close the tree. Completes with `Finished`.
    Finish { job: JobKey },
    /// Abandon a job at the receiver. After this, the driver feeds only task completions for it. A refused job has no
    /// tree, so its early packs stop waiting and complete with an empty `Unpacked`.
    CloseReceiver { job: JobKey, partial_files: PartialFilePolicy },

    /// Pass an encoded [`dwcp_abi::wire::AttachmentMessage`] to the thread of a running job.
    OnAttachment { job: JobKey, payload: Vec<u8> },
    /// Store [`dwcp_abi::wire::JobDone::report`]. The end of the job follows.
    OnReport { job: JobKey, report: Vec<u8> },

    /// The peer has stated the urgency of a job that it started.
    OnUrgency { job: JobKey, urgency: Urgency },
    /// The peer has answered the urgency of a local job.
    OnGrant { job: JobKey, grant: RateGrant },

    /// Progress of a job, whichever node started it.
    Progress { job: JobKey, attempt: u32, state: JobState, scanned: bool, lanes: u16, counts: Counts },
    /// A job has finished, whichever node started it. `elapsed_ns` is the time since its start. This is not output for
    /// a peer's job that was refused before `OpenScanner` or `OpenReceiver`.
    Ended {
        job: JobKey,
        attempt: u32,
        outcome: Outcome,
        lanes: u16,
        counts: Counts,
        elapsed_ns: u64,
        /// The error that has ended the job, or the first failures of its entries.
        causes: Vec<Cause>,
        /// The change counts that the receiver reported, or empty.
        changes: Vec<u8>,
        /// The sender has opened its source, and the receiver its destination.
        is_accepted: bool,
    },
    /// Send a message to another worker of this node.
    ToWorker { worker: u16, message: WorkerMessage },
}

impl Output {
    /// The lane that this output applies to, if any.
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
            | Self::FillDirMetadata { .. }
            | Self::DropPack { .. }
            | Self::Prepare { .. }
            | Self::OnSignature { .. }
            | Self::HashSegments { .. }
            | Self::CopyPages { .. }
            | Self::CompareSegments { .. }
            | Self::OnOfferReply { .. }
            | Self::OpenOriginal { .. }
            | Self::Sign { .. }
            | Self::SendPlain { .. }
            | Self::CheckSource { .. }
            | Self::Reread { .. }
            | Self::CloseFile { .. }
            | Self::CloseScanner { .. }
            | Self::OpenReceiver { .. }
            | Self::Unpack { .. }
            | Self::Commit { .. }
            | Self::Discard { .. }
            | Self::Supersede { .. }
            | Self::Finish { .. }
            | Self::CloseReceiver { .. }
            | Self::OnAttachment { .. }
            | Self::OnReport { .. }
            | Self::OnUrgency { .. }
            | Self::OnGrant { .. }
            | Self::Progress { .. }
            | Self::Ended { .. }
            | Self::ToWorker { .. } => None,
        }
    }
}
