//! The sending thread's part of comparing a file with the receiver's baseline: it decides whether to compare,
//! hashes segments on request, and adds the moved ranges that a later signature finds.
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use dwcp_abi::wire::{BaselineHint, BaselineRef, ErrorCode};
use dwcp_baselines::{COMPARED_BYTES_MIN, CommonRanges, PreparedBaseline, hash_segments};
use dwcp_engine::{FileId, SegmentRange};
use dwcp_fstree::{DigestKind, Operation};

use super::Scan;
use super::objects::{SourceFile, concurrently};
use crate::shared::TreeReply;

impl Scan {
    /// Handles an object whose baseline is not stored here. Returns false if it needs a signature instead.
    pub(super) fn try_comparison(&mut self, object: u64, file: FileId, baseline: BaselineRef) -> bool {
        let size = self.sources.get(&object).map_or(0, |source| source.content.size());
        // Matching a signature would read all holes of a sparse file.
        let is_sparse = self.sparse.contains(&object);
        let is_large = is_sparse || size.min(baseline.length) >= COMPARED_BYTES_MIN;
        let is_aligned = match baseline.hint() {
            Some(BaselineHint::Aligned | BaselineHint::InPlace) => true,
            Some(BaselineHint::Guess(_) | BaselineHint::Original(_)) => size == baseline.length,
            None => self.has_probably_stayed_in_place(size, baseline.length),
        };
        if (is_large || is_aligned) && self.digest_kind == DigestKind::Blake3 {
            let against = Arc::new(PreparedBaseline::comparing(baseline.content));
            self.node.files.set_baseline(file, Arc::clone(&against));
            self.compared.insert(object, against);
            let seed = RandomState::new().hash_one(object);
            self.reply(TreeReply::Compare { job: self.job, object, seed, baseline });
            return true;
        }
        let is_sent_whole = is_sparse || baseline.hint() == Some(BaselineHint::InPlace);
        if is_sent_whole {
            self.prepared(object, None);
        }
        is_sent_whole
    }

    /// Whether a file that replaces `old_size` bytes is compared before it gets a signature. A comparison needs less
    /// than half the CPU time, but costs one more round trip if the data has moved.
    fn has_probably_stayed_in_place(&self, size: u64, old_size: u64) -> bool {
        if size == old_size {
            return size >= EDITED_BYTES_MIN;
        }
        // A longer file may be a log, or a text with an insertion. The guess is worth a round trip if there is much to read.
        let open_bytes =
            self.sources.values().map(|source| source.content.size()).fold(0, u64::saturating_add);
        size > old_size && open_bytes >= GROWN_BYTES_MIN
    }

    /// Hashes the requested segments. Different files are read concurrently, and each of them in order.
    pub(super) fn hash_segments(&mut self) {
        let mut ranges = std::mem::take(&mut self.unhashed);
        ranges.sort_by_key(|range| range.object);
        let files = ranges.chunk_by(|one, next| one.object == next.object);
        let files = files.map(|ranges| (self.sources.get(&ranges[0].object), ranges)).collect();
        let hash = |(source, ranges): (Option<&SourceFile>, &[SegmentRange])| {
            for &range in ranges {
                let result =
                    source.map_or(Err(ErrorCode::Io), |source| hash_segments(&source.content, range));
                self.reply(TreeReply::SegmentsHashed { job: self.job, range, result });
            }
        };
        concurrently(Operation::Hash, files, |(source, _)| source.map_or(0, SourceFile::device), hash);
    }

    /// Releases the unmatched ranges of a compared object, which have waited for these matches with its signature.
    pub(super) fn use_moved_ranges(&mut self, object: u64, moved: Option<CommonRanges>) {
        let size = self.sources.get(&object).map_or(0, |source| source.content.size());
        let whole = moved.as_ref().is_some_and(|moved| moved.bytes() >= size - size / 16);
        if let Some(against) = self.compared.get(&object)
            && let Some(ranges) = against.compared()
        {
            match moved {
                Some(moved) => ranges.set_moved(moved.copied),
                // The files are unrelated, and chunks are compressed faster without the delta encoder.
                None if !ranges.has_pages() => {
                    against.disable();
                    self.note_unrelated(object);
                }
                None => {}
            }
        }
        self.reply(TreeReply::Prepared { job: self.job, object, whole });
    }
}

/// The signature of a smaller file costs fewer bytes than one changed page.
const EDITED_BYTES_MIN: u64 = 256 << 10;
/// Signing this much takes about as long as a round trip on a WAN.
const GROWN_BYTES_MIN: u64 = 16 << 20;
