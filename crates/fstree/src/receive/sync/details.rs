//! Adds the details to a report that older senders cannot read: every failure, the bytes that deltas have saved, and
//! remarks.
use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{Entry, EntryKind, NodeKind, PatchHead, PatchStep, RemarkKind, SyncFlag};
use dwcp_outcome::Cause;

use crate::paths::temp_name::split;
use crate::receive::preview::forecast::Existing;
use crate::receive::receiver::Receiver;
use crate::receive::write::special;
use crate::receive::write::write_entry::EntryOutcome;

impl Receiver {
    /// Makes the report include the details of this attempt.
    pub fn report_details(&mut self, attempt: u32) {
        self.sync.report.detailed_attempt = Some(attempt);
    }

    /// Makes the report describe failures in text, for a sender that cannot read causes.
    pub fn report_failures_as_text(&mut self) {
        self.sync.report.has_text_failures = true;
    }

    /// Reports a failure. [`Receiver::finish`] reports its own failures.
    pub fn report_failure(&mut self, cause: &Cause) {
        self.sync.report.push_failure(cause);
    }

    /// Counts bytes of a transferred file that came from data that the receiver had.
    pub fn report_matched(&mut self, bytes: u64) {
        self.sync.report.matched_bytes = self.sync.report.matched_bytes.saturating_add(bytes);
    }

    /// Reports that an object was committed.
    pub fn report_completed(&mut self, path: &[u8]) {
        if self.sync.spec.has(SyncFlag::Itemize) {
            self.sync.report.push_remark(RemarkKind::Completed, path);
            // No further pack may arrive to flush the report.
            self.sync.report.flush();
        }
    }

    /// Reports where the content of a transferred file comes from.
    pub(super) fn report_content(&mut self, entry: &Entry<'_>, outcome: &EntryOutcome) {
        if matches!(outcome, EntryOutcome::Opened(_)) && self.sync.spec.has(SyncFlag::Itemize) {
            self.sync.report.push_remark(RemarkKind::Started, entry.name);
        } else if matches!(outcome, EntryOutcome::Copied) {
            self.report_matched(entry.header.size);
        } else if entry.header.kind == EntryKind::Patched {
            self.report_matched(copied_bytes(entry.content));
        }
    }

    /// Reports which option skips an entry.
    pub(super) fn report_declined(&mut self, entry: &Entry<'_>, existing: Option<&Existing>) {
        let spec = &self.sync.spec;
        let kind = entry.header.kind;
        // These remarks can be as numerous as the unchanged entries.
        if !spec.has(SyncFlag::ItemizeUnchanged) || kind == EntryKind::DirectoryFinal {
            return;
        }
        let remark = match existing {
            None if spec.has(SyncFlag::Existing) && kind == EntryKind::Directory => {
                RemarkKind::MissingDirectory
            }
            None if spec.has(SyncFlag::Existing) => RemarkKind::MissingFile,
            Some(_) if spec.has(SyncFlag::IgnoreExisting) => RemarkKind::Exists,
            Some(found) if spec.has(SyncFlag::Update) && found.stat.st_mtime > entry.header.mtime_s => {
                RemarkKind::Newer
            }
            None | Some(_) => return,
        };
        // The remark about a missing directory covers its contents.
        let parent = split(entry.name).0;
        if existing.is_some() || parent.is_empty() || self.stat_of(parent).is_some() {
            self.sync.report.push_remark(remark, entry.name);
        }
    }

    /// Reports the exact type of a listed device or special file.
    pub(super) fn report_node_kind(&mut self, entry: &Entry<'_>) {
        let remark = match special::node(entry.extra).map(|node| node.kind) {
            Some(NodeKind::Fifo) => RemarkKind::Fifo,
            Some(NodeKind::Socket) => RemarkKind::Socket,
            Some(NodeKind::Character) => RemarkKind::CharacterDevice,
            Some(NodeKind::Block) => RemarkKind::BlockDevice,
            None => return,
        };
        self.sync.report.push_remark(remark, entry.name);
    }
}

/// The bytes that a patch copies from the old version.
pub(crate) fn copied_bytes(patch: &[u8]) -> u64 {
    let mut reader = Reader::new(patch);
    let steps = PatchHead::read(&mut reader).map_or(0, |head| head.steps);
    (0..steps).map_while(|_| PatchStep::read(&mut reader).ok()).map(|step| u64::from(step.copied)).sum()
}
