//! The headers of chunks and packs.
use crate::codec::{codes, records};

codes! {
    /// The encoding of a chunk.
    pub enum Codec: u8 {
        /// Uncompressed.
        Raw = 0,
        /// No payload: the range is a hole in the source and reads as zeros.
        Hole = 1,
        /// An HDE block, which has its own codec, lengths and checksum.
        Block = 2,
    }
}

/// Bytes of a [`ChunkHead`].
pub const CHUNK_HEAD_BYTES: usize = 32;

records! {
    /// The position of a chunk. The chunk's bytes follow.
    pub struct ChunkHead {
        /// The object number from the pack that announced it.
        pub object: u64,
        /// The offset of the first byte. It is a multiple of the chunk's full length, even if the end of the object
        /// shortens the chunk.
        pub offset: u64,
        /// The decoded size: [`super::CHUNK_BYTES`] or a power-of-two fraction of it down to [`super::SLICE_BYTES`].
        /// The last chunk of an object may be shorter. A hole in a sparse object may instead cover any run of whole
        /// chunks, up to [`super::HOLE_BYTES_MAX`].
        pub length: u64,
        /// The encoding.
        pub codec: Codec,
        /// Zero.
        pub reserved: [u8; 3],
        /// The attempt that read the chunk. A chunk of a previous attempt is dropped.
        pub attempt: u32,
    }

    /// Identifies a pack. Its entries follow, either directly or compressed as an HDE block.
    pub struct PackHead {
        /// The pack's number. Packs are numbered from 0 in the order in which they are filled.
        pub number: u64,
        /// The attempt of the job that filled it.
        pub attempt: u32,
        /// The decoded size of the entries if they are compressed; otherwise 0.
        pub plain_length: u32,
    }
}

/// Bytes of a [`PackHead`].
pub const PACK_HEAD_BYTES: usize = 16;
