//! The engine's interface: inputs, outputs, messages between workers, and the types that they share.
#![expect(missing_docs, reason = "each variant's documentation covers its fields")]
mod comparison;
mod input;
mod output;
mod work;
mod worker_message;

use alloc::vec::Vec;

use dwcp_abi::wire::{BaselineRef, ErrorCode};

pub use comparison::{ComparedSegment, SegmentHashes, SegmentRange, SegmentTag, UnchangedPages};
pub use input::{Input, JobSummary, MissingInput, ReadError};
pub use output::Output;
pub(crate) use work::{Extent, FullPack, ObjectRange, PackTotals, Slice, floor_power_of_two};
pub use worker_message::WorkerMessage;

/// Nanoseconds of a monotonic clock.
pub type Time = u64;

/// A BLAKE3 digest or chaining value.
pub type Hash = [u8; 32];

macro_rules! ids {
    ($($(#[$meta:meta])* $name:ident($integer:ty);)*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $integer);
    )*};
}

ids! {
    /// A peer ID, assigned by the driver. It is stable for the lifetime of the process.
    PeerId(u16);
    /// The ID of a lane of this worker, assigned by the driver. It is reused only after `LaneDown`.
    LaneId(u32);
    /// A large buffer of this worker.
    BufferId(u32);
    /// The ID of an open file, assigned by the driver and valid in the whole process.
    FileId(u64);
    /// The ID of a filled pack, valid on all workers. The driver holds the pack until any worker outputs `DropPack`.
    PackId(u64);
    /// The ID of an operation that this engine has requested and is waiting for.
    TaskId(u32);
}

/// A network path to a peer. The path table assigns the numbers, and never reuses one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PathId {
    /// The peer.
    pub peer: PeerId,
    /// Distinguishes the peer's paths.
    pub number: u32,
}

impl PathId {
    /// The first path to a peer.
    #[must_use]
    pub const fn first(peer: PeerId) -> Self {
        Self { peer, number: 1 }
    }
}

/// What a path contributes to the jobs of its peer.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathRole {
    /// No other path is known to be much faster.
    #[default]
    Main,
    /// Another path is much faster. A worker uses this one only if it also has a lane on a main path.
    Minor,
    /// Its lanes stay open, but get no tasks.
    Held,
}

/// What the scheduler needs to divide work among a peer's paths.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct PathUse {
    /// What the path contributes.
    pub role: PathRole,
    /// The rate that it sustains for the jobs of all workers; `None` until it has been full.
    pub bytes_per_s: Option<u64>,
    /// Its current RTT, including queueing delay.
    pub rtt_ns: Time,
}

/// The node that assigned a job's ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// This node.
    Local,
    /// The peer.
    Remote,
}

/// Identifies a job uniquely across all peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobKey {
    /// The other node of the job.
    pub peer: PeerId,
    /// The node that assigned `id`.
    pub owner: Owner,
    /// The job ID.
    pub id: u64,
}

impl JobKey {
    /// The index of the job's home worker among `workers`.
    pub(crate) fn home(self, workers: u16) -> u16 {
        (self.id % u64::from(workers)) as u16
    }
}

/// Identifies one attempt of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AttemptId {
    pub(crate) job: JobKey,
    pub(crate) attempt: u32,
}

/// Which end of a lane this node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaneEnd {
    /// This node connected.
    Dialled,
    /// The peer connected.
    Accepted,
}

/// The source of a chunk's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The bytes are in the file.
    File,
    /// The range is a hole, so the bytes are zeros.
    Hole,
}

/// Parameters for hashing a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// The object's size, which determines whether the chunk is the root of the hash tree.
    pub object_size: u64,
    /// The object has a sparse digest, and a hole may be longer than a chunk.
    pub is_sparse: bool,
}

/// A large file that a scanner found and announced in a pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundObject {
    /// The object number within the job.
    pub object: u64,
    /// The open file.
    pub file: FileId,
    /// Its size in bytes.
    pub size: u64,
    /// The ranges that are not holes, sorted and aligned to chunks. The last one may end at `size`.
    pub extents: Vec<(u64, u64)>,
    /// The baseline that the receiver probably has, which lets the first parts be sent speculatively. The driver sends
    /// a delta against that baseline, or the full content if the baseline is empty. `None` if the receiver's reply must
    /// be awaited.
    pub expected_baseline: Option<BaselineRef>,
    /// So little will be sent that splitting chunks across lanes is not worthwhile.
    pub whole: bool,
    /// The object gets a `Prepare` even if the receiver has no baseline, because another object may have its content.
    pub may_be_copy: bool,
    /// If the source changes, the driver can read it again as a new object; see [`Output::Reread`].
    pub may_reread: bool,
}

/// The target that the receiver prepared for a large file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenedObject {
    /// The object number within the job.
    pub object: u64,
    /// The result of opening the target.
    pub target: TargetState,
    /// Its size in bytes.
    pub size: u64,
    /// Data from a previous attempt that the open file contains, as sorted ranges of whole chunks.
    pub held: Vec<(u64, u64)>,
    /// The existing content at the destination, which can serve as the baseline of a delta.
    pub baseline: BaselineRef,
}

/// What happens to partial files when a destination tree is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartialFilePolicy {
    /// They are kept for the next attempt.
    Keep,
    /// They are removed.
    Remove,
}

/// The receiver's result for an announced object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetState {
    /// Its bytes go to this open partial file.
    Open(FileId),
    /// As `Open`, and the receiver accepts the sender's offer of a sparse digest.
    Sparse(FileId),
    /// The receiver already has an up-to-date file.
    Held,
    /// It cannot be stored.
    Refused(ErrorCode),
}

/// The result of checking a source file again after it was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FinalCheck {
    /// The file still has the content that was read, or starts with it.
    Unchanged,
    /// The file has changed.
    Changed,
    /// The file has changed, and the job delivers it as it was read.
    ChangeAllowed,
    /// The file no longer exists.
    Removed,
}

/// A count of files and their bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Files {
    /// Number of files.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
}

impl Files {
    /// Adds one file of `bytes` bytes.
    pub fn add(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// The files that a pack offers to the receiver, and the results of earlier offers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Offers {
    /// The offer's number, or 0 if the pack offers nothing.
    pub offer_id: u64,
    /// Files that the pack offers without their content.
    pub offered: Files,
    /// Previously offered files whose content is in this pack.
    pub wanted: Files,
    /// Previously offered files that the receiver already has.
    pub held: Files,
    /// The size of the pack itself, which is smaller than its files if it holds offers or deltas. 0 means that the pack
    /// is as large as its files.
    pub pack_bytes: u64,
}

/// The parameters of a fetch, in wire format. The peer's driver decodes them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FetchSpec {
    /// Paths, each prefixed with a `u16` length.
    pub sources: Vec<u8>,
    /// Filter rules, as in [`dwcp_abi::wire::filter_rules`].
    pub filters: Vec<u8>,
}

/// The parameters of a send, in wire format. The receiver's driver decodes them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SendSpec {
    /// The destination path.
    pub destination: Vec<u8>,
    /// Filter rules, as in [`dwcp_abi::wire::filter_rules`].
    pub filters: Vec<u8>,
}
