//! The values that the engine and its driver exchange while an object is compared with the receiver's baseline.
//! `transfer::send::comparison` describes the method.
use dwcp_abi::wire::{CompareRequest, SEGMENT_BYTES, SEGMENT_PAGES, SEGMENT_TAG_BYTES};

use super::{Digest, Hash};

/// Consecutive segments of an object, which are compared in one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentRange {
    /// The object number within the job.
    pub object: u64,
    /// The offset of the first segment.
    pub start: u64,
    /// The offset after the last segment.
    pub end: u64,
    /// The seed of the tags and page sums.
    pub seed: u64,
    /// The parameters of the object's digest.
    pub digest: Digest,
}

impl SegmentRange {
    /// The offset and length of each segment.
    pub fn segments(&self) -> impl Iterator<Item = (u64, u32)> + use<> {
        let end = self.end;
        let length = move |offset: u64| (end - offset).min(u64::from(SEGMENT_BYTES)) as u32;
        (self.start..end).step_by(SEGMENT_BYTES as usize).map(move |offset| (offset, length(offset)))
    }
}

/// The hashes of one segment of a source file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHashes {
    /// Its node in the object's digest tree.
    pub leaf: Hash,
    /// The sum of each page; 0 for a page of zeros.
    pub pages: [u32; SEGMENT_PAGES],
    /// Its first bytes.
    pub anchor: [u8; CompareRequest::ANCHOR_BYTES],
}

/// A short keyed hash of a segment. If two different segments get the same tag, the object's digest reveals it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentTag {
    pub(crate) hash: [u8; SEGMENT_TAG_BYTES],
    /// The segment's first bytes and the low bits of its first page's sum, if it may be looked for at other offsets.
    pub anchor: Option<([u8; CompareRequest::ANCHOR_BYTES], u16)>,
}

impl SegmentTag {
    /// The tag of the segment that has this node in the digest tree.
    #[must_use]
    pub fn new(leaf: &Hash, seed: u64) -> Self {
        let hash = blake3::Hasher::new().update(&seed.to_le_bytes()).update(leaf).finalize();
        Self { hash: core::array::from_fn(|index| hash.as_bytes()[index]), anchor: None }
    }

    /// Whether this is the tag of the segment that has this node.
    #[must_use]
    pub fn matches(&self, leaf: &Hash, seed: u64) -> bool {
        self.hash == Self::new(leaf, seed).hash
    }
}

/// The result of comparing one segment of the receiver's baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComparedSegment {
    /// It has the sender's tag, and was written into the target. The hash is its node in the digest tree.
    Copied(Hash),
    /// It has another tag. These are its page sums.
    Differs([u32; SEGMENT_PAGES]),
    /// It was not requested, or cannot be read.
    Skipped,
}

/// The pages of a changed segment that the receiver's baseline has at the same offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnchangedPages {
    /// The segment's offset.
    pub offset: u64,
    /// Bit N stands for page N.
    pub bitmap: u32,
}
