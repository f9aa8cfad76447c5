//! Descriptions of the chunks and packs that pass between the lanes and the codec.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CHUNK_HEAD_BYTES, ChunkHead, FRAME_HEADER_BYTES, FrameHeader, FrameKind, PACK_HEAD_BYTES, PackHead,
};
use dwcp_engine::{BufferId, PackId};
use dwcp_sys::proactor::Span;

use super::buffer_layout;

/// Where a chunk's data starts in its frame.
pub(super) const CHUNK_START: usize = FRAME_HEADER_BYTES + CHUNK_HEAD_BYTES;
/// Where a pack's entries start in its frame.
pub(super) const PACK_START: usize = FRAME_HEADER_BYTES + PACK_HEAD_BYTES;

/// The fields of a frame header that the engine chooses.
#[derive(Clone, Copy)]
pub(super) struct FrameMeta {
    pub(super) kind: FrameKind,
    pub(super) job: u64,
    pub(super) flags: u8,
    pub(super) sequence: u64,
}

impl FrameMeta {
    /// The header of a frame with a payload of this length.
    pub(super) const fn header(self, length: u32, payload_crc: u32) -> FrameHeader {
        let Self { kind, job, flags, sequence } = self;
        FrameHeader { kind, flags, length, job, sequence, payload_crc }
    }

    /// Writes the frame header and `head` in front of the data that is already in `frame`.
    pub(super) fn write<'a>(
        self,
        frame: &mut [u8],
        head: &impl Encoded<'a>,
        payload_crc: impl FnOnce(&[u8]) -> u32,
    ) {
        let (header, payload) = frame.split_at_mut(FRAME_HEADER_BYTES);
        let encoded = head.encode(payload);
        debug_assert!(encoded.is_ok(), "the head fits its reserved space");
        header.copy_from_slice(&self.header(payload.len() as u32, payload_crc(payload)).to_bytes());
    }
}

/// A chunk in its buffer that a lane is to send next.
#[derive(Clone, Copy)]
pub(super) struct OutgoingChunk {
    pub(super) meta: FrameMeta,
    pub(super) head: ChunkHead,
    pub(super) buffer: BufferId,
}

impl OutgoingChunk {
    /// The bytes that were read from the file.
    pub(super) const fn data(&self) -> Span {
        buffer_layout::data(self.buffer, self.head.length as u32)
    }
}

/// A pack in the pack table that a lane is to send next.
#[derive(Clone, Copy)]
pub(super) struct OutgoingPack {
    pub(super) meta: FrameMeta,
    pub(super) head: PackHead,
    pub(super) id: PackId,
}

/// The contents of an [`OutgoingPack`], gathered into one buffer.
#[derive(Clone, Copy)]
pub(super) struct PackContents {
    pub(super) bytes: Span,
    pub(super) is_retransmission: bool,
}

/// A received chunk in its buffer.
#[derive(Clone, Copy)]
pub(super) struct IncomingChunk {
    pub(super) header: FrameHeader,
    pub(super) head: ChunkHead,
    pub(super) buffer: BufferId,
}

impl IncomingChunk {
    /// The bytes after its head, as they were received.
    pub(super) const fn payload(&self) -> Span {
        buffer_layout::data(self.buffer, self.header.length - CHUNK_HEAD_BYTES as u32)
    }
}
