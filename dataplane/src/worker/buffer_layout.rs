//! The layout of a large buffer, chosen so that payload is never moved.
//!
//! ```text
//! 0                    4032          4064          4096                                528384    532480
//! │        unused      │frame header │ chunk head  │ data, aligned for the file system  │ TLS     │
//!                                  4080┤pack head  │
//! ```
use dwcp_abi::wire::{CHUNK_BYTES, CHUNK_HEAD_BYTES, FRAME_HEADER_BYTES, FrameKind, PACK_HEAD_BYTES};
use dwcp_engine::BufferId as Large;
use dwcp_sys::proactor::{BufferId, Span};
pub(super) use dwcp_sys::worker_layout::{LARGE_BYTES, SMALL_BYTES};

/// Bytes of the scratch buffer. It fits a compressed chunk or a pack with its headers.
pub(super) const SCRATCH_BYTES: usize = (DATA + CHUNK_BYTES) as usize;
/// Where data starts.
pub(super) const DATA: u32 = 4096;
/// The offset at which RDMA receives a frame, so that the data of a plaintext chunk starts at [`DATA`].
pub(super) const BULK_START: u32 = frame_start(FrameKind::Chunk);

const _: () = assert!(BULK_START + dwcp_abi::wire::rdma::BULK_BYTES_MAX <= LARGE_BYTES);

/// Converts the engine's buffer ID to the proactor's.
pub(super) const fn large(buffer: Large) -> BufferId {
    BufferId(buffer.0)
}

/// Data of a chunk.
pub(super) const fn data(buffer: Large, length: u32) -> Span {
    Span { buffer: large(buffer), start: DATA, length }
}

/// The offset of a task's payload, such that the data after its head starts at [`DATA`].
pub(super) const fn payload_start(kind: FrameKind) -> u32 {
    match kind {
        FrameKind::Pack => DATA - PACK_HEAD_BYTES as u32,
        _ => DATA - CHUNK_HEAD_BYTES as u32,
    }
}

/// The largest payload of a task that fits its buffer.
pub(super) const fn payload_max(kind: FrameKind) -> u32 {
    DATA + CHUNK_BYTES - payload_start(kind)
}

/// Where the frame of a task starts.
pub(super) const fn frame_start(kind: FrameKind) -> u32 {
    payload_start(kind) - FRAME_HEADER_BYTES as u32
}
