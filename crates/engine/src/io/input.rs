//! What an engine is told: by control, by lanes, by the driver's work, by the other workers, by the clock.
use alloc::vec::Vec;

use dwcp_abi::wire::{ChunkHead, Code, FrameHeader, FrameKind, JobShare, PackHead, TreeOptions};

use super::{
    BufferId, Files, FinalCheck, FoundObject, Hash, JobKey, LaneEnd, LaneId, Offers, OpenedObject, PackId,
    PeerId, TaskId, Tell, Time,
};

/// One thing that happened.
#[derive(Debug)]
pub enum Input<'a> {
    /// Control orders a send. The driver keeps the sources under the key.
    Send {
        job: JobKey,
        attempt: u32,
        destination: &'a [u8],
        filters: &'a [u8],
        streams: u16,
        options: TreeOptions,
    },
    /// Control orders a fetch. The driver keeps the destination under the key.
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
    /// Control gives up a job.
    Cancel { job: JobKey },
    /// Control ends an attempt; what arrived is kept for the next one.
    Pause { job: JobKey },
    /// How much of the lanes a job gets beside others, and its own most. It may change at any time.
    Share { job: JobKey, share: JobShare },
    /// A plan is in force: lanes for a job that does not say, most lanes of a session, and how long a job waits for a
    /// peer that is gone.
    Settings { initial_streams: u16, max_streams: u16, patience: Time },
    /// So many lanes are enough for the path to a peer, unless a job asks for a number of its own. A round trip carries so
    /// many bytes, as far as is known.
    PathLanes { peer: PeerId, lanes: u16, window_bytes: u64 },
    /// What all lanes to a peer carry together, where the path or the operator is known to allow no more.
    PathRate { peer: PeerId, bytes_per_s: Option<u64>, round_trip: Time },
    /// What each lane to a peer may send by itself, where the operator has set a ceiling.
    LaneRate { peer: PeerId, bytes_per_s: Option<u64> },
    /// Bytes went to a peer or came from it since this was said last, though no task may have become whole: a chunk
    /// takes a slow lane minutes.
    Alive { peer: PeerId },
    /// Whether differences to what a peer has are worth the time that finding them takes.
    Deltas { peer: PeerId, pay: bool },
    /// A peer cannot be reached; lanes that are up go on.
    DialFailed { peer: PeerId, text: &'a str },

    /// Whether a peer accepts [`dwcp_abi::wire::FLAG_URGENT`], according to the handshake. Precedes `LaneUp`.
    Greeted { peer: PeerId, accepts_urgent: bool },
    /// A lane stands. `instance` says to which process of the peer: those that came later have greater numbers. The
    /// end that accepted the lane is silent until it hears something.
    LaneUp { lane: LaneId, peer: PeerId, instance: u64, end: LaneEnd },
    /// The peer on this lane has `FEATURE_DEFERRAL`. It follows `LaneUp`.
    TakesDeferrals { lane: LaneId },
    /// The lane's key is nearly used up: drain the lane and have the peer close it.
    RetireLane { lane: LaneId },
    /// The peer closed a lane, or its kernel did after its end. `LaneClosing` follows.
    PeerLeft { lane: LaneId },
    /// Nothing more will be sent or received on the lane; its operations end by `LaneDown`.
    LaneClosing { lane: LaneId },
    /// The lane is gone and none of its operations is under way.
    LaneDown { lane: LaneId },
    /// What was being sent on the lane is with the kernel.
    Sent { lane: LaneId, bytes: u64 },
    /// A small frame.
    Frame { lane: LaneId, header: FrameHeader, payload: &'a [u8] },
    /// The driver has a small frame of its own for the peer. It leaves after what is being sent.
    Say { lane: LaneId, kind: FrameKind, payload: &'a [u8] },
    /// The header of a task: its payload needs a buffer.
    TaskHeader { lane: LaneId, header: FrameHeader },
    /// A chunk is in its buffer and its checksum fits.
    Chunk { lane: LaneId, header: FrameHeader, head: ChunkHead, buffer: BufferId },
    /// A chunk was received in vain: it is made of something that is not here.
    Unmade { lane: LaneId, header: FrameHeader, head: ChunkHead, buffer: BufferId, lack: Lack },
    /// A pack is in its buffer and its checksum fits.
    Pack { lane: LaneId, header: FrameHeader, head: PackHead, buffer: BufferId },

    /// A chunk of a source is read and hashed.
    Read { task: TaskId, result: Result<Hash, Code> },
    /// A chunk is written and hashed.
    Written { task: TaskId, result: Result<Hash, Code>, text: &'a str },

    /// The scanner of a job is ready, or cannot be.
    ScannerOpened { job: JobKey, result: Result<(), (Code, &'a str)> },
    /// What the pack offers that is filled next. Said just before its `Filled`.
    Offers { job: JobKey, offers: Offers },
    /// The next pack of a job is filled. It tells the receiver of the `failures`, too, and `entries` counts them.
    Filled {
        job: JobKey,
        pack: PackId,
        entries: u64,
        bytes: u64,
        objects: Vec<FoundObject>,
        failures: u64,
        end: bool,
    },
    /// The next pack of closing entries is filled.
    FinalsFilled { job: JobKey, pack: PackId, entries: u64, end: bool },
    /// What the receiver has of an object was looked for here. The driver knows what came of it; `whole` where so
    /// little is left to send that it is not worth being spread over lanes in less than chunks.
    Prepared { job: JobKey, object: u64, whole: bool },
    /// It is not here: the receiver is to say what its parts are. They come as `HearSignature`; `Prepared` follows in
    /// any case, though the object may not wait so long.
    AskSignature { job: JobKey, object: u64, seed: u64 },
    /// An object's source was looked at once more.
    SourceChecked { job: JobKey, object: u64, check: FinalCheck },

    /// The receiving tree of a job is ready, or cannot be.
    ReceiverOpened { job: JobKey, result: Result<(), (Code, &'a str)> },
    /// A pack is unpacked and what it held is durable.
    Unpacked {
        task: TaskId,
        entries: u64,
        bytes: u64,
        opened: Vec<OpenedObject>,
        failures: u64,
        fatal: Option<(Code, &'a str)>,
    },
    /// There is a place for an object of which `Unpacked` said nothing: what is there already had to be read first.
    Placed { job: JobKey, placed: OpenedObject },
    /// Which of the files that a pack offers the receiving tree wants ([`dwcp_abi::wire::Wanted`]), and those that it
    /// `held`.
    Wanted { job: JobKey, question: u64, missing: Vec<u8>, held: Files },
    /// An early pack has waited long enough for its job.
    Unclaimed { task: TaskId },
    /// An object has its final name, or cannot have it.
    Committed { job: JobKey, object: u64, result: Result<(), (Code, &'a str)> },
    /// What there is under an object's name is signed; empty where it cannot be.
    Signed { job: JobKey, object: u64, signature: Vec<u8> },
    /// Everything of the job is durable, or cannot be. `changes` are [`dwcp_abi::wire::JobChanges`] or empty.
    Finished {
        job: JobKey,
        result: Result<(), (Code, &'a str)>,
        failures: u64,
        text: &'a str,
        changes: &'a [u8],
    },

    /// Another worker of this node says something.
    Told { worker: u16, tell: Tell },
    /// Time passed.
    Tick,
}

/// What a chunk could not be made for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lack {
    /// Its baseline is not here.
    Baseline,
    /// Its baseline has changed since this node has named it.
    Changed,
    /// Parts of its own object, which it has waited for.
    Parts,
    /// The storage of its baseline is stalled. Only for a lane that takes deferrals.
    Stalled,
}
