//! Operations in flight and their completions: owned counterparts of the engine's outputs and inputs.
use dwcp_abi::wire::{BaselineRef, ErrorCode, JobShare, TreeOptions};
use dwcp_engine::{
    BufferId, ComparedSegment, Digest, FileId, Files, FinalCheck, FoundObject, Hash, JobKey, LaneEnd, LaneId,
    Offers, OpenedObject, PackId, PathId, PeerId, SegmentHashes, SegmentRange, SegmentTag, Source, TaskId,
};

/// A chunk's location on disk and in memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slice {
    pub(super) task: TaskId,
    pub(super) file: FileId,
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) source: Source,
    pub(super) buffer: BufferId,
    pub(super) digest: Digest,
}

/// A disk or tree operation. `serial` names the scanner or tree that it was started on.
#[derive(Debug)]
pub(super) enum Op {
    Read(Slice),
    Write(Slice),
    OpenScanner { job: JobKey, serial: u64, sources: Option<Vec<u8>> },
    Fill { job: JobKey, serial: u64 },
    FillDirMetadata { job: JobKey, serial: u64 },
    Prepare { job: JobKey, serial: u64, object: u64, file: FileId },
    CheckSource { job: JobKey, serial: u64, object: u64 },
    Sign { job: JobKey, serial: u64, object: u64 },
    HashSegments { job: JobKey, serial: u64, range: SegmentRange },
    CompareSegments { job: JobKey, serial: u64, range: SegmentRange, tags: Vec<Option<SegmentTag>> },
    OpenReceiver { job: JobKey, serial: u64, destination: Option<Vec<u8>> },
    Unpack { task: TaskId, job: JobKey, attempt: u32, polls_left: u32, buffer: BufferId, length: u32 },
    Commit { job: JobKey, serial: u64, object: u64, verify: Option<Hash> },
    Finish { job: JobKey, serial: u64 },
}

/// An input that a worker handles in its next loop iteration.
#[derive(Debug)]
pub(super) enum Completion {
    Send {
        job: JobKey,
        attempt: u32,
        destination: Vec<u8>,
        streams: u16,
        options: TreeOptions,
    },
    Fetch {
        job: JobKey,
        attempt: u32,
        sources: Vec<u8>,
        streams: u16,
        options: TreeOptions,
    },
    Cancel {
        job: JobKey,
    },
    Pause {
        job: JobKey,
    },
    Share {
        job: JobKey,
        share: JobShare,
    },
    DialFailed {
        peer: PeerId,
    },
    LaneUp {
        lane: LaneId,
        path: PathId,
        instance: u64,
        end: LaneEnd,
    },
    LaneClosing {
        lane: LaneId,
    },
    LaneDown {
        lane: LaneId,
    },
    Sent {
        lane: LaneId,
        bytes: u64,
    },
    Arrived {
        lane: LaneId,
    },
    Read {
        task: TaskId,
        result: Result<Hash, ErrorCode>,
    },
    Written {
        task: TaskId,
        result: Result<Hash, ErrorCode>,
    },
    ScannerOpened {
        job: JobKey,
        serial: u64,
        result: Result<(), ErrorCode>,
    },
    Filled {
        job: JobKey,
        serial: u64,
        pack: PackId,
        entries: u64,
        bytes: u64,
        objects: Vec<FoundObject>,
        failures: u64,
        end: bool,
    },
    DirMetadataFilled {
        job: JobKey,
        serial: u64,
        pack: PackId,
        entries: u64,
        end: bool,
    },
    Offers {
        job: JobKey,
        serial: u64,
        offers: Offers,
    },
    OffersChecked {
        job: JobKey,
        serial: u64,
        offer_id: u64,
        missing: Vec<u8>,
        held: Files,
    },
    Prepared {
        job: JobKey,
        serial: u64,
        object: u64,
    },
    BaselineMissing {
        job: JobKey,
        serial: u64,
        object: u64,
    },
    Compare {
        job: JobKey,
        serial: u64,
        object: u64,
        baseline: BaselineRef,
    },
    SegmentsHashed {
        job: JobKey,
        serial: u64,
        range: SegmentRange,
        result: Result<Vec<SegmentHashes>, ErrorCode>,
    },
    SegmentsCompared {
        job: JobKey,
        serial: u64,
        range: SegmentRange,
        result: Result<Vec<ComparedSegment>, ErrorCode>,
    },
    Signed {
        job: JobKey,
        serial: u64,
        object: u64,
        signature: Vec<u8>,
    },
    SourceChecked {
        job: JobKey,
        serial: u64,
        object: u64,
        check: FinalCheck,
    },
    ReceiverOpened {
        job: JobKey,
        serial: u64,
        result: Result<(), ErrorCode>,
    },
    Unpacked {
        task: TaskId,
        entries: u64,
        bytes: u64,
        opened: Vec<OpenedObject>,
        failures: u64,
        fatal: Option<ErrorCode>,
    },
    Unclaimed {
        task: TaskId,
    },
    TargetOpened {
        job: JobKey,
        serial: u64,
        opened: OpenedObject,
    },
    Committed {
        job: JobKey,
        serial: u64,
        object: u64,
        result: Result<(), ErrorCode>,
    },
    Finished {
        job: JobKey,
        serial: u64,
        failures: u64,
        text: String,
    },
}
