//! Chooses an object's baseline among the files that the receiver has, and completes an object that is a moved file.
use std::os::fd::OwnedFd;

use dwcp_abi::wire::{BaselineHint, BaselineRef, ErrorCode, JobSavings, ObjectEnd};
use dwcp_baselines::{BaselineParts, FileBaseline, SegmentCopier, guessed_baseline};
use dwcp_compression::id_of_digest;
use dwcp_engine::Hash;
use dwcp_fstree::{FileStamp, OtherFiles};

use super::{Store, verify_file};
use crate::runtime_config::Refusal;
use crate::shared::TreeReply;

/// An object's baseline.
pub(super) enum Chosen {
    /// It needs no content ID.
    Hinted(Option<FileBaseline>),
    /// These files may have to be hashed.
    Files(BaselineParts),
}

impl Store {
    /// Chooses the first of these: the parts that the sender has listed, a file that seems to have moved, the replaced
    /// file, a similar file in the catalog of received files, and a similar file at the destination.
    pub(super) fn choose_baseline(
        &mut self,
        object: u64,
        replaced: Option<&OwnedFd>,
        is_on_smb: bool,
    ) -> Chosen {
        let Self { receiver: Some(receiver), baseline_access: access, node, .. } = self else {
            return Chosen::Hinted(None);
        };
        let unhashed = |file: &OwnedFd| FileBaseline::unhashed(file.try_clone().ok()?).ok();
        if receiver.compares_only_in_place(object) {
            let baseline = replaced.and_then(unhashed);
            return Chosen::Hinted(baseline.map(|baseline| baseline.with_hint(BaselineHint::InPlace)));
        }
        let others = receiver.take_other_files(object);
        // The job may replace any other file, such as a rotated log, and SMB cannot do that while the file is open.
        let incoming = if is_on_smb { None } else { receiver.incoming_file(object) };
        let may_have_parts =
            self.files.len() + self.readings.len() < WITH_PARTS_MAX && !receiver.may_move(object);
        let parts = match incoming {
            Some(incoming) if may_have_parts => access.parts(node, incoming),
            _ => Vec::new(),
        };
        let chosen = if !parts.is_empty() {
            Chosen::Files(BaselineParts::new(parts))
        } else if let Some(OtherFiles::Aligned(files)) = &others {
            // If the first file turns out to differ, one signature searches all of them.
            let all = FileBaseline::compound(files.iter().chain(replaced).filter_map(unhashed).collect());
            Chosen::Hinted(all.map(|all| all.with_hint(BaselineHint::Aligned)))
        } else if let Some(old) = replaced.and_then(|file| access.replaced(node, file)) {
            return Chosen::Files(BaselineParts::new([old]));
        } else if let Some(similar) = incoming.and_then(|incoming| access.find_similar(node, incoming)) {
            Chosen::Files(BaselineParts::new([similar]))
        } else if let Some(OtherFiles::Guess(file)) = others {
            Chosen::Hinted(guessed_baseline(file))
        } else {
            return Chosen::Files(BaselineParts::new([]));
        };
        self.reusing.insert(object);
        chosen
    }

    /// Makes the committed object that the sender has proposed the baseline of another.
    pub(super) fn open_original(&mut self, object: u64, original: BaselineRef) {
        let (Some(receiver), Some((id, ..))) = (&mut self.receiver, self.files.get(&object)) else { return };
        let opened = original.original().and_then(|number| receiver.open_original(number));
        let has_length = |(_, stamp): &(OwnedFd, FileStamp)| stamp.size.unsigned_abs() == original.length;
        // A write-only peer may use only the content that it has sent.
        let baseline = opened.filter(has_length).map(|(file, stamp)| {
            FileBaseline::new(file, original.content, original.length).while_unmodified(stamp)
        });
        self.node.files.set_previous_version(*id, baseline);
        self.reusing.insert(object);
    }

    /// Counts what a complete or superseded object has taken from its baseline, while that is still open.
    pub(super) fn count_savings(&mut self, object: u64) {
        let is_reused = self.reusing.remove(&object);
        if let Some((file, _, size)) = self.files.get(&object)
            && let Some(baseline) = self.node.files.previous_version(*file)
            && let Some(receiver) = &mut self.receiver
            // The baseline of a later read is the data that this job has sent.
            && !receiver.is_reread(object)
        {
            // A chunk that arrives twice is counted twice.
            let bytes = baseline.matched_bytes().min(*size);
            receiver.count_savings(if is_reused {
                JobSavings { reused: bytes, ..JobSavings::NONE }
            } else {
                JobSavings { matched: bytes, ..JobSavings::NONE }
            });
        }
    }

    /// Returns whether an object need not be written, because its baseline is equal and will get its name.
    pub(super) fn begin_move(&mut self, object: u64, copier: &SegmentCopier, digest: Hash) -> bool {
        let kind = self.digest_kind.of_object(self.is_sparse(object));
        let (Some(receiver), Some(&(.., size))) = (&mut self.receiver, self.files.get(&object)) else {
            return false;
        };
        digest != ObjectEnd::CHANGED
            && copier.is_equal(size, kind, digest)
            && receiver.begin_move(object, kind, digest)
    }

    pub(super) fn commit_move(&mut self, object: u64, digest: Hash) {
        if let Some((id, partial, _)) = self.files.remove(&object) {
            if let Some(peer) = self.node.identity(self.job.peer)
                && let Some(moved) = self.node.files.previous_version(id)
                && let Some(name) = self.receiver.as_ref().and_then(|receiver| receiver.path(object))
            {
                let content = (!self.is_sparse(object)).then(|| id_of_digest(&digest));
                self.node.received_catalog.note_moved(peer, &moved, &partial, name, content);
            }
            self.node.files.close_previous_version(id);
            self.node.files.remove(id);
        }
        self.receiver.iter_mut().for_each(|receiver| receiver.commit_move(object));
        self.reply(self.worker, TreeReply::Committed { job: self.job, object, result: Ok(()) });
    }

    /// Writes and verifies the segments that a comparison has postponed in the hope of a move.
    pub(super) fn write_postponed(
        &self,
        object: u64,
        copier: &SegmentCopier,
        digest: Hash,
    ) -> Result<(), Refusal> {
        let Some((id, file, size)) = self.files.get(&object) else { return Ok(()) };
        let open = self.node.files.get(*id);
        let Some(target) = open.as_ref().and_then(|open| open.target()) else { return Ok(()) };
        let has_written =
            copier.write_postponed(target).map_err(|errno| self.node.files.write_failure(*id, errno))?;
        // A source that has changed has no digest, and the caller decides whether the job allows that.
        if !has_written || digest == ObjectEnd::CHANGED {
            return Ok(());
        }
        verify_file(file, *size, self.digest_kind.of_object(self.is_sparse(object)), digest).map_err(|_| {
            let path = self.node.files.path(*id);
            Refusal::new(
                ErrorCode::Again,
                format!("{path}: the file that it was copied from has changed: the job is retried"),
            )
        })
    }
}

/// With this many objects open, no further one gets a concatenated baseline, which holds several descriptors. A correct
/// sender has fewer in flight.
const WITH_PARTS_MAX: usize = 256;
