//! The trailer of a partial file, which identifies the source version and records the chunks that have been written.
//!
//! ```text
//!  0                size     next page   +128            +128 + chunks      +128 + 2 × chunks
//!  ┌────────────────┬─ ─ ─ ─ ┬───────────┬───────────────┬──────────────────┐
//!  │ the object     │  hole  │  header   │ written, each │ synced, each     │
//!  └────────────────┴─ ─ ─ ─ ┴───────────┴───────────────┴──────────────────┘
//! ```
//! The trailer is truncated before the file gets its final name. Because the trailer is part of the file, it cannot be
//! confused with the trailer of another file, needs no name, and is removed with the file. Each chunk has a fixed
//! position, so workers mark their chunks without a lock and the size is known: two bytes per 512 KiB.
//!
//! A `written` byte is set after the chunk was written. It is valid after a process crash but not after a system crash,
//! because the kernel may reorder writes. A `synced` byte is set after a flush that started while the chunk's `written`
//! byte was already set. It is valid even after a system crash.
use crate::codec::{CodecError, Reader, Writer};
use crate::wire::{CHUNK_BYTES, checksum};

/// Version of the header and of the trailer's layout.
pub const PARTIAL_VERSION: u8 = 1;

/// Bytes of a [`PartialHeader`].
pub const PARTIAL_HEADER_BYTES: usize = 128;

/// Maximum chunks of an object whose partial file has a trailer: 32 TiB.
pub const PARTIAL_CHUNKS_MAX: u64 = 1 << 26;

/// Minimum chunks. A single-chunk object has nothing to resume.
pub const PARTIAL_CHUNKS_MIN: u64 = 2;

/// Marks a written chunk. Any other value means not written.
pub const CHUNK_WRITTEN: u8 = 1;

const MAGIC: [u8; 8] = *b"DWCPPART";
const PAGE_BYTES: u64 = 4096;

/// Identifies the source of a partial file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartialHeader {
    /// The boot ID for which the `written` bytes are valid.
    pub boot: [u8; 16],
    /// Half a BLAKE3 hash of the object's path in its job, and half a hash of its name in the directory. Either half
    /// identifies the object. Up to release 0.6.0, both halves are of the path.
    pub path: [u8; 32],
    /// The source's size in bytes.
    pub size: u64,
    /// The source's modification time, in seconds since 1970.
    pub mtime_s: i64,
    /// The nanoseconds of that time.
    pub mtime_ns: u32,
}

impl PartialHeader {
    /// Writes the header with its checksum.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; PARTIAL_HEADER_BYTES] {
        let mut bytes = [0; PARTIAL_HEADER_BYTES];
        let mut writer = Writer::new(&mut bytes);
        let fields = [
            writer.bytes(&MAGIC),
            writer.u32(u32::from(PARTIAL_VERSION)),
            writer.u32(self.mtime_ns),
            writer.u64(self.size),
            writer.i64(self.mtime_s),
            writer.bytes(&self.boot),
            writer.bytes(&self.path),
        ];
        debug_assert!(fields.iter().all(Result::is_ok), "the fields are 80 bytes");
        let crc = checksum(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads and validates a header.
    ///
    /// # Errors
    /// A wrong magic number, version or checksum, or non-zero reserved bytes.
    pub fn from_bytes(bytes: &[u8; PARTIAL_HEADER_BYTES]) -> Result<Self, CodecError> {
        let (body, crc) = bytes.split_at(CRC_AT);
        if crc != checksum(body).to_le_bytes() {
            return Err(CodecError::Checksum { what: "partial file's header" });
        }
        let mut reader = Reader::new(body);
        let magic = reader.array::<8>()?;
        if magic != MAGIC {
            return Err(CodecError::Unknown { field: "magic number", value: u64::from_le_bytes(magic) });
        }
        let version = reader.u32()?;
        if version != u32::from(PARTIAL_VERSION) {
            return Err(CodecError::Unknown { field: "partial file's version", value: u64::from(version) });
        }
        let (mtime_ns, size, mtime_s) = (reader.u32()?, reader.u64()?, reader.i64()?);
        let header = Self { mtime_ns, size, mtime_s, boot: reader.array()?, path: reader.array()? };
        match reader.rest().iter().find(|&&byte| byte != 0) {
            Some(&byte) => Err(CodecError::Unknown { field: "reserved", value: u64::from(byte) }),
            None => Ok(header),
        }
    }
}

/// The layout of the trailer, in bytes from the start of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartialLayout {
    /// Chunks of the object.
    pub chunks: u64,
    /// Offset of the header.
    pub header_at: u64,
    /// Offset of the `written` bytes, one per chunk.
    pub written_at: u64,
    /// Offset of the `synced` bytes, one per chunk.
    pub synced_at: u64,
    /// The file's length.
    pub end: u64,
}

impl PartialLayout {
    /// The layout for an object of `size` bytes, or `None` if it has no trailer.
    #[must_use]
    pub fn of(size: u64) -> Option<Self> {
        let chunks = size.div_ceil(u64::from(CHUNK_BYTES));
        if !(PARTIAL_CHUNKS_MIN..=PARTIAL_CHUNKS_MAX).contains(&chunks) {
            return None;
        }
        let header_at = size.next_multiple_of(PAGE_BYTES);
        let written_at = header_at + PARTIAL_HEADER_BYTES as u64;
        let synced_at = written_at + chunks;
        Some(Self { chunks, header_at, written_at, synced_at, end: synced_at + chunks })
    }
}

/// The runs of written chunks as half-open ranges, in order.
pub fn written_runs(map: &[u8]) -> impl Iterator<Item = (u64, u64)> {
    let mut at = 0;
    core::iter::from_fn(move || {
        let start = at + map[at..].iter().position(|&byte| byte == CHUNK_WRITTEN)?;
        at = map[start..].iter().position(|&byte| byte != CHUNK_WRITTEN).map_or(map.len(), |run| start + run);
        Some((start as u64, at as u64))
    })
}

const CRC_AT: usize = PARTIAL_HEADER_BYTES - 4;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const CHUNK: u64 = CHUNK_BYTES as u64;

    #[test]
    fn trailer_follows_the_object_and_its_parts_do_not_overlap() {
        for size in [CHUNK + 1, 2 * CHUNK - 1, 2 * CHUNK, 7 * CHUNK + 4095, PARTIAL_CHUNKS_MAX * CHUNK] {
            let layout = PartialLayout::of(size).unwrap();
            assert!(layout.header_at >= size && layout.header_at.is_multiple_of(PAGE_BYTES));
            assert_eq!(layout.written_at - layout.header_at, PARTIAL_HEADER_BYTES as u64);
            assert_eq!(layout.synced_at - layout.written_at, layout.chunks);
            assert_eq!(layout.end - layout.synced_at, layout.chunks);
            assert_eq!(layout.chunks, size.div_ceil(CHUNK));
        }
        for size in [0, 1, CHUNK, PARTIAL_CHUNKS_MAX * CHUNK + 1, u64::MAX] {
            assert_eq!(PartialLayout::of(size), None);
        }
    }

    proptest! {
        #[test]
        fn runs_are_the_set_bytes(map in proptest::collection::vec(0u8..3, 0..200)) {
            let mut found = vec![false; map.len()];
            let mut last = None;
            for (start, end) in written_runs(&map) {
                prop_assert!(start < end && last.is_none_or(|last| last < start));
                last = Some(end);
                found[start as usize..end as usize].fill(true);
            }
            let expected: Vec<bool> = map.iter().map(|&byte| byte == CHUNK_WRITTEN).collect();
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn a_header_with_any_corrupted_byte_is_refused(at in 0..PARTIAL_HEADER_BYTES, bit in 0u32..8) {
            let header = PartialHeader { boot: [1; 16], path: [2; 32], size: 3, mtime_s: -4, mtime_ns: 5 };
            let mut bytes = header.to_bytes();
            prop_assert_eq!(PartialHeader::from_bytes(&bytes), Ok(header));
            bytes[at] ^= 1u8 << bit;
            prop_assert!(PartialHeader::from_bytes(&bytes).is_err());
        }
    }
}
