//! The sending thread's part of comparing a large file with the receiver's baseline: it decides whether to compare,
//! hashes segments on request, and adds the moved ranges that a later signature finds.
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use dwcp_abi::wire::{BaselineRef, ErrorCode};
use dwcp_baselines::{COMPARED_BYTES_MIN, CommonRanges, PreparedBaseline, hash_segments};
use dwcp_engine::{FileId, SegmentRange};
use dwcp_fstree::DigestKind;

use super::Scan;
use crate::shared::TreeReply;

impl Scan {
    /// Handles an object whose baseline is not stored here. Returns false if it needs a signature instead.
    pub(super) fn try_comparison(&mut self, object: u64, file: FileId, baseline: BaselineRef) -> bool {
        let size = self.sources.get(&object).map_or(0, |source| source.version.size());
        // Matching a signature would read all holes of a sparse file.
        let is_sparse = self.sparse.contains(&object) && self.node.accepts_sparse_digests(self.job.peer);
        let is_large = is_sparse || size.min(baseline.length) >= COMPARED_BYTES_MIN;
        if is_large && self.digest_kind == DigestKind::Blake3 && self.node.compares_segments(self.job.peer) {
            let against = Arc::new(PreparedBaseline::comparing(baseline.content));
            self.node.files.set_baseline(file, Arc::clone(&against));
            self.compared.insert(object, against);
            let seed = RandomState::new().hash_one(object);
            self.reply(TreeReply::Compare { job: self.job, object, seed, baseline });
            return true;
        }
        if is_sparse {
            self.prepared(object, None);
        }
        is_sparse
    }

    pub(super) fn hash_segments(&self, range: SegmentRange) {
        let source = self.sources.get(&range.object);
        let result = source.map_or(Err(ErrorCode::Io), |source| hash_segments(&source.file, range));
        self.reply(TreeReply::SegmentsHashed { job: self.job, range, result });
    }

    /// Releases the unmatched ranges of a compared object, which have waited for these matches with its signature.
    pub(super) fn use_moved_ranges(&self, object: u64, moved: Option<CommonRanges>) {
        let size = self.sources.get(&object).map_or(0, |source| source.version.size());
        let whole = moved.as_ref().is_some_and(|moved| moved.bytes() >= size - size / 16);
        if let Some(against) = self.compared.get(&object)
            && let Some(ranges) = against.compared()
        {
            match moved {
                Some(moved) => ranges.set_moved(moved.copied),
                // The files are unrelated, and chunks are compressed faster without the delta encoder.
                None if !ranges.has_pages() => against.disable(),
                None => {}
            }
        }
        self.reply(TreeReply::Prepared { job: self.job, object, whole });
    }
}
