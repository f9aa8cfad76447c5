//! The receiving thread's handling of objects that have an old version: it selects their digest, opens their baseline without
//! hashing it first, and compares that baseline with the sender's segments between other commands.
use std::collections::{HashMap, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::{BaselineHint, EntryExtension, ErrorCode, extension_records};
use dwcp_baselines::{BaselineParts, FileBaseline, SegmentCopier};
use dwcp_engine::{ComparedSegment, FileId, SegmentRange, SegmentTag, TargetState};
use dwcp_fstree::{DigestKind, Operation, Window};

use super::Store;
use crate::files::open_file::OpenFile;
use crate::runtime_config::Refusal;
use crate::shared::TreeReply;

/// The comparisons of one job.
#[derive(Default)]
pub(super) struct Comparisons {
    /// Requests in order of arrival. The engine limits their number.
    requests: VecDeque<(SegmentRange, Vec<Option<SegmentTag>>)>,
    copiers: HashMap<u64, SegmentCopier>,
}

/// One object's part in a step.
struct Comparison {
    id: FileId,
    file: Arc<OpenFile>,
    window: Window,
    copier: SegmentCopier,
}

impl Comparisons {
    /// Takes the oldest requests, as long as they are for different objects.
    fn take_step(&mut self) -> Vec<(SegmentRange, Vec<Option<SegmentTag>>)> {
        let mut step: Vec<(SegmentRange, _)> = Vec::new();
        let mut bytes = 0;
        while bytes < STEP_BYTES
            && let Some((range, tags)) = self
                .requests
                .pop_front_if(|(next, _)| step.iter().all(|(taken, _)| taken.object != next.object))
        {
            bytes += range.end - range.start;
            step.push((range, tags));
        }
        step
    }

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

    /// Returns the baseline of an object, if its content ID is not worth a read of the whole file. The ID helps only a
    /// sender that has stored this content, and such a sender lists content IDs.
    pub(super) fn unhashed_baseline(
        &self,
        object: u64,
        chosen: &mut BaselineParts,
        replaced: Option<&OwnedFd>,
    ) -> Option<FileBaseline> {
        let receiver = self.receiver.as_ref()?;
        let is_sparse = self.is_sparse(object);
        let lists_content = extension_records(receiver.records(object)?)
            .any(|record| matches!(record, Ok(EntryExtension::Similar(_) | EntryExtension::Part(_))));
        if lists_content && !is_sparse {
            return None;
        }
        if receiver.overwritten_bytes(object) > 0 {
            // Data that has moved is usually overwritten before it could be copied, so equal offsets are tried first.
            return Some(self.node.hash_cache.take_unhashed(chosen)?.with_hint(BaselineHint::Aligned));
        }
        // A sparse file that a write-only peer sent earlier has no content ID to be checked against.
        let has_no_id = is_sparse && chosen.left() == 0;
        self.node.hash_cache.take_unhashed(chosen).or_else(|| {
            if !has_no_id {
                return None;
            }
            let file = replaced?.try_clone().ok()?;
            self.baseline_access.replaced_unhashed(&self.node, file)
        })
    }

    /// Answers the oldest requests. Those of different objects run concurrently.
    pub(super) fn compare_next(&mut self) {
        let mut started = Vec::new();
        for (range, tags) in self.comparisons.take_step() {
            match self.start_comparison(range.object) {
                Ok(Some(comparison)) => started.push((range, tags, comparison)),
                // The original that the sender has proposed may be gone.
                Ok(None) => self.reply_compared(range, Ok(vec![ComparedSegment::Skipped; tags.len()])),
                Err(refusal) => self.reply_compared(range, Err(refusal)),
            }
        }
        let results = Window::map_each(
            Operation::Hash,
            started,
            |(.., comparison)| &comparison.window,
            |(range, tags, mut comparison)| {
                let target = comparison.file.target().expect("a comparison starts only with a target");
                (range, comparison.copier.compare(range, &tags, target), comparison)
            },
        );
        for (range, result, comparison) in results {
            self.reply_compared(
                range,
                result.map_err(|errno| self.node.files.write_failure(comparison.id, errno)),
            );
            self.comparisons.copiers.insert(range.object, comparison.copier);
        }
    }

    fn reply_compared(&self, range: SegmentRange, result: Result<Vec<ComparedSegment>, Refusal>) {
        self.reply(self.worker, TreeReply::SegmentsCompared { job: self.job, range, result });
    }

    /// Takes what the comparison of an object needs. Returns `None` if the object has no baseline.
    fn start_comparison(&mut self, object: u64) -> Result<Option<Comparison>, Refusal> {
        let unexpected =
            || Refusal::new(ErrorCode::Protocol, "the peer asked to compare a file that cannot be compared");
        let known = if self.digest_kind == DigestKind::Blake3 { self.files.get(&object) } else { None };
        let id = known.ok_or_else(unexpected)?.0;
        let file = self.node.files.get(id).ok_or_else(unexpected)?;
        let window = Window::of(file.target().ok_or_else(unexpected)?.device());
        let copier = self.comparisons.copiers.remove(&object).or_else(|| {
            let baseline = self.node.files.previous_version(id)?;
            let is_found = baseline.held().hint() == Some(BaselineHint::Aligned);
            let may_move =
                is_found && self.receiver.as_ref().is_some_and(|receiver| receiver.may_move(object));
            let copier = SegmentCopier::new(baseline);
            Some(if may_move { copier.postponing() } else { copier })
        });
        Ok(copier.map(|copier| Comparison { id, file, window, copier }))
    }
}

/// One step takes a few milliseconds, during which the job's thread handles no command.
const STEP_BYTES: u64 = 16 << 20;
