//! What goes into an engine and what comes out, and the words for it: one file for each of what it is fed, what it asks
//! for, and what the engines of a node tell each other.
#![expect(missing_docs, reason = "fields have the names of what the variant's sentence speaks of")]
mod input;
mod output;
mod tell;

use alloc::vec::Vec;

use dwcp_abi::wire::{Code, Held};

pub use input::{Input, Lack};
pub use output::Output;
pub use tell::Tell;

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
    /// A peer, as the driver numbers it; stable while the process lives.
    PeerId(u16);
    /// A lane of this worker, as the driver numbers it. Used again only after `LaneDown`.
    LaneId(u32);
    /// A large buffer of this worker.
    BufferId(u32);
    /// An open file of the process, as the driver numbers it.
    FileId(u64);
    /// A filled pack, the same for all workers, that the driver keeps until any of them says `DropPack`.
    PackId(u64);
    /// Something that this engine asked for and waits for.
    TaskId(u32);
}

/// Who numbered a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// This node.
    Local,
    /// The peer.
    Remote,
}

/// A job, unique among all peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobKey {
    /// With whom.
    pub peer: PeerId,
    /// Who numbered it.
    pub owner: Owner,
    /// The number.
    pub id: u64,
}

/// Which end of a lane this node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaneEnd {
    /// It connected.
    Dialled,
    /// The peer did.
    Accepted,
}

/// Where a chunk's bytes are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// In the file.
    File,
    /// Nowhere: the range is a hole.
    Hole,
}

/// Which digest the driver shall make of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// Size of the chunk's object: decides whether the chunk is all of it.
    pub object_size: u64,
}

/// A large file that a scanner found and announced in a pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundObject {
    /// Its number in the job.
    pub object: u64,
    /// The open file.
    pub file: FileId,
    /// Its size in bytes.
    pub size: u64,
    /// Parts that are not holes, sorted, on chunk borders (the last may end at `size`).
    pub extents: Vec<(u64, u64)>,
    /// What the receiver most likely has under its name; the driver sends differences to that, and the whole where it is
    /// nothing. So the first parts may leave before the receiver has answered. None where it is to be heard first.
    pub ahead: Option<Held>,
    /// So little of it will be sent that it is not worth being spread over lanes in less than chunks.
    pub whole: bool,
}

/// A place that the receiver's tree made for a large file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenedObject {
    /// Its number in the job.
    pub object: u64,
    /// What became of it.
    pub place: Place,
    /// Its size in bytes.
    pub size: u64,
    /// What the open file holds of a former attempt: ranges of whole chunks, in order.
    pub held: Vec<(u64, u64)>,
    /// What there is under its name, which differences may be sent to.
    pub baseline: Held,
}

/// What shall become of what is incomplete when a receiving tree is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leftovers {
    /// It stays for the next attempt.
    Keep,
    /// Nothing of it remains.
    Remove,
}

/// What the receiver's tree did about an announced object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// Its bytes go to this open partial file.
    Open(FileId),
    /// The receiver holds it already, as it is to be.
    Held,
    /// It cannot be stored.
    Refused(Code),
}

/// What the driver found when it looked at a source once more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FinalCheck {
    /// It is what was read of it, or still begins with that.
    Unchanged,
    /// It is something else by now.
    Changed,
    /// Nothing has its name any more.
    Removed,
}

/// Files, counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Files {
    /// How many.
    pub files: u64,
    /// Bytes in them.
    pub bytes: u64,
}

impl Files {
    /// Counts another one.
    pub fn add(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// What a pack asks the receiver about, and what came of the questions of former packs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Offers {
    /// Number of the question; 0 = it asks nothing.
    pub question: u64,
    /// Files in it without their content.
    pub offered: Files,
    /// Files in it that were offered before.
    pub wanted: Files,
    /// Files that were offered before, and that the receiver has.
    pub held: Files,
    /// Bytes of the pack itself, which has less than its files where it offers them or brings their differences; 0 = as
    /// many as they.
    pub pack_bytes: u64,
}

/// What a fetch wants of the peer, as it travels; the driver at the peer understands it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Asked {
    /// Paths, each behind a `u16` length.
    pub sources: Vec<u8>,
    /// What is left out, as in [`dwcp_abi::wire::filter_rules`].
    pub filters: Vec<u8>,
}

/// What a send says of itself to the receiver, as it travels; the driver there understands it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Offered {
    /// Where it goes.
    pub destination: Vec<u8>,
    /// What is left out, as in [`dwcp_abi::wire::filter_rules`].
    pub filters: Vec<u8>,
}
