//! The receiving thread's handling of large and sparse files: it selects their digest, opens their baseline without
//! hashing it first, and compares that baseline with the sender's segments between other commands.
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::os::fd::OwnedFd;

use dwcp_abi::wire::{BaselineHint, EntryExtension, ErrorCode, extension_records};
use dwcp_baselines::{BaselineParts, COMPARED_BYTES_MIN, FileBaseline, SegmentCopier};
use dwcp_engine::{ComparedSegment, FileId, SegmentRange, SegmentTag, TargetState};
use dwcp_fstree::DigestKind;

use super::Store;
use crate::runtime_config::Refusal;
use crate::shared::TreeReply;

/// The comparisons of one job.
#[derive(Default)]
pub(super) struct Comparisons {
    /// Requests in order of arrival. The engine limits their number.
    requests: VecDeque<(SegmentRange, Vec<Option<SegmentTag>>)>,
    copiers: HashMap<u64, SegmentCopier>,
}

impl Comparisons {
    pub(super) fn push(&mut self, range: SegmentRange, tags: Vec<Option<SegmentTag>>) {
        self.requests.push_back((range, tags));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn remove(&mut self, object: u64) -> Option<SegmentCopier> {
        self.requests.retain(|(range, _)| range.object != object);
        self.copiers.remove(&object)
    }

    pub(super) fn clear(&mut self) {
        self.requests.clear();
        self.copiers.clear();
    }
}

impl Store {
    /// Whether an open object has a sparse digest.
    pub(super) fn is_sparse(&self, object: u64) -> bool {
        self.receiver.as_ref().is_some_and(|receiver| receiver.offers_sparse_digest(object))
    }

    pub(super) fn target_state(&self, object: u64, file: FileId) -> TargetState {
        if self.is_sparse(object) { TargetState::Sparse(file) } else { TargetState::Open(file) }
    }

    /// Returns the baseline of an object that will be compared, if its content ID is not worth a read of the whole
    /// file. The ID helps only a sender that has stored this content, and such a sender lists content IDs.
    pub(super) fn unhashed_baseline(
        &self,
        object: u64,
        chosen: &mut BaselineParts,
        replaced: Option<&OwnedFd>,
    ) -> Option<FileBaseline> {
        let incoming = self.receiver.as_ref()?.incoming_file(object)?;
        let is_sparse = self.is_sparse(object);
        let lists_content = extension_records(incoming.extra)
            .any(|record| matches!(record, Ok(EntryExtension::Similar(_) | EntryExtension::Part(_))));
        let is_unneeded = is_sparse || incoming.size >= COMPARED_BYTES_MIN && !lists_content;
        if !is_unneeded {
            return None;
        }
        // A sparse file that a write-only peer sent earlier has no content ID to be checked against.
        let has_no_id = is_sparse && chosen.left() == 0;
        self.node.hash_cache.take_unhashed(chosen, COMPARED_BYTES_MIN).or_else(|| {
            if !has_no_id {
                return None;
            }
            let file = replaced?.try_clone().ok()?;
            self.baseline_access.replaced_unhashed(&self.node, file)
        })
    }

    /// Answers the oldest request.
    pub(super) fn compare_next(&mut self) {
        let Some((range, tags)) = self.comparisons.requests.pop_front() else { return };
        let result = self.compare(range, &tags);
        self.reply(self.worker, TreeReply::SegmentsCompared { job: self.job, range, result });
    }

    fn compare(
        &mut self,
        range: SegmentRange,
        tags: &[Option<SegmentTag>],
    ) -> Result<Vec<ComparedSegment>, Refusal> {
        let unexpected =
            || Refusal::new(ErrorCode::Protocol, "the peer asked to compare a file that cannot be compared");
        let known = if self.digest_kind == DigestKind::Blake3 { self.files.get(&range.object) } else { None };
        let (id, files) = (known.ok_or_else(unexpected)?.0, &self.node.files);
        let file = files.get(id).ok_or_else(unexpected)?;
        let target = file.target().ok_or_else(unexpected)?;
        let copier = match self.comparisons.copiers.entry(range.object) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                // The original that the sender has proposed may be gone.
                let Some(baseline) = files.previous_version(id) else {
                    return Ok(vec![ComparedSegment::Skipped; tags.len()]);
                };
                let is_found = baseline.held().hint() == Some(BaselineHint::Aligned);
                let may_move = is_found
                    && self.receiver.as_ref().is_some_and(|receiver| receiver.may_move(range.object));
                let copier = SegmentCopier::new(baseline);
                entry.insert(if may_move { copier.postponing() } else { copier })
            }
        };
        copier.compare(range, tags, target).map_err(|errno| self.node.files.write_failure(id, errno))
    }
}
