//! Adds details to a report: the bytes that deltas have saved, and remarks.
use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{Entry, EntryKind, PatchHead, PatchStep, RemarkKind};

use crate::paths::temp_name::split;
use crate::policies::OnExisting;
use crate::receive::context::Context;
use crate::receive::tree::Existing;

/// Reports which option skips an entry.
pub(super) fn report_declined(cx: &mut Context, entry: &Entry<'_>, existing: Option<&Existing>) {
    let kind = entry.header.kind;
    // These remarks can be as numerous as the unchanged entries.
    if !cx.plan.report.unchanged || kind == EntryKind::DirectoryFinal {
        return;
    }
    let remark = match existing {
        None if !cx.plan.update.creates && kind == EntryKind::Directory => RemarkKind::MissingDirectory,
        None if !cx.plan.update.creates => RemarkKind::MissingFile,
        Some(_) if cx.plan.update.keeps_existing() => RemarkKind::Exists,
        Some(found)
            if cx.plan.update.on_existing == OnExisting::ReplaceUnlessNewer
                && found.stat.st_mtime > entry.header.mtime_s =>
        {
            RemarkKind::Newer
        }
        None | Some(_) => return,
    };
    // The remark about a missing directory covers its contents.
    let parent = split(entry.name).0;
    if existing.is_some() || parent.is_empty() || cx.tree.stat_of(parent).is_some() {
        cx.ledger.report.push_remark(remark, entry.name);
    }
}

/// The bytes that a patch copies from the old version.
pub(crate) fn copied_bytes(patch: &[u8]) -> u64 {
    let mut reader = Reader::new(patch);
    let steps = PatchHead::read(&mut reader).map_or(0, |head| head.steps);
    (0..steps).map_while(|_| PatchStep::read(&mut reader).ok()).map(|step| u64::from(step.copied)).sum()
}
