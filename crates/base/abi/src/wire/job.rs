//! Frames for the lifecycle of jobs and objects.
use super::{ChunkRanges, ContentId, TreeOptions};
use crate::codec::{CodecError, Encoded, Reader, Writer, codes, records};

codes! {
    /// A machine-readable error code. The accompanying text is for the user.
    pub enum ErrorCode: u16 {
        /// Success.
        Ok = 0,
        /// No export covers the path, or the peer lacks the required access.
        Forbidden = 1,
        /// The path does not exist.
        NotFound = 2,
        /// Too many jobs, objects or lanes.
        Busy = 3,
        /// The disk is full or over quota.
        NoSpace = 4,
        /// The received bytes differ from those that were read.
        Integrity = 5,
        /// The source changed or vanished while it was read.
        Changed = 6,
        /// An input or output error.
        Io = 7,
        /// The peer violated the protocol.
        Protocol = 8,
        /// An operator cancelled the job.
        Cancelled = 9,
        /// The node is not accepting jobs, because it is shutting down, draining or at its job limit. The job waits.
        Draining = 10,
        /// A timeout expired.
        Timeout = 11,
        /// This attempt cannot succeed, but a retry may.
        Again = 12,
    }
}

records! {
    /// A job's weight and rate limit. The owner of a fetch may send it at any time; until then [`JobShare::default`]
    /// applies.
    pub struct JobShare {
        /// The job's weight relative to other jobs: 1 to [`JobShare::WEIGHT_MAX`].
        pub weight: u8,
        /// The job's rate limit across all lanes; 0 = none.
        pub bytes_per_s: u64,
    }

    /// A sender asks to start a job.
    pub struct JobOpen<'a> {
        /// The owner's attempt number.
        pub attempt: u32,
        /// How the tree is treated.
        pub options: TreeOptions,
        /// 1 = the sender wants to know the existing content of each object, to send deltas against it.
        pub baselines: bool,
        /// The number of early packs that the sender knows to have arrived. If the receiver no longer knows the job, it
        /// has lost these packs.
        pub packs: u64,
        /// The destination path. It is empty in the reply to a `Fetch`, whose receiver already knows it.
        pub destination: &'a [u8],
        /// Filter rules, as in [`super::filter_rules`]. A deleting receiver spares excluded entries. It is empty in the
        /// reply to a `Fetch`.
        pub filters: &'a [u8],
    }

    /// Confirms that the node that sends this frame has the job.
    pub struct JobAccept {
        /// 1 = a liveness query; 0 = a reply. On a query, the job's sender also retransmits frames that may have been
        /// lost.
        pub is_query: bool,
    }

    /// A receiver asks the peer to send.
    pub struct FetchRequest<'a> {
        /// The owner's attempt number.
        pub attempt: u32,
        /// How the tree is treated.
        pub options: TreeOptions,
        /// Paths at the peer, each prefixed with a `u16` length.
        pub sources: &'a [u8],
        /// Filter rules, as in [`super::filter_rules`].
        pub filters: &'a [u8],
    }

    /// The receiver has opened an object's target.
    pub struct ObjectOpened {
        /// The object.
        pub object: u64,
        /// 1 = the receiver already has the file, so nothing must be sent.
        pub held: bool,
        /// The chunks that the receiver already has. The sender reads them for the digest but does not send them.
        pub chunks: ChunkRanges,
        /// The existing content at the destination.
        pub baseline: BaselineRef,
    }

    /// A reference to content that the receiver has in full.
    pub struct BaselineRef {
        /// The content ID.
        pub content: ContentId,
        /// The size in bytes; 0 = there is no content.
        pub length: u64,
    }

    /// Requests chunks that the receiver could not decode from its baseline. They and the rest of the object must be
    /// sent without deltas.
    pub struct ObjectPlain {
        /// The object.
        pub object: u64,
        /// The chunks that could not be decoded.
        pub chunks: ChunkRanges,
    }

    /// All of an object was sent.
    pub struct ObjectEnd {
        /// The object.
        pub object: u64,
        /// Its size.
        pub size: u64,
        /// BLAKE3 of all its bytes as they were read, holes as zeros. After [`super::FrameKind::SparseOpened`], it is
        /// the sparse digest. It can also be [`ObjectEnd::CHANGED`].
        pub digest: [u8; 32],
    }

    /// Requests the signature of the receiver's baseline, which the sender does not have.
    pub struct SignatureRequest {
        /// The object.
        pub object: u64,
        /// The seed of the signature's hashes, new for each object.
        pub seed: u64,
    }

    /// A part of a signature in HDE's format (`crates/transport/compression/src/signature.rs`). Parts may arrive in any order.
    pub struct Signature<'a> {
        /// The object.
        pub object: u64,
        /// The baseline that the signature describes.
        pub baseline: BaselineRef,
        /// The part's offset in the signature, a multiple of [`SIGNATURE_PART_BYTES`].
        pub offset: u32,
        /// Bytes of the whole signature; 0 = there is none.
        pub total: u32,
        /// The part: [`SIGNATURE_PART_BYTES`] bytes, or the remainder.
        pub bytes: &'a [u8],
    }

    /// The receiver has finished an object.
    pub struct ObjectDone<'a> {
        /// The object.
        pub object: u64,
        /// [`ErrorCode::Ok`] if the object is complete and verified under its final name. [`ErrorCode::NotFound`] from
        /// the sender means that the source file has vanished, which is not a failure.
        pub code: ErrorCode,
        /// A message for the user; empty on success.
        pub text: &'a [u8],
    }

    /// The reply to a pack that offers files.
    pub struct OfferReply<'a> {
        /// The offer number from the pack's entries.
        pub offer_id: u64,
        /// One bit per offered file, in order from the lowest bit: 1 = the receiver needs the content. For peers that
        /// support patches, a [`super::OldVersionsHead`] and [`super::OldVersionSignature`]s follow in the same order.
        /// It is empty in the sender's request for a retransmission.
        pub missing: &'a [u8],
    }

    /// All of a job was sent.
    pub struct JobEnd {
        /// Packs that were sent.
        pub packs: u64,
        /// Entries in them.
        pub entries: u64,
        /// Objects that were announced.
        pub objects: u64,
    }

    /// Either side aborts a job.
    pub struct JobAbort<'a> {
        /// The error code.
        pub code: ErrorCode,
        /// The [cause](super::CauseRecord), or its message.
        pub text: &'a [u8],
    }

    /// A liveness check.
    pub struct Ping {
        /// Echoed in the reply.
        pub token: u64,
    }

    /// Closes a lane gracefully.
    pub struct Close<'a> {
        /// The reason code.
        pub code: ErrorCode,
        /// A message for the user.
        pub text: &'a [u8],
    }
}

/// The maximum size of the paths and filters in a [`JobOpen`] or a [`FetchRequest`].
pub const JOB_PATHS_BYTES_MAX: usize = 15 * 1024;

/// Bytes of a signature in one frame.
pub const SIGNATURE_PART_BYTES: usize = 15 * 1024;

impl ObjectDone<'_> {
    /// The code with which the sender supersedes an object whose source has changed while it was read. If the receiver
    /// replies with [`ErrorCode::Ok`], it keeps the data, and the sender announces the same path under a new number. That
    /// entry has no records, and only its size and mtime apply. [`JobEnd::objects`] does not count it. Only with
    /// [`super::hello::FEATURE_CHANGING_FILES`].
    pub const REREAD: ErrorCode = ErrorCode::Again;
}

impl ObjectEnd {
    /// Stands for the digest of a source that changed while it was read. Such a source has no digest, because a chunk
    /// that is read again may differ. Only with [`super::SyncFlag::AllowChangingFiles`] or
    /// [`super::SyncFlag::AllowChangingNewFiles`].
    pub const CHANGED: [u8; 32] = *b"the source changed while read...";
}

impl BaselineRef {
    /// No content.
    pub const NOTHING: Self = Self { content: ContentId([0; super::CONTENT_ID_BYTES]), length: 0 };
}

impl JobShare {
    /// The highest weight.
    pub const WEIGHT_MAX: u8 = 16;
}

impl Default for JobShare {
    fn default() -> Self {
        Self { weight: 4, bytes_per_s: 0 }
    }
}

/// Everything that could be stored is durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JobDone<'a> {
    /// Entries that failed at the receiver.
    pub failures: u64,
    /// The first failures, as a [list of causes](super::CauseRecord) or as lines of [`super::FailedEntry`].
    pub text: &'a [u8],
    /// [`super::JobChanges`], or empty.
    pub changes: &'a [u8],
    /// A short [report](super::ReportRecord), which then is no attachment. Only temporary nodes
    /// exchange it. It is left out if it is empty.
    pub report: &'a [u8],
}

impl JobDone<'_> {
    /// Whether a report of this size fits. It may take the part of the frame that the changes leave unused.
    #[must_use]
    pub const fn has_room(changes: &[u8], report_bytes: u64) -> bool {
        ((changes.len() + size_of::<u16>()) as u64).saturating_add(report_bytes)
            <= super::JOB_CHANGES_BYTES_MAX as u64
    }
}

impl<'a> Encoded<'a> for JobDone<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        let failures = reader.u64()?;
        let text = Encoded::read(reader)?;
        let changes = Encoded::read(reader)?;
        if reader.remaining() == 0 {
            return Ok(Self { failures, text, changes, report: &[] });
        }
        let report: &[u8] = Encoded::read(reader)?;
        // Each value has only one encoding.
        if report.is_empty() {
            Err(CodecError::Trailing)
        } else {
            Ok(Self { failures, text, changes, report })
        }
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        writer.u64(self.failures)?;
        self.text.write(writer)?;
        self.changes.write(writer)?;
        if self.report.is_empty() { Ok(()) } else { self.report.write(writer) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_only_appends_to_the_released_form_of_job_done() {
        let released = b"\x02\0\0\0\0\0\0\0\x01\0t\x01\0c";
        for (report, suffix) in [(&b""[..], &b""[..]), (b"rr", b"\x02\0rr")] {
            let done = JobDone { failures: 2, text: b"t", changes: b"c", report };
            let mut bytes = [0; 32];
            let length = done.encode(&mut bytes).unwrap();
            assert_eq!(bytes[..length], [released, suffix].concat());
            assert_eq!(JobDone::decode(&bytes[..length]), Ok(done));
        }
    }
}
