//! Frames that compare a large file with the receiver's old version at equal offsets, first by segments and then by
//! pages.
//!
//! ```text
//!  For each segment of a request:           ┌──────────────┬─────────────────┐
//!                                           │ tag, 6 bytes │ sample, 2 bytes │
//!                                           └──────────────┴─────────────────┘
//!  For each described segment of a reply:   ┌───────────────────┬───────────────────┬───┐
//!                                           │ sum of page 0 u32 │ sum of page 1 u32 │ … │   32 times
//!                                           └───────────────────┴───────────────────┴───┘
//! ```
//! The tag is the start of the BLAKE3 hash of the seed and the segment's node in the object's digest tree. The sample
//! is the low half of the sum of the segment's first page. `crates/transport/compression/src/page_sums.rs` defines the sums.
use super::{CONTROL_PAYLOAD_MAX, PAGE_BYTES};
use crate::codec::records;

records! {
    /// Asks the receiver to copy the segments of its baseline that have these tags into an object.
    pub struct CompareRequest<'a> {
        /// The object.
        pub object: u64,
        /// The offset of the first segment, a multiple of [`SEGMENT_BYTES`]. It may also have [`Self::ANCHORED`].
        pub offset: u64,
        /// The seed of the tags and page sums, new for each object.
        pub seed: u64,
        /// [`SEGMENT_ENTRY_BYTES`] for each of at most [`COMPARED_SEGMENTS_MAX`] consecutive segments.
        pub entries: &'a [u8],
    }

    /// The reply to a [`CompareRequest`]. Bit N of a little-endian bitmap stands for the request's segment N.
    pub struct CompareReply<'a> {
        /// The object.
        pub object: u64,
        /// The request's offset.
        pub offset: u64,
        /// The segments that are written, and must not be sent.
        pub present: [u8; 16],
        /// The other segments whose page sums follow.
        pub described: [u8; 16],
        /// [`SEGMENT_SUMS_BYTES`] for each described segment of the baseline.
        pub sums: &'a [u8],
    }
}

/// The unit of the first level of a comparison. The last segment of an object may be shorter. At this size, the tags
/// and the page sums cost about the same if one page in 500 has changed.
pub const SEGMENT_BYTES: u32 = 128 * 1024;

/// Pages of a full segment.
pub const SEGMENT_PAGES: usize = SEGMENT_BYTES as usize / PAGE_BYTES;

/// Bytes of a segment's tag.
pub const SEGMENT_TAG_BYTES: usize = 6;

/// Bytes of a segment's tag and sample.
pub const SEGMENT_ENTRY_BYTES: usize = SEGMENT_TAG_BYTES + 2;

impl CompareRequest<'_> {
    /// A flag in `offset`: each entry is followed by the first
    /// [`Self::ANCHOR_BYTES`] of its segment, by which the receiver can find the segment at another offset.
    pub const ANCHORED: u64 = 1;
    /// The length of an anchor.
    pub const ANCHOR_BYTES: usize = 8;
}

/// Bytes of a segment's page sums.
pub const SEGMENT_SUMS_BYTES: usize = 4 * SEGMENT_PAGES;

/// Maximum segments in one request. The reply fits a frame even if it describes all of them.
pub const COMPARED_SEGMENTS_MAX: usize = 120;

const _: () = assert!(COMPARED_SEGMENTS_MAX * SEGMENT_SUMS_BYTES + 64 <= CONTROL_PAYLOAD_MAX);
