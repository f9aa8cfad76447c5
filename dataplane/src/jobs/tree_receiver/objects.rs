//! Opens announced objects for writing. It first finds each object's baseline, and hashes it if its content ID is
//! unknown.
use std::sync::Arc;

use dwcp_abi::wire::BaselineRef;
use dwcp_engine::{OpenedObject, TargetState};

use super::Store;
use super::reuse::Chosen;
use crate::files::open_file::OpenFile;
use crate::shared::TreeReply;
use dwcp_baselines::{BaselineParts, FileBaseline, SignatureBuilder};
use dwcp_fstree::{Filling, OpenPartial, Opening};

/// A file that is read between commands.
pub(super) enum PendingRead {
    /// An object's baseline files are being hashed. The object is opened when all are done.
    Hash { object: u64, size: u64, partly: OpenPartial, baseline_parts: BaselineParts },
    /// The sender has requested a signature.
    Sign { object: u64, signing: SignatureBuilder },
}

impl PendingRead {
    pub(super) const fn object(&self) -> u64 {
        match self {
            Self::Hash { object, .. } | Self::Sign { object, .. } => *object,
        }
    }

    fn left(&self) -> u64 {
        match self {
            Self::Hash { baseline_parts, .. } => baseline_parts.left(),
            Self::Sign { signing, .. } => signing.left(),
        }
    }
}

impl Store {
    /// Handles an announced object. Returns `None` if the reply is deferred until a baseline is hashed.
    pub(super) fn open_target(&mut self, opened: dwcp_fstree::OpenedObject) -> Option<OpenedObject> {
        let dwcp_fstree::OpenedObject { object, size, opening } = opened;
        let reply =
            |target| OpenedObject { object, target, size, held: Vec::new(), baseline: BaselineRef::NOTHING };
        let mut partly = match opening {
            Opening::Unchanged | Opening::Committed => return Some(reply(TargetState::Held)),
            Opening::Write(partly) => partly,
        };
        if let Some((file, _, _)) = self.files.get(&object) {
            // This reply may overtake the one to the first copy of the pack. It must include the ranges that earlier
            // attempts wrote (`held`), because they cause the file to be read back for verification.
            return Some(OpenedObject { held: partly.held, ..reply(self.target_state(object, *file)) });
        }
        let is_it =
            |reading: &PendingRead| matches!(reading, PendingRead::Hash { object: of, .. } if *of == object);
        if self.readings.iter().any(is_it) {
            return None;
        }
        // In the first attempt, these ranges come from an earlier command, whose partial file serves as a baseline.
        if self.attempt == 1
            && let Some(receiver) = self.receiver.as_mut()
        {
            receiver.report_matched(partly.held.iter().map(|(start, end)| end.saturating_sub(*start)).sum());
        }
        // A file with a resume map is known to support held ranges.
        let is_new = partly.held.is_empty() && partly.partial.is_some();
        if is_new && let Some(sources) = self.node.config().local_sources() {
            partly.held.extend(sources.share_blocks(object, size, &partly.file));
        }
        let replaced = partly.old_version.take();
        let mut choose_baseline = match self.choose_baseline(object, replaced.as_deref(), partly.is_on_smb) {
            Chosen::Hinted(baseline) => return Some(self.open(object, size, partly, baseline)),
            Chosen::Files(parts) => parts,
        };
        if let Some(baseline) = self.unhashed_baseline(object, &mut choose_baseline, replaced.as_deref()) {
            return Some(self.open(object, size, partly, Some(baseline)));
        }
        self.hash_baseline(object, size, partly, choose_baseline)
    }

    /// Hashes the baseline files, and opens the object once they are done.
    fn hash_baseline(
        &mut self,
        object: u64,
        size: u64,
        partly: OpenPartial,
        mut choose_baseline: BaselineParts,
    ) -> Option<OpenedObject> {
        // Skip baselines that would take longer to hash than the whole object takes to arrive.
        self.node.hash_cache.apply_read_budget(&mut choose_baseline, READ_ANYWAY_BYTES.max(size));
        if self.node.hash_cache.hash_all(&mut choose_baseline) {
            return Some(self.open(object, size, partly, choose_baseline.into_baseline()));
        }
        self.readings.push(PendingRead::Hash { object, size, partly, baseline_parts: choose_baseline });
        None
    }

    /// Registers an object and its baseline, so that workers can write it.
    fn open(
        &mut self,
        object: u64,
        size: u64,
        partly: OpenPartial,
        baseline_file: Option<FileBaseline>,
    ) -> OpenedObject {
        if partly.is_persistent
            && let Some(partial) = partly.partial.as_ref()
            && let Err(error) = self.node.flusher.add(partial)
        {
            tracing::warn!(%error, "cannot flush a file in the background while it is received");
        }
        let baseline = baseline_file.as_ref().map_or(BaselineRef::NOTHING, FileBaseline::held);
        let path = self.receiver.as_ref().and_then(|receiver| receiver.path(object)).unwrap_or_default();
        let has_holes = self.receiver.as_ref().is_none_or(|receiver| receiver.has_holes(object));
        let filling = if partly.partial.is_none() {
            Filling::InPlace
        } else if has_holes || baseline_file.is_some() {
            Filling::Partly
        } else {
            Filling::Whole
        };
        let compared_bytes = self.receiver.as_ref().map_or(0, |receiver| receiver.overwritten_bytes(object));
        let appender = self.receiver.as_ref().and_then(|receiver| receiver.appender(object));
        let target = partly.target(size, filling).comparing_below(compared_bytes).with_appender(appender);
        let open = OpenFile::of_target(target, self.digest_kind).held_by(self.node.holds.take(self.job));
        let id = self.node.files.insert_opened(open, path, baseline_file.map(Arc::new));
        self.files.insert(object, (id, partly.file, size));
        OpenedObject { object, target: self.target_state(object, id), size, held: partly.held, baseline }
    }

    /// Signs the file that an object will replace.
    pub(super) fn sign(&mut self, object: u64, seed: u64) {
        let file = self.files.get(&object).map(|(file, _, _)| *file);
        match file.and_then(|file| self.node.files.previous_version(file)) {
            Some(baseline_file) => {
                self.readings
                    .push(PendingRead::Sign { object, signing: SignatureBuilder::new(baseline_file, seed) });
            }
            None => self.signed(object, Vec::new()),
        }
    }

    fn signed(&self, object: u64, signature: Vec<u8>) {
        self.reply(self.worker, TreeReply::Signed { job: self.job, object, signature });
    }

    /// Advances the read with the fewest bytes left, so that a large file cannot delay the others.
    pub(super) fn advance_reads(&mut self) {
        let shortest = self.readings.iter().enumerate().min_by_key(|(_, reading)| reading.left());
        let Some((index, _)) = shortest else { return };
        match self.readings.swap_remove(index) {
            PendingRead::Hash { object, size, partly, baseline_parts: choose_baseline } => {
                if let Some(opened) = self.hash_baseline(object, size, partly, choose_baseline) {
                    self.reply(self.worker, TreeReply::TargetOpened { job: self.job, opened });
                }
            }
            PendingRead::Sign { object, mut signing } => match signing.advance() {
                Ok(true) => self.readings.push(PendingRead::Sign { object, signing }),
                Ok(false) => self.signed(object, signing.finish()),
                Err(error) => {
                    tracing::debug!(%error, "cannot compute the signature of the file being replaced");
                    self.signed(object, Vec::new());
                }
            },
        }
    }
}

/// The baselines of an object may be hashed up to this many bytes, even if the object is smaller. The sender waits
/// while baselines are hashed.
const READ_ANYWAY_BYTES: u64 = 16 << 30;

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::os::fd::OwnedFd;
    use std::path::Path;

    use dwcp_abi::wire::ContentId;
    use dwcp_engine::{JobKey, Owner, PeerId};

    use super::*;
    use crate::jobs::baseline_access::BaselineAccess;
    use crate::jobs::failure_log::FailureLog;
    use crate::shared::SharedState;
    use dwcp_baselines::PendingHash;
    use dwcp_fstree::{DigestKind, Zeros};

    fn store(directory: &Path) -> Store {
        let job = JobKey { peer: PeerId(1), owner: Owner::Remote, id: 1 };
        let node = SharedState::for_tests(directory);
        let log = FailureLog::new(&node, job, b"in");
        Store {
            comparisons: super::super::Comparisons::default(),
            watch: crate::files::stalls::Stalls::default().watch_thread(job),
            node,
            worker: 0,
            job,
            attempt: 1,
            serial: 1,
            receiver: None,
            partial_tag: None,
            ending: Default::default(),
            watch_pin: None,
            acceptance: None,
            baseline_access: BaselineAccess::new(job, true),
            report: None,
            reports_changes: false,
            digest_kind: DigestKind::Blake3,
            files: HashMap::new(),
            readings: Vec::new(),
            reusing: Default::default(),
            causes: Vec::new(),
            unflushed: crate::jobs::tree_receiver::Unflushed::default(),
            failures: 0,
            log,
            current_file: None,
        }
    }

    /// A fully sparse file.
    fn hole(length: u64) -> OwnedFd {
        let file = tempfile::tempfile().unwrap();
        file.set_len(length).unwrap();
        file.into()
    }

    fn partly() -> OpenPartial {
        let (file, held, zeros) = (Arc::new(hole(5)), Vec::new(), Zeros::Written);
        OpenPartial {
            file,
            held,
            partial: None,
            is_persistent: false,
            old_version: None,
            zeros,
            is_on_smb: false,
        }
    }

    /// Otherwise a peer could keep any number of files open, because no other limit counts abandoned signatures.
    #[test]
    fn discarding_an_object_cancels_its_signature() {
        let space = tempfile::tempdir().unwrap();
        let mut store = store(space.path());
        for object in [1, 2] {
            let baseline_file = FileBaseline::new(hole(1 << 30), ContentId([1; 16]), 1 << 30);
            store.open(object, 5, partly(), Some(baseline_file));
            store.sign(object, 7);
        }
        store.discard(1, dwcp_outcome::Cause::new(dwcp_outcome::CauseKind::Changed, "it changed"));
        let signed: Vec<u64> = store.readings.iter().map(PendingRead::object).collect();
        assert_eq!(signed, [2]);
    }

    /// A pack may arrive twice, on the lanes of two workers.
    #[test]
    fn every_reply_includes_the_held_ranges() {
        let space = tempfile::tempdir().unwrap();
        let mut store = store(space.path());
        for _ in 0..2 {
            let opening = Opening::Write(OpenPartial { held: vec![(0, 5)], ..partly() });
            let opened =
                store.open_target(dwcp_fstree::OpenedObject { object: 1, size: 5, opening }).unwrap();
            assert!(matches!(opened.target, TargetState::Open(_)));
            assert_eq!((opened.size, opened.held), (5, vec![(0, 5)]));
        }
    }

    #[test]
    fn baseline_includes_only_files_within_the_read_budget() {
        let space = tempfile::tempdir().unwrap();
        let mut store = store(space.path());
        let baseline_parts = [READ_ANYWAY_BYTES + 1, 5].map(|length| PendingHash::new(hole(length)).unwrap());
        let opened = store.hash_baseline(1, 5, partly(), BaselineParts::new(baseline_parts)).unwrap();
        assert_eq!(
            opened.baseline,
            BaselineRef { content: dwcp_compression::content_id(&[0; 5]), length: 5 }
        );
    }
}
