//! The file I/O of comparing a large file with the receiver's old version at equal offsets. The sender hashes segments
//! and records their unchanged pages, and the receiver copies the unchanged segments into the new file. The engine runs
//! the protocol (`crates/transport/engine/src/transfer/send/comparison.rs`). Everything here may block.
mod copier;
mod ranges;
mod shift;

use dwcp_abi::wire::{ErrorCode, SEGMENT_BYTES};
use dwcp_compression::PageHasher;
use dwcp_engine::{Hash, SegmentHashes, SegmentRange};
use dwcp_fstree::{Content, DigestKind};

pub use copier::SegmentCopier;
pub use ranges::ComparedRanges;

/// Smallest size of a file and its baseline at which they are always compared first. The signature of a smaller file has chunks of
/// at most half a page, and finds moved data in the same pass.
pub const COMPARED_BYTES_MIN: u64 = 64 << 20;

/// Reads and hashes segments of a source file.
///
/// # Errors
/// [`ErrorCode::Io`] if a read fails, and [`ErrorCode::Changed`] if the file has shrunk.
pub fn hash_segments(file: &Content, range: SegmentRange) -> Result<Vec<SegmentHashes>, ErrorCode> {
    let (hasher, mut buffer) = (PageHasher::new(range.seed), vec![0; SEGMENT_BYTES as usize]);
    let hash = |(offset, length): (u64, u32)| {
        let segment = &mut buffer[..length as usize];
        let count = file.read_buffered(segment, offset).map_err(|_| ErrorCode::Io)?;
        if count < segment.len() {
            return Err(ErrorCode::Changed);
        }
        Ok(SegmentHashes {
            leaf: leaf(segment, offset, range),
            pages: hasher.sums(segment),
            anchor: segment.first_chunk().copied().unwrap_or_default(),
        })
    };
    range.segments().map(hash).collect()
}

/// A segment's node in the digest tree. A job with CRC-32C digests has no such nodes, and compares nothing.
fn leaf(segment: &[u8], offset: u64, range: SegmentRange) -> Hash {
    DigestKind::Blake3.of_object(range.digest.is_sparse).of_chunk(segment, offset, range.digest.object_size)
}
