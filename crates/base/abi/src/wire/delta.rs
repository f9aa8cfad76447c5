//! The payload of a [`super::BlockCodec::Delta`] block: a header, then seven streams, each split into sections.
//!
//! ```text
//!  0      1       2   4          8                             36
//!  ┌──────┬───────┬───┬──────────┬───────────────────────────────┐
//!  │ kind │ pages │ 0 │ segments │ plain lengths of the streams  │   then, if `pages` is 1:
//!  └──────┴───────┴───┴──────────┴───────────────────────────────┘
//!  ┌─────────────┬───────────┬──────┐
//!  │ list length │ pages CRC │ list │   then the sections of each stream:
//!  └─────────────┴───────────┴──────┘
//!  ┌────────────────────────────────────────┬──────────────┐
//!  │ length; highest bit set if compressed  │ payload      │   a Zstandard frame, or uncompressed bytes
//!  └────────────────────────────────────────┴──────────────┘
//! ```
//! A section decodes to [`DELTA_SECTION_BYTES`] of its stream, or to the remainder for the last. The literals are a single
//! section. HDE defines the meaning of the streams (`crates/transport/compression/src/delta/streams.rs`).
use crate::codec::{CodecError, Encoded as _, Reader, codes};

codes! {
    /// How a segment is derived from its part of the baseline.
    pub enum DeltaKind: u8 {
        /// Runs of bytes to add to those of the baseline.
        Difference = 0,
        /// Runs of bytes that replace those of the baseline, stored among the literals.
        Exact = 1,
        /// Differences of all 64-bit words, transposed by byte position.
        Words = 2,
        /// Segments are exact copies. Literals are compressed against the adjacent copied bytes only, because the
        /// encoder has never seen the rest of the baseline.
        Copies = 3,
    }
}

codes! {
    /// The streams in their order. Numbers are LEB128.
    pub enum Stream: u8 {
        /// Literal bytes before each segment.
        Gaps = 0,
        /// Length of each segment.
        Lengths = 1,
        /// The start of each segment's part of the baseline, relative to its expected start, in zigzag encoding.
        Seeks = 2,
        /// Equal bytes before each run.
        Skips = 3,
        /// Length of each run.
        Runs = 4,
        /// Bytes of the runs, or words.
        Values = 5,
        /// Bytes that no segment covers.
        Literals = 6,
    }
}

/// Number of streams.
pub const STREAMS: usize = 7;

/// Bytes of a [`DeltaHead`].
pub const DELTA_HEAD_BYTES: usize = 8 + 4 * STREAMS;

/// The decoded size of a full section.
pub const DELTA_SECTION_BYTES: usize = 128 * 1024;

/// The minimum segment length. A shorter one costs more to reference than to send.
pub const DELTA_SEGMENT_BYTES_MIN: u32 = 16;

/// The header of a delta block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeltaHead {
    /// How the differences are encoded.
    pub kind: DeltaKind,
    /// A [`PagesHead`] follows.
    pub has_pages: bool,
    /// Number of segments.
    pub segments: u32,
    /// The decoded size of each stream.
    pub lengths: [u32; STREAMS],
}

impl DeltaHead {
    /// Encodes the header.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; DELTA_HEAD_BYTES] {
        let mut bytes = [0; DELTA_HEAD_BYTES];
        bytes[0] = self.kind as u8;
        bytes[1] = u8::from(self.has_pages);
        bytes[4..8].copy_from_slice(&self.segments.to_le_bytes());
        for (room, length) in bytes[8..].chunks_exact_mut(4).zip(self.lengths) {
            room.copy_from_slice(&length.to_le_bytes());
        }
        bytes
    }

    /// Reads the header of a block that decodes to `plain_length` bytes, and validates the stream lengths.
    ///
    /// # Errors
    /// An unknown kind or flag, more segments than fit the block, streams that total more than twice `plain_length`, or
    /// literals longer than `plain_length`.
    pub fn read(reader: &mut Reader<'_>, plain_length: u32) -> Result<Self, CodecError> {
        let kind = DeltaKind::decode(&[reader.u8()?])?;
        let has_pages = match reader.array::<3>()? {
            [pages @ (0 | 1), 0, 0] => pages == 1,
            [value, ..] => return Err(CodecError::Unknown { field: "delta flags", value: u64::from(value) }),
        };
        let segments = reader.u32()?;
        let segments_max = plain_length / DELTA_SEGMENT_BYTES_MIN;
        at_most("delta segments", u64::from(segments), u64::from(segments_max))?;
        let mut lengths = [0; STREAMS];
        for length in &mut lengths {
            *length = reader.u32()?;
        }
        let streams = lengths.iter().map(|length| u64::from(*length)).sum();
        at_most("delta streams", streams, 2 * u64::from(plain_length))?;
        let literals = u64::from(lengths[Stream::Literals as usize]);
        at_most("delta literals", literals, u64::from(plain_length))?;
        Ok(Self { kind, has_pages, segments, lengths })
    }
}

/// Lists earlier pages of the object that this block belongs to. The block's literals are compressed against these
/// pages. In the compression context the pages follow the parts of the baseline. The list has two numbers per run of
/// pages: the gap after the previous run, and the run's length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PagesHead {
    /// Bytes of the list.
    pub list_length: u32,
    /// CRC-32C of all these pages, which lets the receiver check that they have arrived.
    pub pages_crc: u32,
}

/// Bytes of such a page.
pub const PAGE_BYTES: usize = 4096;

/// Maximum number of pages that a block references.
pub const PAGES_MAX: usize = 256;

impl PagesHead {
    /// Encodes the header.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 8] {
        (self.list_length as u64 | (self.pages_crc as u64) << 32).to_le_bytes()
    }

    /// Reads the header.
    ///
    /// # Errors
    /// The list is longer than [`PAGES_MAX`] pages can need.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let head = Self { list_length: reader.u32()?, pages_crc: reader.u32()? };
        at_most("delta pages", u64::from(head.list_length), 6 * PAGES_MAX as u64)?;
        Ok(head)
    }
}

/// The four-byte header of a section.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SectionHead {
    /// Bytes that follow.
    pub length: u32,
    /// Whether they are a Zstandard frame.
    pub coded: bool,
}

impl SectionHead {
    /// Encodes the header.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 4] {
        (self.length | (self.coded as u32) << 31).to_le_bytes()
    }

    /// Reads the header of a section that decodes to `plain_length` bytes.
    ///
    /// # Errors
    /// An invalid length. A compressed section must be shorter than `plain_length`, and any other exactly as long.
    pub fn read(reader: &mut Reader<'_>, plain_length: u32) -> Result<Self, CodecError> {
        let word = reader.u32()?;
        let head = Self { length: word & !CODED, coded: word & CODED != 0 };
        let field = "delta section length";
        if head.coded && head.length >= plain_length {
            let (value, max) = (u64::from(head.length), u64::from(plain_length.saturating_sub(1)));
            return Err(CodecError::TooLarge { field, value, max });
        }
        if !head.coded && head.length != plain_length {
            return Err(CodecError::Unknown { field, value: u64::from(head.length) });
        }
        Ok(head)
    }
}

const CODED: u32 = 1 << 31;

pub(super) fn at_most(field: &'static str, value: u64, max: u64) -> Result<(), CodecError> {
    if value <= max { Ok(()) } else { Err(CodecError::TooLarge { field, value, max }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: DeltaHead = DeltaHead {
        kind: DeltaKind::Exact,
        has_pages: true,
        segments: 0x102,
        lengths: [1, 2, 3, 4, 5, 0x600, 7],
    };

    #[test]
    fn layout_is_pinned() {
        let golden = [
            1, 1, 0, 0, 2, 1, 0, 0, // kind, pages, segments
            1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0, 5, 0, 0, 0, 0, 6, 0, 0, 7, 0, 0, 0,
        ];
        assert_eq!(HEAD.to_bytes(), golden);
        assert_eq!(DeltaHead::read(&mut Reader::new(&golden), 0x1020), Ok(HEAD));
        let pages = PagesHead { list_length: 0x102, pages_crc: 0x0304_0506 };
        assert_eq!(pages.to_bytes(), [2, 1, 0, 0, 6, 5, 4, 3]);
        assert_eq!(PagesHead::read(&mut Reader::new(&pages.to_bytes())), Ok(pages));
        let section = SectionHead { length: 0x1_0203, coded: true };
        assert_eq!(section.to_bytes(), [3, 2, 1, 0x80]);
        assert_eq!(SectionHead::read(&mut Reader::new(&section.to_bytes()), 0x1_0204), Ok(section));
    }

    #[test]
    fn lengths_that_a_block_cannot_have_are_refused() {
        let read = |head: DeltaHead, plain| DeltaHead::read(&mut Reader::new(&head.to_bytes()), plain);
        assert!(read(HEAD, 0x101f).is_err());
        assert!(read(DeltaHead { lengths: [0, 0, 0, 0, 0, 0, 0x1021], ..HEAD }, 0x1020).is_err());
        assert!(read(DeltaHead { lengths: [u32::MAX; STREAMS], ..HEAD }, u32::MAX).is_err());
        let section = |length, coded, plain| {
            SectionHead::read(&mut Reader::new(&SectionHead { length, coded }.to_bytes()), plain)
        };
        assert!(
            section(10, false, 11).is_err() && section(11, true, 11).is_err() && section(0, true, 0).is_err()
        );
        assert!(section(11, false, 11).is_ok() && section(0, false, 0).is_ok());
    }
}
