//! The header that every frame starts with.
use crate::codec::{CodecError, Encoded, Reader, Writer, codes};

codes! {
    /// The type of a frame.
    pub enum FrameKind: u8 {
        /// Part of an object (`ChunkHead`, bytes).
        Chunk = 1,
        /// Entries of a tree, many to a frame (`PackHead`, entries).
        Pack = 2,
        /// Acknowledges finished tasks (`Ack`).
        Ack = 3,
        /// A sender asks to start a job (`JobOpen`).
        JobOpen = 4,
        /// The receiver accepts the job. Later, either side uses it as a liveness query or reply (`JobAccept`).
        JobAccept = 5,
        /// The receiver has opened an object's target (`ObjectOpened`). From the sender, it requests a retransmission.
        ObjectOpened = 6,
        /// All of an object was sent (`ObjectEnd`).
        ObjectEnd = 7,
        /// The receiver has finished an object (`ObjectDone`).
        ObjectDone = 8,
        /// All of a job was sent (`JobEnd`).
        JobEnd = 9,
        /// Everything is durable (`JobDone`).
        JobDone = 10,
        /// Either side aborts a job (`JobAbort`).
        JobAbort = 11,
        /// A receiver asks the peer to send (`FetchRequest`).
        Fetch = 12,
        /// A liveness check (`Ping`).
        Ping = 13,
        /// The reply to a ping, which echoes its payload (`Ping`).
        Pong = 14,
        /// Closes the lane gracefully (`Close`).
        Close = 15,
        /// The receiver could not decode deltas, and requests the chunks in full (`ObjectPlain`).
        ObjectPlain = 16,
        /// The sender requests the signature of the receiver's baseline (`SignatureRequest`).
        SignatureRequest = 17,
        /// A part of that signature (`Signature`).
        Signature = 18,
        /// The weight and rate limit of a fetch (`JobShare`).
        JobShare = 19,
        /// The offered files that the receiver needs (`OfferReply`). From the sender, it requests a retransmission.
        OfferReply = 20,
        /// A dictionary that packs will reference (`DictionaryMessage`). Without its bytes, it confirms receipt.
        Dictionary = 21,
        /// Returns a chunk for retransmission, because its target is not open yet, it uses the wrong baseline, or it
        /// references parts that have not arrived. The payload is its sequence number, 8 bytes little-endian. A
        /// ninth byte with the value 1 may follow. It means that the receiver defers the chunk or
        /// pack because the job's storage is stalled.
        TaskReturn = 22,
        /// Replaces `ObjectOpened` from the receiver, and accepts the sender's [`super::EntryExtension::Sparse`]. The
        /// object then has a sparse digest, and one chunk may carry a hole of up to [`super::HOLE_BYTES_MAX`].
        SparseOpened = 23,
        /// The sender asks which segments of an object are unchanged (`CompareRequest`).
        CompareRequest = 24,
        /// The receiver's reply (`CompareReply`).
        CompareReply = 25,
        /// A part of a job's attachment, or its acknowledgement (`AttachmentMessage`).
        Attachment = 29,
        /// The owner of a job states what the job needs (`Urgency`).
        Urgency = 40,
        /// The other node's answer (`RateGrant`).
        RateGrant = 41,
    }
}

impl FrameKind {
    /// Chunks and packs: numbered, acknowledged, received into large buffers.
    #[must_use]
    pub fn is_task(self) -> bool {
        matches!(self, Self::Chunk | Self::Pack)
    }
}

/// Set if the frame's sender is the node that assigned the job ID.
pub const FLAG_OWNER: u8 = 1;

/// Marks a speculative chunk, sent before the receiver confirmed its object's target. If
/// a chunk has neither this flag nor a target, it belongs to a finished
/// object.
pub const FLAG_SPECULATIVE: u8 = 2;

/// Flag of `JobOpen` and `Fetch`: the job has high priority and may use the peer's reserved slots.
pub const FLAG_URGENT: u8 = 4;

/// Bytes of a [`FrameHeader`].
pub const FRAME_HEADER_BYTES: usize = 32;

/// Maximum payload of a frame that is not a task.
pub const CONTROL_PAYLOAD_MAX: usize = 16 * 1024;

/// The header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    /// The frame's type.
    pub kind: FrameKind,
    /// Any of [`FLAG_OWNER`], [`FLAG_SPECULATIVE`] and [`FLAG_URGENT`].
    pub flags: u8,
    /// Bytes of payload.
    pub length: u32,
    /// The job ID that the job's owner assigned; 0 = none.
    pub job: u64,
    /// For a task, its sequence number on this lane and direction, from 0. For other job frames, the attempt, because a
    /// frame of a previous attempt may arrive late on a slow lane. Otherwise 0.
    pub sequence: u64,
    /// CRC-32C of the payload. It is 0 for a task on an encrypted lane, which the TLS record tags protect.
    pub payload_crc: u32,
}

impl FrameHeader {
    /// Writes the header with its own checksum.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; FRAME_HEADER_BYTES] {
        let mut bytes = [0; FRAME_HEADER_BYTES];
        bytes[0] = self.kind as u8;
        bytes[1] = self.flags;
        bytes[4..8].copy_from_slice(&self.length.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.job.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.payload_crc.to_le_bytes());
        let crc = checksum(&bytes[..28]);
        bytes[28..32].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads and checks a header.
    ///
    /// # Errors
    /// A checksum that does not match, an unknown kind or flag, or a length above the kind's limit.
    pub fn from_bytes(bytes: &[u8; FRAME_HEADER_BYTES]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let kind = reader.u8()?;
        let flags = reader.u8()?;
        let reserved = reader.u16()?;
        let header = Self {
            kind: FrameKind::Close,
            flags,
            length: reader.u32()?,
            job: reader.u64()?,
            sequence: reader.u64()?,
            payload_crc: reader.u32()?,
        };
        if reader.u32()? != checksum(&bytes[..28]) {
            return Err(CodecError::Checksum { what: "frame header" });
        }
        if reserved != 0 || flags & !(FLAG_OWNER | FLAG_SPECULATIVE | FLAG_URGENT) != 0 {
            return Err(CodecError::Unknown {
                field: "frame flags",
                value: u64::from(reserved) << 8 | u64::from(flags),
            });
        }
        let kind = FrameKind::decode(&[kind])?;
        let max = if kind.is_task() { super::TASK_PAYLOAD_MAX } else { CONTROL_PAYLOAD_MAX as u32 };
        if header.length > max {
            return Err(CodecError::TooLarge {
                field: "frame length",
                value: u64::from(header.length),
                max: u64::from(max),
            });
        }
        Ok(Self { kind, ..header })
    }
}

/// CRC-32C (Castagnoli).
#[must_use]
pub fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Computes the CRC-32C of two concatenated buffers from their CRCs and the second one's length. It takes about a
/// microsecond and does not read the data.
///
/// The first CRC is multiplied by x to the power of the number of bits that follow, as in zlib's `crc32_combine`.
#[must_use]
pub const fn combine_checksums(first: u32, second: u32, second_length: u64) -> u32 {
    // The lowest bit holds the highest power here, so `shift` starts as 1 and `power` as x^8.
    let (mut shift, mut power, mut bytes) = (1 << 31, 1 << 23, second_length);
    while bytes > 0 {
        if bytes & 1 == 1 {
            shift = product(shift, power);
        }
        power = product(power, power);
        bytes >>= 1;
    }
    product(shift, first) ^ second
}

/// The product of two polynomials over GF(2), modulo that of CRC-32C.
const fn product(first: u32, second: u32) -> u32 {
    const POLYNOMIAL: u32 = 0x82F6_3B78;
    let (mut sum, mut first, mut second) = (0, first, second);
    while first != 0 {
        if first >> 31 == 1 {
            sum ^= second;
        }
        first <<= 1;
        second = (second >> 1) ^ (POLYNOMIAL * (second & 1));
    }
    sum
}

/// Writes a complete control frame and returns its length. `sequence` is the job's attempt.
///
/// # Errors
/// [`CodecError::BufferTooSmall`] if `bytes` is too short, [`CodecError::TooLarge`] if the payload exceeds
/// [`CONTROL_PAYLOAD_MAX`].
pub fn frame<'a>(
    kind: FrameKind,
    flags: u8,
    job: u64,
    sequence: u64,
    payload: &impl Encoded<'a>,
    bytes: &mut [u8],
) -> Result<usize, CodecError> {
    let (head, body) = bytes.split_at_mut_checked(FRAME_HEADER_BYTES).ok_or(CodecError::BufferTooSmall)?;
    let mut writer = Writer::new(body);
    payload.write(&mut writer)?;
    let length = writer.written();
    if length > CONTROL_PAYLOAD_MAX {
        return Err(CodecError::TooLarge {
            field: "frame length",
            value: length as u64,
            max: CONTROL_PAYLOAD_MAX as u64,
        });
    }
    let payload_crc = checksum(&body[..length]);
    let header = FrameHeader { kind, flags, length: length as u32, job, sequence, payload_crc };
    head.copy_from_slice(&header.to_bytes());
    Ok(FRAME_HEADER_BYTES + length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_combine_at_any_split_point() {
        let bytes: [u8; 1000] = core::array::from_fn(|index| (index * index / 7) as u8);
        for cut in [0, 1, 32, 500, 999, 1000] {
            let (first, second) = bytes.split_at(cut);
            let joined = combine_checksums(checksum(first), checksum(second), second.len() as u64);
            assert_eq!(joined, checksum(&bytes), "cut at {cut}");
        }
    }
}
