//! Streams: files whose size is unknown until their end, or that cannot be buffered in full. A stream is sent as
//! *parts*, each a separate object.
//!
//! ```text
//!  entries of a job with `TreeOptions::STREAM`, in any order:
//!  Object 1, PART_BYTES    Object 2, PART_BYTES    …    Object n, the rest    StreamEnd, total size
//! ```
//! Lanes, acknowledgements, digests and retransmission therefore work as for any object. Each part is verified before
//! it is delivered, and both sides buffer only the parts in flight.
//!
//! An interrupted stream can be resumed, because the receiver confirms a
//! part only when it is durable, and the sender buffers it until then. The first pack of the next attempt lists all
//! buffered parts, plus one checkpoint object that stands for all confirmed parts:
//!
//! ```text
//!  Object STREAM_CHECKPOINT, their bytes    Object 7, PART_BYTES    Object 9, PART_BYTES    …
//! ```
//! The job fails unless the receiver has the checkpoint object. To compute that object's
//! [`super::EntryExtension::Digest`], each confirmed part's number (`u64`, little-endian) is hashed with BLAKE3
//! together with the part's BLAKE3 digest, and the results are combined with XOR. The order in which the parts arrived
//! thus does not matter.

/// The size of every part but the last, a multiple of the chunk size. It is small enough that a few parts fit in
/// memory, and large enough that the parts in flight cover the RTT needed to announce the next part.
pub const PART_BYTES: u64 = 4 << 20;

/// Maximum number of parts: 64 TiB.
pub const PARTS_MAX: u64 = 1 << 24;

/// The number of the object that represents all parts delivered by previous attempts.
pub const STREAM_CHECKPOINT: u64 = PARTS_MAX + 1;

/// A part by its number in the job, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamPart(u64);

impl StreamPart {
    /// The part with this object number, or `None` if it is not a valid part number.
    #[must_use]
    pub const fn new(object: u64) -> Option<Self> {
        if object >= 1 && object <= PARTS_MAX { Some(Self(object)) } else { None }
    }

    /// Its number.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.0
    }

    /// The part's offset in the stream, in bytes.
    #[must_use]
    pub const fn start(self) -> u64 {
        (self.0 - 1) * PART_BYTES
    }

    /// The part's length in a stream of `size` bytes, or 0 if the stream ends before it.
    #[must_use]
    pub const fn length(self, size: u64) -> u64 {
        let left = size.saturating_sub(self.start());
        if left < PART_BYTES { left } else { PART_BYTES }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_the_stream_once() {
        for size in [0, 1, PART_BYTES - 1, PART_BYTES, PART_BYTES + 1, 3 * PART_BYTES + 7] {
            let (mut at, mut number) = (0, 1);
            while let Some(part) = StreamPart::new(number).filter(|part| part.length(size) > 0) {
                assert_eq!(part.start(), at);
                (at, number) = (at + part.length(size), number + 1);
            }
            assert_eq!(at, size);
        }
        assert_eq!(StreamPart::new(0), None);
        assert_eq!(StreamPart::new(STREAM_CHECKPOINT), None, "the checkpoint object is not a part");
    }
}
