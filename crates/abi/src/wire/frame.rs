//! The header that every frame starts with.
use crate::codec::{CodecError, Encoded, Reader, Writer, codes};

codes! {
    /// What a frame is.
    pub enum FrameKind: u8 {
        /// Part of an object (`ChunkHead`, bytes).
        Chunk = 1,
        /// Entries of a tree, many to a frame (`PackHead`, entries).
        Pack = 2,
        /// Tasks that are done with (`Ack`).
        Ack = 3,
        /// A sender asks to start a job (`JobOpen`).
        JobOpen = 4,
        /// The receiver is ready for it; later, of either end: the job lives here (`JobAccept`).
        JobAccept = 5,
        /// The receiver has made a place for an object (`ObjectOpened`). From the sender: has it?
        ObjectOpened = 6,
        /// All of an object was sent (`ObjectEnd`).
        ObjectEnd = 7,
        /// The receiver is through with an object (`ObjectDone`).
        ObjectDone = 8,
        /// All of a job was sent (`JobEnd`).
        JobEnd = 9,
        /// Everything is durable (`JobDone`).
        JobDone = 10,
        /// Either side gives up a job (`JobAbort`).
        JobAbort = 11,
        /// A receiver asks the peer to send (`FetchRequest`).
        Fetch = 12,
        /// Are you there (`Ping`).
        Ping = 13,
        /// I am (`Ping`, returned).
        Pong = 14,
        /// The lane ends in good order (`Close`).
        Close = 15,
        /// Differences to a baseline were of no use to the receiver (`ObjectPlain`).
        ObjectPlain = 16,
        /// A sender wants to know what the receiver has of an object, part by part (`SignatureRequest`).
        SignatureRequest = 17,
        /// Part of the answer (`Signature`).
        Signature = 18,
        /// How a fetch is to be sent among other jobs (`JobShare`).
        JobShare = 19,
        /// Which files of a pack the receiver wants (`Wanted`). From the sender: which?
        Wanted = 20,
        /// A dictionary that packs will name (`GivenDictionary`). Without its bytes: it is here.
        Dictionary = 21,
        /// A chunk came before there was a place for its object, was made for something else than is there, or
        /// repeats parts that have not come: it is to be sent again.
        /// The payload is its number on the lane, 8 bytes little-endian. With `FEATURE_DEFERRAL`, a ninth byte of 1
        /// defers a chunk or pack of any kind because the storage of its job is stalled.
        TaskBack = 22,
    }
}

impl FrameKind {
    /// Chunks and packs: numbered, acknowledged, received into large buffers.
    #[must_use]
    pub fn is_task(self) -> bool {
        matches!(self, Self::Chunk | Self::Pack)
    }
}

/// Set when the sender of the frame is the node that numbered the job.
pub const FLAG_OWNER: u8 = 1;

/// Set on a chunk that left before its receiver had answered that there is a place for its object. Only for nodes with
/// [`super::hello::FEATURE_AHEAD`]. Any other chunk that finds no place is of an object that is over.
pub const FLAG_AHEAD: u8 = 2;

/// Flag of `JobOpen` and `Fetch`: the job has high priority and may use the peer's reserved slots. Sent only to peers
/// with [`super::hello::FEATURE_URGENT`].
pub const FLAG_URGENT: u8 = 4;

/// Bytes of a [`FrameHeader`].
pub const FRAME_HEADER_BYTES: usize = 32;

/// Most payload of a frame that is not a task.
pub const CONTROL_PAYLOAD_MAX: usize = 16 * 1024;

/// A frame's first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    /// What it is.
    pub kind: FrameKind,
    /// Any of [`FLAG_OWNER`], [`FLAG_AHEAD`] and [`FLAG_URGENT`].
    pub flags: u8,
    /// Bytes of payload.
    pub length: u32,
    /// The job that it belongs to, as its owner numbered it; 0 = none.
    pub job: u64,
    /// Of a task: its number on this lane in this direction, from 0. Of a job's other frames: the attempt that they
    /// speak of, because a frame of a former attempt may arrive late on a slow lane. Else 0.
    pub sequence: u64,
    /// CRC-32C of the payload. Of a task on an encrypted lane 0: there the records' tags stand for it.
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
        if reserved != 0 || flags & !(FLAG_OWNER | FLAG_AHEAD | FLAG_URGENT) != 0 {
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

/// CRC-32C of two pieces of data behind each other, from that of each and the length of the second: about a microsecond,
/// where the data need not be read again.
///
/// The first one's remainder is multiplied by x to the number of bits behind it, as zlib's `crc32_combine` does.
#[must_use]
pub const fn joined_checksum(first: u32, second: u32, second_length: u64) -> u32 {
    // Polynomials have their highest power in the lowest bit here: this is 1, and that is x^8.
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

/// Writes a whole control frame: header and payload. `sequence` is the job's attempt. Says how many bytes it took.
///
/// # Errors
/// [`CodecError::NoRoom`] where `bytes` is too short, [`CodecError::TooLarge`] above [`CONTROL_PAYLOAD_MAX`].
pub fn frame<'a>(
    kind: FrameKind,
    flags: u8,
    job: u64,
    sequence: u64,
    payload: &impl Encoded<'a>,
    bytes: &mut [u8],
) -> Result<usize, CodecError> {
    let (head, body) = bytes.split_at_mut_checked(FRAME_HEADER_BYTES).ok_or(CodecError::NoRoom)?;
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
    fn checksums_join_wherever_the_data_is_cut() {
        let bytes: [u8; 1000] = core::array::from_fn(|index| (index * index / 7) as u8);
        for cut in [0, 1, 32, 500, 999, 1000] {
            let (first, second) = bytes.split_at(cut);
            let joined = joined_checksum(checksum(first), checksum(second), second.len() as u64);
            assert_eq!(joined, checksum(&bytes), "cut at {cut}");
        }
    }
}
