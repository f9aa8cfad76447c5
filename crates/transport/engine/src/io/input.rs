//! Inputs of an engine: commands from control, lane events, I/O completions, worker messages and timer ticks.
use alloc::vec::Vec;

use dwcp_abi::wire::{
    BaselineRef, ChunkHead, ErrorCode, FrameHeader, FrameKind, JobShare, PackHead, RateGrant, TreeOptions,
    Urgency,
};
use dwcp_outcome::Cause;

use super::{
    BufferId, ComparedSegment, Files, FinalCheck, FoundObject, Hash, JobKey, LaneEnd, LaneId, Offers,
    OpenedObject, PackId, PathId, PathUse, PeerId, SegmentHashes, SegmentRange, TaskId, Time, WorkerMessage,
};

/// An event for the engine to handle.
#[derive(Debug)]
pub enum Input<'a> {
    /// Control starts a send. The driver stores the sources under the job key.
    Send {
        job: JobKey,
        attempt: u32,
        destination: &'a [u8],
        filters: &'a [u8],
        streams: u16,
        options: TreeOptions,
    },
    /// Control starts a fetch. The driver stores the destination under the job key.
    Fetch {
        job: JobKey,
        attempt: u32,
        sources: &'a [u8],
        filters: &'a [u8],
        streams: u16,
        options: TreeOptions,
    },
    /// The priority of the job that the next `Send` or `Fetch` starts. An urgent job may use the reserved slots.
    Priority { job: JobKey, is_urgent: bool },
    /// Control cancels a job.
    Cancel { job: JobKey },
    /// Control stops an attempt. Received data is kept for the next attempt.
    Pause { job: JobKey },
    /// Sets a job's scheduling weight and rate limit. Both may change at any time.
    Share { job: JobKey, share: JobShare },
    /// Restricts a fetch that a peer started, whatever share the peer requests. A weight of 0 keeps the peer's weight,
    /// and a rate of 0 its limit.
    Lease { job: JobKey, share: JobShare },
    /// States the urgency of a local job to its peer.
    SendUrgency { job: JobKey, urgency: Urgency },
    /// Answers the urgency of a job that a peer started.
    SendGrant { job: JobKey, grant: RateGrant },
    /// Applies the runtime configuration: the default lane count of a job, the lane limit of a session, and how long a
    /// job waits for an unreachable peer.
    Settings { initial_streams: u16, max_streams: u16, timeout: Time },
    /// The lane count that fills a path, unless a job requests its own, and the estimated bandwidth-delay
    /// product.
    PathLanes { path: PathId, lanes: u16, window_bytes: u64 },
    /// The path is not paced. This many of its lanes carry tasks, unless a job requests its own number; `None` means all.
    UnpacedLanes { path: PathId, lanes: Option<u16> },
    /// The total rate of a path's lanes, if the path or a configured limit is known to cap it.
    PathRate { path: PathId, bytes_per_s: Option<u64>, rtt_ns: Time },
    /// The rate limit of each lane of a path, if the operator has configured a limit.
    LaneRate { path: PathId, bytes_per_s: Option<u64> },
    /// A path's role, rate and RTT. A path that joins others of the same peer gets no task before this input.
    PathUse { path: PathId, usage: PathUse },
    /// Bytes were exchanged with a peer since the last `Alive`, even if no task completed. A chunk can take minutes on
    /// a slow lane.
    Alive { peer: PeerId },
    /// Whether computing deltas for this peer saves more time than it costs.
    Deltas { peer: PeerId, worthwhile: bool },
    /// Dialling a peer failed. Established lanes are not affected.
    DialFailed { peer: PeerId, text: &'a str },

    /// The feature bits of a peer's handshake, for the optional features. Precedes `LaneUp`.
    PeerFeatures { peer: PeerId, features: u64 },
    /// A lane is established. `instance` identifies the peer's incarnation; later ones have higher numbers. The side
    /// that accepted the lane sends nothing until it has received a frame.
    LaneUp { lane: LaneId, path: PathId, instance: u64, end: LaneEnd },
    /// The lane's TLS key is nearly used up: drain the lane and have the peer close it.
    RetireLane { lane: LaneId },
    /// The peer closed a lane, or its kernel did after the process exited. `LaneClosing` follows.
    PeerLeft { lane: LaneId },
    /// Nothing more will be sent or received on the lane. Its operations complete before `LaneDown`.
    LaneClosing { lane: LaneId },
    /// The lane is closed and has no operation in flight.
    LaneDown { lane: LaneId },
    /// The pack that the lane is sending was compressed to this length.
    PackCompressed { lane: LaneId, bytes: u64 },
    /// The kernel has accepted the data that was being sent on the lane.
    Sent { lane: LaneId, bytes: u64 },
    /// A small frame was received.
    Frame { lane: LaneId, header: FrameHeader, payload: &'a [u8] },
    /// Queues a small frame from the driver. It is sent after the current transmission.
    SendFrame { lane: LaneId, kind: FrameKind, payload: &'a [u8] },
    /// A task header was received, and its payload needs a buffer.
    TaskHeader { lane: LaneId, header: FrameHeader },
    /// A chunk is in its buffer and its checksum matches.
    Chunk { lane: LaneId, header: FrameHeader, head: ChunkHead, buffer: BufferId },
    /// A chunk was received but cannot be decoded, because data that it references is missing.
    DecodeFailed {
        lane: LaneId,
        header: FrameHeader,
        head: ChunkHead,
        buffer: BufferId,
        missing: MissingInput,
    },
    /// A pack is in its buffer and its checksum matches.
    Pack { lane: LaneId, header: FrameHeader, head: PackHead, buffer: BufferId },

    /// A chunk of a source file was read and hashed.
    Read { task: TaskId, result: Result<Hash, ErrorCode> },
    /// The system has failed to read a chunk of a source file. This replaces `Read`.
    ReadFailed { task: TaskId, error: ReadError },
    /// A chunk was written and hashed.
    Written { task: TaskId, result: Result<Hash, Cause> },

    /// A job's scanner is ready, or failed to open.
    ScannerOpened { job: JobKey, result: Result<(), Cause> },
    /// The offers of the next pack. Directly precedes that pack's `Filled`.
    Offers { job: JobKey, offers: Offers },
    /// A job's next pack is filled. The pack also reports the `failures` to the receiver, and `entries` includes them.
    Filled {
        job: JobKey,
        pack: PackId,
        entries: u64,
        bytes: u64,
        objects: Vec<FoundObject>,
        failures: u64,
        end: bool,
    },
    /// The next pack of final directory metadata is filled.
    DirMetadataFilled { job: JobKey, pack: PackId, entries: u64, end: bool },
    /// A pack announces the successor of a superseded object, and nothing else.
    Reannounced { job: JobKey, pack: PackId, found: FoundObject },
    /// The local lookup of the receiver's baseline for an object has finished; the driver holds the result. `whole` is
    /// set if so little remains to be sent that splitting chunks across lanes is not worthwhile.
    Prepared { job: JobKey, object: u64, whole: bool },
    /// The baseline is not stored locally, so its signature must be requested from the receiver. The signature arrives
    /// as `OnSignature`. `Prepared` always follows, but the object may stop waiting before that.
    RequestSignature { job: JobKey, object: u64, seed: u64 },
    /// The receiver is asked to use a committed object as the baseline. This replaces `Prepared`, and another `Prepare`
    /// follows when the receiver has answered.
    ProposeOriginal { job: JobKey, object: u64, original: BaselineRef },
    /// The baseline is large and not stored locally, so the object is compared with it segment by segment. This
    /// replaces `Prepared`. Another `Prepare` follows if much of the object may have moved.
    Compare { job: JobKey, object: u64, seed: u64, baseline: BaselineRef },
    /// Segments of a source file were read and hashed.
    SegmentsHashed { job: JobKey, range: SegmentRange, result: Result<Vec<SegmentHashes>, ErrorCode> },
    /// The final check of an object's source file has finished.
    SourceChecked { job: JobKey, object: u64, check: FinalCheck },

    /// A job's destination tree is ready, or failed to open.
    ReceiverOpened { job: JobKey, result: Result<(), Cause> },
    /// A pack is unpacked. Its content is durable at the latest when the tree has finished.
    Unpacked {
        task: TaskId,
        entries: u64,
        bytes: u64,
        opened: Vec<OpenedObject>,
        failures: u64,
        fatal: Option<Cause>,
    },
    /// The target of an object that `Unpacked` omitted is open. It was delayed because existing data had to be read
    /// first.
    TargetOpened { job: JobKey, opened: OpenedObject },
    /// The reply to a pack's offers: the files that the destination needs ([`dwcp_abi::wire::OfferReply`]), and the
    /// totals of those that it already `held`.
    OffersChecked { job: JobKey, offer_id: u64, missing: Vec<u8>, held: Files },
    /// An early pack (one that arrived before its job) timed out while waiting for the job.
    Unclaimed { task: TaskId },
    /// An object has its final name, or the commit failed.
    Committed { job: JobKey, object: u64, result: Result<(), Cause> },
    /// The signature of the existing file at an object's destination. It is empty if none could be computed.
    Signed { job: JobKey, object: u64, signature: Vec<u8> },
    /// Segments of a baseline were compared, or one of them could not be written into the target.
    SegmentsCompared { job: JobKey, range: SegmentRange, result: Result<Vec<ComparedSegment>, Cause> },
    /// All of the job's data is durable, or finishing failed.
    Finished { job: JobKey, result: Result<JobSummary, Cause> },

    /// Sends an encoded [`dwcp_abi::wire::AttachmentMessage`] if its job is running. The driver repeats lost ones.
    SendAttachment { job: JobKey, payload: &'a [u8] },

    /// A message from another worker of this node.
    FromWorker { worker: u16, message: WorkerMessage },
    /// A timer tick.
    Tick,
}

/// What the receiver tells the sender about a job whose data is durable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobSummary {
    /// The number of entries that failed.
    pub failures: u64,
    /// The first of those failures.
    pub causes: Vec<Cause>,
    /// An encoded [`dwcp_abi::wire::JobChanges`], or empty.
    pub changes: Vec<u8>,
    /// [`dwcp_abi::wire::JobDone::report`].
    pub report: Vec<u8>,
}

/// The missing input that prevented a chunk from being decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingInput {
    /// The baseline is not available locally.
    Baseline,
    /// The baseline has changed since this node advertised it.
    Changed,
    /// Other parts of the same object did not arrive in time.
    Parts,
    /// The baseline's storage is stalled.
    Stalled,
}

/// The reason why a source file cannot be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadError {
    /// The code for the receiver.
    pub code: ErrorCode,
    /// The description of the system's error.
    pub description: &'static str,
    /// The fix, starting with a semicolon; empty if there is none.
    pub hint: &'static str,
}

impl From<ErrorCode> for ReadError {
    fn from(code: ErrorCode) -> Self {
        let description = if code == ErrorCode::Protocol { "Protocol error" } else { "I/O error" };
        Self { code, description, hint: "" }
    }
}
