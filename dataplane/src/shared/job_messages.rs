//! The commands that workers send to the threads of jobs, and the replies.
use std::sync::Arc;

use dwcp_abi::wire::{AttachmentKind, BaselineRef, ErrorCode};
use dwcp_engine::{
    ComparedSegment, FileId, Files, FinalCheck, FoundObject, Hash, JobKey, JobSummary, Offers, OpenedObject,
    SegmentHashes, SegmentRange, SegmentTag, TaskId,
};
use dwcp_fstree::{DigestKind, ScatteredPack};
use dwcp_outcome::Cause;
use dwcp_sys::proactor::SharedBytes;

use crate::runtime_config::Refusal;

/// A command to the thread of a sending job.
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
#[derive(Debug)]
pub enum ScanCommand {
    /// Fill the next pack. `compare` is set if deltas are worthwhile. Large files are then compared with
    /// those sent earlier, and small files with the receiver's checksums.
    Fill { compare: bool },
    /// Fill the next pack of final directory metadata.
    FillDirMetadata,
    /// Check whether an object's source has changed since content with this digest was read from it.
    Check { object: u64, digest: Hash, is_sparse: bool },
    /// Hash segments of an object that is being compared.
    HashSegments(SegmentRange),
    /// Look for the receiver's baseline locally, so that the file's chunks can be sent as deltas.
    Prepare { object: u64, file: FileId, baseline: BaselineRef },
    /// A part of a requested [`dwcp_abi::wire::Signature`] has arrived.
    OnSignature { object: u64, part: Vec<u8> },
    /// The receiver has replied to an offer with the files that it wants.
    OnOfferReply { offer_id: u64, missing: Vec<u8> },
    /// Announce the current version of an object whose source has changed.
    Reread { object: u64 },
    /// The object has ended. `keep` is the digest of the delivered content, which is stored as a baseline unless it
    /// belongs to a stream, or is a file's first version on a fast path.
    Forget { object: u64, keep: Option<Hash> },
    /// The job has ended, and will have no further attempt.
    Done,
}

/// A command to the thread of a receiving job.
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
#[derive(Debug)]
pub enum ReceiveCommand {
    /// Unpack a pack if it belongs to the current attempt, and reply to this worker.
    Unpack { worker: u16, task: TaskId, attempt: u32, pack: ArrivedPack },
    /// Make an object durable under its final name. With `verify`, first read it back and compare it with `digest`.
    Commit { object: u64, digest: Hash, verify: bool },
    /// Compute the signature of the file that an object will replace.
    Sign { object: u64, seed: u64 },
    /// Make a committed object the baseline of another.
    OpenOriginal { object: u64, original: BaselineRef },
    /// Copy the segments that have these tags from an object's baseline.
    CompareSegments { range: SegmentRange, tags: Vec<Option<SegmentTag>> },
    /// Keep the object's data for its successor.
    Supersede { object: u64 },
    /// Discard the object, which has failed or has vanished.
    Discard { object: u64, cause: Cause },
    /// Finalise the tree.
    Finish,
    /// Remove partial files, because no attempt will resume them.
    Abandon,
}

/// A received pack. Its buffer is reused once the task is answered, so this must be dropped before the reply.
#[derive(Debug)]
pub struct ArrivedPack {
    /// Its number in its attempt.
    pub number: u64,
    /// The pack.
    pub bytes: PackBytes,
}

/// The memory of an [`ArrivedPack`].
#[derive(Debug)]
pub enum PackBytes {
    /// It came through a socket.
    Received {
        /// The pack in its receive buffer.
        bytes: SharedBytes,
        /// The kind of its digest, or `None` if that does not match.
        verified: Option<DigestKind>,
    },
    /// It is the sender's own pack, in a local copy.
    Handed(Arc<ScatteredPack>),
}

impl PackBytes {
    /// The encoded length.
    #[must_use]
    pub fn length(&self) -> usize {
        match self {
            Self::Received { bytes, .. } => bytes.len(),
            Self::Handed(pack) => pack.length(),
        }
    }
}

/// A reply from a job's thread.
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
#[derive(Debug)]
pub enum TreeReply {
    /// The lists of a peer's fetch have arrived, and these are all its sources.
    SourcesListed { job: JobKey, paths: Vec<Vec<u8>> },
    /// The scanner is ready or has failed.
    ScannerOpened { job: JobKey, result: Result<(), Refusal> },
    /// A pack is filled.
    Filled {
        job: JobKey,
        pack: Arc<ScatteredPack>,
        entries: u64,
        bytes: u64,
        objects: Vec<FoundObject>,
        failures: u64,
        /// The first of those failures.
        causes: Vec<Cause>,
        end: bool,
    },
    /// The offers in the next pack.
    Offers { job: JobKey, offers: Offers },
    /// A pack of final directory metadata is filled.
    DirMetadataFilled { job: JobKey, pack: Arc<ScatteredPack>, entries: u64, end: bool },
    /// A pack announces the successor of a superseded object.
    Reannounced { job: JobKey, pack: Arc<ScatteredPack>, found: FoundObject },
    /// The baseline lookup has finished; see [`dwcp_engine::Input::Prepared`].
    Prepared { job: JobKey, object: u64, whole: bool },
    /// The baseline is not stored here, so the receiver must send its signature.
    Unknown { job: JobKey, object: u64, seed: u64 },
    /// The object resembles one that the receiver has committed.
    ProposeOriginal { job: JobKey, object: u64, original: BaselineRef },
    /// The baseline is large and not stored here, so the object is compared with it.
    Compare { job: JobKey, object: u64, seed: u64, baseline: BaselineRef },
    /// Segments of a source were hashed.
    SegmentsHashed { job: JobKey, range: SegmentRange, result: Result<Vec<SegmentHashes>, ErrorCode> },
    /// Segments of a baseline were compared.
    SegmentsCompared { job: JobKey, range: SegmentRange, result: Result<Vec<ComparedSegment>, Refusal> },
    /// A source was checked for changes.
    Checked { job: JobKey, object: u64, check: FinalCheck },
    /// The receiver is ready or has failed.
    ReceiverOpened { job: JobKey, result: Result<(), Refusal> },
    /// A pack is unpacked.
    Unpacked {
        task: TaskId,
        entries: u64,
        bytes: u64,
        opened: Vec<OpenedObject>,
        failures: u64,
        fatal: Option<Refusal>,
    },
    /// An announced object is open. The reply to its pack did not include it.
    TargetOpened { job: JobKey, opened: OpenedObject },
    /// The offered files that the receiver wants.
    OffersChecked { job: JobKey, offer_id: u64, missing: Vec<u8>, held: Files },
    /// An early pack timed out waiting for its job.
    Unclaimed { task: TaskId },
    /// An object was committed, or its commit failed.
    Committed { job: JobKey, object: u64, result: Result<(), Refusal> },
    /// The signature of the file that an object will replace; empty if there is none.
    Signed { job: JobKey, object: u64, signature: Vec<u8> },
    /// An encoded [`dwcp_abi::wire::AttachmentMessage`] for the peer.
    Attachment { job: JobKey, kind: AttachmentKind, payload: Vec<u8> },
    /// The tree is finalised.
    Finished { job: JobKey, result: Result<JobSummary, Refusal> },
}
