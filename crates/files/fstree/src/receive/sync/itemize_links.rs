//! `--itemize-changes` for the later names of a regular file. They are compared with the destination when their entries
//! arrive, but are linked and reported only at the end of the job.
use std::fmt::Debug;
use std::path::Path;

use dwcp_abi::wire::{
    Change, Entry, EntryHeader, EntryKind, ItemAction, ItemChange, ReportItem, ReportRecord,
};
use nix::sys::stat::FileStat;

use super::itemize::item;
use crate::paths::regular::is_same;
use crate::policies::BasisUse;
use crate::receive::context::Context;
use crate::spill::{SpillMap, path_key};

/// The [`ItemChange`]s that the items of hard links need, by name. Without space, an item shows no changes.
#[derive(Debug, Default)]
pub(crate) struct LinkChanges {
    changes: SpillMap<1>,
}

impl LinkChanges {
    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.changes.spill_to(state);
    }

    /// The entry of a link has no size and no attributes, so those changes are taken from the first name.
    pub(super) fn insert(&mut self, entry: &Entry<'_>, changes: u16) {
        let of_first_name = ItemChange::Size.bit() | ItemChange::Acl.bit() | ItemChange::Xattr.bit();
        let is_link = entry.header.kind == EntryKind::HardLink;
        let needed = changes & if is_link { !(of_first_name | ItemChange::New.bit()) } else { of_first_name };
        if needed != 0 {
            self.changes.insert(path_key(entry.name), [needed.into()]);
        }
    }

    fn of(&self, name: &[u8]) -> u16 {
        self.changes.get(path_key(name)).ok().flatten().map_or(0, |[changes]| changes as u16)
    }
}

/// For `-ii`: reports a hard link that the destination had already.
pub(crate) fn report_kept_link(cx: &mut Context, name: &[u8], known: Option<&FileStat>) {
    let entry = count_link(cx, name, name, known);
    cx.ledger.report_unchanged(&entry, ItemAction::Linked);
}

/// For `-ii`: reports a hard link that `--compare-dest` leaves out.
pub(crate) fn report_omitted_link(cx: &mut Context, name: &[u8]) {
    let entry = count_link(cx, name, name, None);
    cx.ledger.report_unchanged(&entry, ItemAction::Updated);
}

/// Reports a hard link that was created or replaced.
pub(crate) fn report_link(
    cx: &mut Context,
    name: &[u8],
    target: &[u8],
    change: Change,
    known: Option<&FileStat>,
) {
    if !cx.plan.report.changes {
        return;
    }
    let entry = Entry { content: target, ..count_link(cx, name, target, known) };
    let mut changes = cx.ledger.link_changes.of(name) | cx.ledger.link_changes.of(target);
    if change != Change::Created {
        if cx.plan.metadata.rules.omits_times {
            changes |= ItemChange::CurrentTime.bit();
        }
    } else if !are_linked_in_basis(cx, name, target) {
        changes = ItemChange::New.bit();
    } else if changes == 0 && cx.plan.update.basis != BasisUse::Copy {
        // The snapshot shares this file with the previous one, under the same names.
        return cx.ledger.report_unchanged(&entry, ItemAction::Linked);
    }
    cx.ledger.report.push(&ReportRecord::Item(ReportItem { changes, ..item(ItemAction::Linked, &entry) }));
}

/// Returns an entry for a link with the metadata of `file`, whose status may be `known`. As in rsync, every name
/// adds to the total size.
fn count_link<'a>(cx: &mut Context, name: &'a [u8], file: &[u8], known: Option<&FileStat>) -> Entry<'a> {
    let mut header = EntryHeader::bare(EntryKind::HardLink);
    if cx.plan.report.changes
        && !cx.plan.hides_destination
        && let Some(stat) = known.copied().or_else(|| cx.tree.stat_of(file))
    {
        header =
            EntryHeader { size: stat.st_size.unsigned_abs(), ..crate::metadata::header(header.kind, &stat) };
    }
    let summary = &mut cx.ledger.report.summary;
    summary.total_bytes = summary.total_bytes.saturating_add(header.size);
    Entry { header, name, extra: &[], content: &[] }
}

fn are_linked_in_basis(cx: &mut Context, name: &[u8], target: &[u8]) -> bool {
    let Some((tree, basis)) = cx.bases.first_file(target) else { return false };
    cx.bases.look_up(tree, name).is_some_and(|other| is_same(&other.stat, &basis.stat))
}
