//! Attachments: data of a job that is too large for one frame. They are the [lists](super::ListRecord) of the job's
//! owner and the receiver's [report](super::ReportRecord).
//!
//! Small frames can be lost or reordered, so the job's threads use go-back-N: the node that has an attachment sends up
//! to [`ATTACHMENT_WINDOW_PARTS`] parts beyond the last acknowledged byte, and repeats them after a timeout.
use crate::codec::{codes, messages, records};

messages! {
    /// The payload of an attachment frame.
    pub enum AttachmentMessage<'a> {
        /// A part of an attachment.
        Part(AttachmentPart<'a>) = 1,
        /// The reply to a part.
        Ack(AttachmentAck<'a>) = 2,
    }
}

codes! {
    /// Which of a job's attachments a message belongs to.
    pub enum AttachmentKind: u8 {
        /// From the job's owner, before any pack.
        Lists = 1,
        /// From the receiver, before `JobDone`, unless [that frame](super::JobDone::report) carries it.
        Report = 2,
        /// The beginning of the report, from the receiver while the job runs. A part may have any length, and `total` is its end.
        EarlyReport = 3,
        /// The records that the current attempt of a move adds to the report, in parts like those of `EarlyReport`. Only
        /// for peers with [`super::hello::FEATURE_CHANGING_FILES`].
        Receipts = 4,
    }
}

records! {
    /// A part of an attachment.
    pub struct AttachmentPart<'a> {
        /// The attachment.
        pub kind: AttachmentKind,
        /// Its size in bytes.
        pub total: u64,
        /// The part's offset, a multiple of [`ATTACHMENT_PART_BYTES`].
        pub offset: u64,
        /// [`ATTACHMENT_PART_BYTES`] bytes, or the remainder.
        pub bytes: &'a [u8],
    }

    /// A cumulative acknowledgement.
    pub struct AttachmentAck<'a> {
        /// The attachment.
        pub kind: AttachmentKind,
        /// All bytes below this offset have arrived.
        pub received: u64,
        /// The node has processed the attachment, or has given up. No more parts are needed.
        pub is_done: bool,
        /// With `is_done`: why the processing failed; empty if it succeeded.
        pub error: &'a [u8],
    }
}

impl AttachmentMessage<'_> {
    /// The attachment that the message belongs to.
    #[must_use]
    pub const fn kind(&self) -> AttachmentKind {
        match self {
            Self::Part(part) => part.kind,
            Self::Ack(ack) => ack.kind,
        }
    }
}

/// Bytes of an attachment in one frame.
pub const ATTACHMENT_PART_BYTES: usize = 15 * 1024;

/// The number of unacknowledged parts. Together they take a quarter of a lane's queue of small frames.
pub const ATTACHMENT_WINDOW_PARTS: usize = 16;
