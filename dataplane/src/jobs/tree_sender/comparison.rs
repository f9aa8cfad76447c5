//! The sending thread's part of comparing a large file with the receiver's baseline: it decides whether to compare,
//! hashes segments on request, and adds the moved ranges that a later signature finds.
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use dwcp_abi::wire::{BaselineHint, BaselineRef, ErrorCode};
use dwcp_baselines::{COMPARED_BYTES_MIN, CommonRanges, PreparedBaseline, hash_segments};
use dwcp_engine::{FileId, SegmentRange};
use dwcp_fstree::DigestKind;

use super::Scan;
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
            None => false,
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

    pub(super) fn hash_segments(&self, range: SegmentRange) {
        let source = self.sources.get(&range.object);
        let result = source.map_or(Err(ErrorCode::Io), |source| hash_segments(&source.content, range));
        self.reply(TreeReply::SegmentsHashed { job: self.job, range, result });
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
