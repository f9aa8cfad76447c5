//! `--itemize-changes`: finds how an entry differs from what the destination had, and reports it.
use std::fmt::Debug;
use std::os::unix::ffi::OsStrExt as _;

use dwcp_abi::wire::{
    Entry, EntryHeader, EntryKind, ItemAction, ItemChange, ItemKind, NodeKind, ReportItem, ReportRecord,
};
use nix::dir::Type;
use nix::sys::stat::FileStat;

use super::link_dest::{Basis, find_basis};
use crate::metadata::entry_extensions::first_name;
use crate::metadata::fake_super::link_target;
use crate::metadata::kind_of;
use crate::paths::regular::open_leaf;
use crate::receive::context::Context;
use crate::receive::tree::Existing;
use crate::receive::write::large_files::Opening;
use crate::receive::write::special;
use crate::receive::write::write_entry::EntryOutcome;

/// How an entry compares with the destination before it is processed.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// A set of [`ItemChange`]s.
    changes: u16,
    /// The destination lacks the entry, and `--link-dest` has one of its kind that needs no transfer.
    is_from_basis: bool,
    /// The destination has this symbolic link or special file, possibly with other metadata.
    pub(super) has_node: bool,
}

impl Comparison {
    pub(super) fn is_unchanged(&self) -> bool {
        self.changes == 0
    }
}

pub(super) fn compare_for_report(
    cx: &Context,
    entry: &Entry<'_>,
    existing: Option<&Existing>,
    basis: Option<&Basis>,
) -> Comparison {
    let (kind, is_node) =
        (item_kind(entry), matches!(entry.header.kind, EntryKind::Symlink | EntryKind::Special));
    if !is_node && !cx.plan.report.changes {
        return Comparison::default();
    }
    if let Some(existing) =
        existing.filter(|existing| !existing.is_new && kind_of_stat(&existing.stat) == kind)
    {
        let changes = differences(cx, entry, existing);
        let has_node = is_node && changes & ItemChange::Content.bit() == 0;
        return Comparison { changes, is_from_basis: false, has_node };
    }
    // As in rsync, a link or special file that replaces another kind of entry is new.
    let basis = if !is_node || existing.is_none() { basis } else { None };
    let changes = basis.map_or(ItemChange::New.bit(), |basis| differences(cx, entry, &basis.entry));
    Comparison { changes, is_from_basis: basis.is_some_and(|basis| basis.has_content), has_node: false }
}

/// The differences between an entry and an existing one of its kind, except the content of a regular file.
pub(super) fn differences(cx: &Context, entry: &Entry<'_>, existing: &Existing) -> u16 {
    let (parent, leaf, stat) = (&*existing.parent, existing.leaf(), &existing.stat);
    let header = parent.as_stored(&entry.header, stat);
    let kind = item_kind(entry);
    let policy = cx.apparent_policy();
    let has_other_content = match header.kind {
        _ if existing.known.content == Some(true) => false,
        EntryKind::Symlink => {
            !link_target(parent, leaf).is_ok_and(|target| target.as_bytes() == entry.content)
        }
        EntryKind::Special => {
            !special::node(entry.extra).is_some_and(|node| special::matches_node(stat, node))
        }
        _ => false,
    };
    let has_other_size = header.kind == EntryKind::Patched
        && patched_size(entry) != u64::try_from(stat.st_size).ok()
        || header.kind != EntryKind::Patched
            && is_file(entry)
            && u64::try_from(stat.st_size) != Ok(header.size);
    // As in rsync, the seconds decide, unless the fraction may be the only sign that a file has changed.
    let ignores_fraction =
        (kind != ItemKind::File || has_other_size) && cx.plan.quick_check.window_s.is_some();
    let sent = (header.mtime_s, if ignores_fraction { 0 } else { header.mtime_ns.into() });
    let stored = (stat.st_mtime, if ignores_fraction { 0 } else { stat.st_mtime_nsec });
    let is_same_time = existing.has_lost_time || cx.plan.quick_check.is_same_time(sent, stored);
    let has_other_mode = if cx.plan.metadata.rules.keeps_modes {
        let differs = (header.mode & 0o111 == 0) != (stat.st_mode & 0o111 == 0);
        differs && kind == ItemKind::File && cx.plan.metadata.executability
    } else {
        kind != ItemKind::Symlink && policy.for_kept(stat).has_other_mode(&header, stat)
    };
    let file = match kind {
        _ if existing.known.attributes => None,
        ItemKind::File | ItemKind::Directory => {
            cx.attributes.any().then(|| open_leaf(parent, leaf).ok()).flatten()
        }
        ItemKind::Symlink | ItemKind::Device | ItemKind::Special => {
            cx.attributes.open_node(parent, leaf, entry.extra)
        }
    };
    let (acl, xattr) = file.map_or((false, false), |file| cx.attributes.differences(file, entry.extra));
    let differences = [
        (ItemChange::Content, has_other_content),
        (ItemChange::Size, has_other_size),
        (ItemChange::Time, cx.policy.sets_time(&header) && !is_same_time),
        (ItemChange::Mode, has_other_mode),
        (ItemChange::Owner, policy.has_other_owner(&header, stat)),
        (ItemChange::Group, policy.has_other_group(&header, stat)),
        (ItemChange::Acl, acl),
        (ItemChange::Xattr, xattr),
    ];
    differences.iter().filter(|(_, differs)| *differs).fold(0, |bits, (change, _)| bits | change.bit())
}

/// Reports an entry that was processed without an error, unless nothing has changed.
pub(super) fn report_change(
    cx: &mut Context,
    entry: &Entry<'_>,
    comparison: &Comparison,
    outcome: &EntryOutcome,
) {
    let is_written = match outcome {
        EntryOutcome::Stored(_) | EntryOutcome::Copied => true,
        EntryOutcome::Skipped => false,
        EntryOutcome::Opened(opened) if matches!(opened.opening, Opening::Committed) => return,
        EntryOutcome::Opened(opened) => matches!(opened.opening, Opening::Write(_)),
        EntryOutcome::Wanted(_)
        | EntryOutcome::NeedsDigest
        | EntryOutcome::Postponed
        | EntryOutcome::Duplicate
        | EntryOutcome::SenderFailure(_) => {
            return;
        }
    };
    if is_written && is_file(entry) && !comparison.is_from_basis {
        cx.ledger.report_content(entry, outcome);
    }
    if cx.plan.metadata.hard_links {
        cx.ledger.link_changes.insert(entry, comparison.changes);
    }
    // A directory is reported with its closing entry, and a hard link when it is made.
    if !matches!(entry.header.kind, EntryKind::Directory | EntryKind::HardLink) {
        report_item(cx, entry, comparison, is_written);
    }
}

fn report_item(cx: &mut Context, entry: &Entry<'_>, comparison: &Comparison, is_written: bool) {
    let Comparison { mut changes, is_from_basis, .. } = *comparison;
    let is_new = changes & ItemChange::New.bit() != 0;
    let action = match is_file(entry) {
        true if is_written && !is_from_basis => ItemAction::Transferred,
        _ if changes == 0 && is_from_basis => return cx.ledger.report_unchanged(entry, ItemAction::Created),
        _ if changes == 0 => return cx.ledger.report_unchanged(entry, ItemAction::Updated),
        _ if is_new || is_from_basis || changes & ItemChange::Content.bit() != 0 => ItemAction::Created,
        _ => ItemAction::Updated,
    };
    if !is_new && action == ItemAction::Transferred && cx.plan.quick_check.reads_content() {
        changes |= ItemChange::Content.bit();
    }
    if !is_new && action != ItemAction::Updated && !is_from_basis && !cx.policy.sets_time(&entry.header) {
        // rsync shows a link's new time as `t` even with --omit-link-times.
        let is_plain = entry.header.kind == EntryKind::Symlink && !cx.plan.metadata.rules.omits_times;
        changes |= if is_plain { ItemChange::Time } else { ItemChange::CurrentTime }.bit();
    }
    if cx.plan.report.changes {
        let mut item = ReportItem { changes, ..item(action, entry) };
        // A later name of a symbolic link or special file becomes a hard link at the end of the job.
        if action == ItemAction::Created
            && let Some(first) = first_name(entry)
        {
            item.action = ItemAction::Linked;
            item.target = first;
        }
        cx.ledger.report.push(&ReportRecord::Item(item));
    }
}

/// Reports the destination directory, which has no closing entry. Call this before it gets its metadata.
pub(crate) fn report_root(cx: &mut Context) {
    let is_changed = cx.tree.applies_root_metadata() || cx.tree.destination.opened().is_none();
    let is_reported = is_changed && cx.plan.report.changes && !cx.plan.hides_destination;
    if !is_reported {
        return;
    }
    let Some((header, extra)) = cx.tree.root_entry.clone() else { return };
    let header = EntryHeader { kind: EntryKind::DirectoryFinal, ..cx.apparent_header(header, &extra) };
    let entry = Entry { header, name: b"", extra: &extra, content: &[] };
    let existing = cx.tree.existing_directory(b"").map(|existing| cx.apparent(existing));
    let basis = find_basis(cx, &entry);
    let comparison = compare_for_report(cx, &entry, existing.as_ref(), basis.as_ref());
    report_item(cx, &entry, &comparison, true);
}

/// The item of an entry, without changes.
pub(crate) fn item<'a>(action: ItemAction, entry: &Entry<'a>) -> ReportItem<'a> {
    let EntryHeader { kind, mode, size, mtime_s, .. } = entry.header;
    ReportItem {
        action,
        kind: item_kind(entry),
        changes: 0,
        mode,
        size: if kind == EntryKind::Patched { patched_size(entry).unwrap_or(0) } else { size },
        mtime_s,
        name: if entry.name.is_empty() { b"." } else { entry.name },
        target: if matches!(kind, EntryKind::Symlink | EntryKind::HardLink) { entry.content } else { &[] },
    }
}

/// The size of the file that a patch produces.
fn patched_size(entry: &Entry<'_>) -> Option<u64> {
    use dwcp_abi::codec::{Encoded as _, Reader};
    dwcp_abi::wire::PatchHead::read(&mut Reader::new(entry.content)).ok().map(|head| head.length.into())
}

/// Whether the entry is a regular file under its first name.
pub(crate) fn is_file(entry: &Entry<'_>) -> bool {
    matches!(
        entry.header.kind,
        EntryKind::InlineFile | EntryKind::Patched | EntryKind::Object | EntryKind::Offered
    )
}

pub(crate) fn item_kind(entry: &Entry<'_>) -> ItemKind {
    match entry.header.kind {
        EntryKind::Directory | EntryKind::DirectoryFinal => ItemKind::Directory,
        EntryKind::Symlink => ItemKind::Symlink,
        EntryKind::Special => match special::node(entry.extra).map(|node| node.kind) {
            Some(NodeKind::Character | NodeKind::Block) => ItemKind::Device,
            Some(NodeKind::Fifo | NodeKind::Socket) | None => ItemKind::Special,
        },
        _ => ItemKind::File,
    }
}

pub(super) fn kind_of_stat(stat: &FileStat) -> ItemKind {
    match kind_of(stat) {
        Some(Type::File) => ItemKind::File,
        Some(Type::Directory) => ItemKind::Directory,
        Some(Type::Symlink) => ItemKind::Symlink,
        Some(Type::CharacterDevice | Type::BlockDevice) => ItemKind::Device,
        Some(Type::Fifo | Type::Socket) | None => ItemKind::Special,
    }
}
