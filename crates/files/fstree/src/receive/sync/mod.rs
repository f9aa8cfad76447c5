//! The receiver's part of rsync's options. Before an entry takes the ordinary path, it is compared with what the
//! destination has. That decides whether it is skipped, linked or written in place, and which metadata it asks for.
mod arrivals;
mod changed;
pub(super) mod details;
pub(super) mod fake_super;
pub(super) mod from_basis;
pub(super) mod implied;
pub(super) mod itemize;
pub(super) mod itemize_links;
pub(super) mod link_dest;
mod listing;
mod moving;
mod requested;
mod unsent;
pub(super) mod volumes;

use std::fmt::Debug;

use dwcp_abi::wire::{
    Change, Entry, EntryKind, ErrorCode, ItemAction, ItemKind, ModeChange, ReportRecord, SkipReason,
};
use nix::dir::Type;

use super::admission::protect_name;
use super::context::Context;
use super::deletion::deleting::Deletion;
use super::placer::Placer;
use super::preview::forecast::Forecast;
use super::resources::Resources;
use super::tree::Existing;
use super::write::in_place::{OTHER_PREFIX, is_incomplete, may_overwrite, would_shorten};
use super::write::special;
use super::write::write_entry::EntryOutcome;
use super::write::writer::Writer;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, TreeError, refused};
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::kind_of;
use crate::metadata::owners::OwnerIds;
use crate::paths::temp_name::split;
use crate::paths::unsafe_link::is_unsafe;
use crate::plan::OwnerChoices;
use crate::policies::{BasisUse, OnExisting, Run};
use crate::same_file::Backings;
use crate::spill::SpillMap;
use arrivals::Arrivals;
use details::report_declined;
use fake_super::stored_entry;
use from_basis::{use_identical_basis, write_from_basis};
use itemize::{Comparison, compare_for_report, is_file, item_kind, report_change};
use link_dest::find_basis;
use requested::DefaultAclCache;
use unsent::{NameState, UnsentFiles};

pub(crate) use details::copied_bytes;
pub(crate) use fake_super::FakeSuper;
pub(crate) use volumes::is_device;

/// The stage that decides what an admitted entry asks of the [`Writer`].
#[derive(Debug, Default)]
pub(crate) struct Decider {
    owner_ids: OwnerIds,
    chmod: Vec<ModeChange>,
    default_acl: DefaultAclCache,
    backings: Backings,
    pub(super) arrivals: Arrivals,
    pub(super) unsent: UnsentFiles,
    /// With `--write-devices`: the paths of the symbolic links and special files that have arrived.
    received_nodes: SpillMap<0>,
}

impl Decider {
    pub(super) fn open(
        cx: &Context,
        owners: &OwnerChoices,
        chmod: Vec<ModeChange>,
        resources: &Resources,
    ) -> Result<Self, TreeError> {
        let owner_ids = requested::owner_ids(owners, cx.plan.metadata)
            .map_err(|text| refused(ErrorCode::NotFound, b"destination", &text))?;
        let mut decider =
            Self { owner_ids, chmod, arrivals: Arrivals::open(&cx.plan, resources), ..Self::default() };
        resources.state.iter().for_each(|state| decider.received_nodes.spill_to(state));
        resources.state.iter().for_each(|state| decider.unsent.spill_to(state));
        Ok(decider)
    }

    /// Processes an admitted entry. The outer error stops the job; the inner one fails only this entry.
    pub(crate) fn decide(
        &mut self,
        cx: &mut Context,
        writer: &mut Writer,
        deletion: &mut Deletion,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        let entry = &if cx.apparent_policy().owns() {
            Entry { header: self.owner_ids.header(entry), ..*entry }
        } else {
            *entry
        };
        if cx.plan.deletion.obstacles {
            writer.placer.protection.remember_rules(
                &cx.tree.destination,
                &mut cx.tree.directories,
                split(entry.name).0,
            );
        }
        cx.attributes.note_omissions(entry, &mut cx.ledger.totals.changes.notes);
        let outcome = if cx.fake_super.is_some() {
            self.fake_super_entry(cx, writer, deletion, entry, sole)
        } else if cx.plan.inspects_entries {
            self.sync_entry(cx, writer, deletion, entry, sole)
        } else {
            writer.write_and_count(cx, entry, sole)
        }?;
        outcome.iter().for_each(|outcome| cx.ledger.receipts.delivered.note_entry(entry, sole, outcome));
        // The names of a node are joined like placeholders, which a real symbolic link is not.
        let stays_apart = cx.plan.metadata.keeps_real_symlinks && entry.header.kind == EntryKind::Symlink;
        if cx.plan.space.freeing.is_some() || stays_apart {
            return Ok(outcome);
        }
        Ok(outcome.and_then(|outcome| writer.links.defer_node_link(cx, entry).map(|()| outcome)))
    }

    /// The records of a pack's entries with local IDs in their ACLs, by index. Every comparison must use these. As in
    /// rsync, `--numeric-ids` also exempts ACLs from `--usermap` and `--chown`.
    pub(crate) fn map_acls<'a>(
        &mut self,
        cx: &mut Context,
        entries: impl Iterator<Item = Entry<'a>>,
    ) -> Vec<Option<ExtraList>> {
        if !cx.plan.metadata.acls || cx.plan.metadata.numeric_ids {
            return Vec::new();
        }
        entries
            .map(|entry| self.owner_ids.records(entry.extra, &mut cx.ledger.totals.changes.notes))
            .collect()
    }

    /// Handles an entry that has passed all checks.
    pub(crate) fn sync_entry(
        &mut self,
        cx: &mut Context,
        writer: &mut Writer,
        deletion: &mut Deletion,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        cx.ledger.add_to_summary(entry);
        if cx.plan.run == Run::List {
            return Ok(listing::report_entry(cx, entry).map(|()| EntryOutcome::Skipped));
        }
        if cx.plan.space.freeing.is_none()
            && let Some(outcome) = self.volume_entry(cx, writer, entry, sole).transpose()
        {
            return Ok(outcome);
        }
        // The result must not reveal anything about the destination of a write-only peer.
        let existing = if cx.plan.hides_destination { None } else { cx.tree.existing(entry, sole)? };
        let existing = existing.map(|existing| cx.apparent(existing));
        if cx.plan.update.is_only_copy {
            return self.moved_entry(cx, writer, deletion, entry, sole, existing);
        }
        self.update_entry(cx, writer, deletion, entry, sole, existing)
    }

    /// Declines, keeps, links or writes an entry, given what has its name.
    fn update_entry(
        &mut self,
        cx: &mut Context,
        writer: &mut Writer,
        deletion: &mut Deletion,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
        existing: Option<Existing>,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        if !writer.is_open(entry) && existing.as_ref().is_some_and(|existing| is_rotated(cx, existing, entry))
        {
            return Ok(Err(EntryError::new(ErrorCode::Changed, entry.name, OTHER_PREFIX)));
        }
        if is_declined(cx, writer, entry, existing.as_ref()) {
            report_declined(cx, entry, existing.as_ref());
            if let Some(pass) = cx.plan.space.next_pass {
                deletion.needed.add(cx, pass, entry, existing.as_ref());
            }
            deletion.note_replaced(cx, entry, sole, existing.as_ref());
            if cx.plan.update.is_only_copy {
                cx.ledger.report.push(&ReportRecord::NotStored(entry.name));
            }
            return Ok(Ok(writer.keep(cx, entry)));
        }
        if item_kind(entry) == ItemKind::Directory && cx.tree.implied.contains(entry.name) {
            return self.implied_directory(cx, writer, entry, existing.as_ref());
        }
        let must_replace = cx.plan.update.is_only_copy
            && existing.as_ref().is_some_and(|existing| self.report_existing(cx, entry, existing));
        let overwritable = existing.as_ref().filter(|existing| may_overwrite(cx, existing, &entry.header));
        let entry = &Entry { header: self.requested_header(cx, entry, existing.as_ref()), ..*entry };
        let entry = &match cx.ledger.backdate_if_changed(entry, existing.is_some()) {
            Ok(header) => Entry { header, ..*entry },
            Err(entry_error) => return Ok(Err(entry_error)),
        };
        let basis = find_basis(cx, entry);
        // A link to the basis would replace the content that `--append` keeps.
        let may_use_basis = !(must_replace || cx.plan.update.keeps_prefix && existing.is_some());
        if may_use_basis
            && let Some(basis) = basis.as_ref()
            && let Some(outcome) = use_identical_basis(cx, writer, entry, sole, basis, existing.as_ref())?
        {
            if cx.plan.update.basis != BasisUse::Omit {
                outcome
                    .iter()
                    .for_each(|outcome| self.unsent.note(cx, entry, sole, outcome, NameState::Unsettled));
            }
            let is_linked = existing.is_none() && cx.plan.update.basis != BasisUse::Omit;
            let action = if is_linked { ItemAction::Linked } else { ItemAction::Updated };
            return Ok(outcome.inspect(|_| cx.ledger.report_unchanged(entry, action)));
        }
        let comparison = compare_for_report(cx, entry, existing.as_ref(), basis.as_ref());
        let is_later_name = is_file(entry)
            && !comparison.is_unchanged()
            && !cx.plan.is_dry_run()
            && existing.as_ref().is_some_and(|old| cx.shared_inodes.is_claimed_by_other(&old.stat, entry));
        let kept_node = if comparison.has_node { existing.as_ref() } else { None };
        let stored = match stored_entry(cx, entry, existing.as_ref()) {
            Ok(stored) => stored,
            Err(entry_error) => return Ok(Err(entry_error)),
        };
        let written = &stored.as_ref().map_or(*entry, |stored| stored.entry(entry));
        // The size and the time cannot tell one placeholder of `--fake-super` from another, or from a regular file.
        let has_placeholder = stored.is_some()
            && is_file(written)
            && (!is_file(entry)
                || existing.as_ref().is_some_and(|old| kind_of(&old.stat) != Some(Type::File)));
        let result = if must_replace {
            writer.write_without_comparison(cx, written, sole)?
        } else if kept_node.is_some_and(|node| {
            comparison.is_unchanged() || update_node(cx, &mut writer.placer, written, node)
        }) {
            Ok(EntryOutcome::Skipped)
        } else if has_placeholder {
            writer.write_without_comparison(cx, written, sole)?
        } else if let Some(outcome) = writer.write_in_place(cx, written, overwritable) {
            outcome
        } else if existing.is_none()
            && let Some(basis) = basis.as_ref()
        {
            write_from_basis(cx, writer, written, sole, basis)?
        } else {
            writer.write_and_count(cx, written, sole)?
        };
        // The update of a file with several names waits for the end of the job.
        let is_settled = existing.as_ref().is_some_and(|old| old.stat.st_nlink == 1 || !is_file(entry));
        let state = if is_settled { NameState::Settled } else { NameState::Unsettled };
        result.iter().for_each(|outcome| self.unsent.note(cx, entry, sole, outcome, state));
        // As in rsync, only the first name lists such an update.
        let is_listed = is_later_name && result.as_ref().is_ok_and(EntryOutcome::is_kept);
        let comparison = if is_listed { Comparison::default() } else { comparison };
        cx.ledger.report.holds_items = cx.plan.report.changes && writer.waits_for_moves(cx, entry);
        result.iter().for_each(|outcome| report_change(cx, entry, &comparison, outcome));
        cx.ledger.report.holds_items = false;
        Ok(result)
    }
}

/// Handles an entry that the sender has skipped.
pub(crate) fn skipped_by_sender(
    cx: &mut Context,
    deletion: &mut Deletion,
    entry: &Entry<'_>,
    reason: SkipReason,
) -> Result<EntryOutcome, EntryError> {
    if reason != SkipReason::Missing {
        protect_name(cx, entry.name);
    }
    let kind = match reason {
        SkipReason::Unselected => {
            listing::report_unselected(cx, entry);
            return Ok(EntryOutcome::Skipped);
        }
        SkipReason::Missing => return deletion.delete_later(cx, entry.name),
        SkipReason::NotRegular => ItemKind::Special,
        SkipReason::Directory => ItemKind::Directory,
    };
    let needs_existing = !cx.plan.update.creates;
    let needs_missing = cx.plan.update.keeps_existing();
    if (needs_existing || needs_missing) && kind == ItemKind::Special {
        // The entry would have been skipped silently anyway.
        let exists = cx.tree.stat_of(entry.name).is_some();
        if exists && needs_missing || !exists && needs_existing {
            return Ok(EntryOutcome::Skipped);
        }
    }
    // A source whose contents are sent has no name.
    let name = if entry.content == b"." { b"." } else { entry.name };
    cx.ledger.report_skipped(&Entry { name, content: &[], ..*entry }, kind);
    Ok(EntryOutcome::Skipped)
}

/// Gives an existing symbolic link or special file the entry's metadata. Returns false if it must be replaced.
fn update_node(cx: &mut Context, placer: &mut Placer, entry: &Entry<'_>, node: &Existing) -> bool {
    let is_admitted = entry.header.kind == EntryKind::Symlink || special::admit(&cx.plan, entry).is_ok();
    // Another name may be in a snapshot. `--hard-links` joins the job's own names again at its end.
    let would_alter_other_names = node.stat.st_nlink > 1 && !cx.plan.update.overwrites();
    if cx.plan.is_dry_run() || !is_admitted || cx.fake_super.is_some() || would_alter_other_names {
        return false;
    }
    let unapplied = cx.policy.finish_named(&*node.parent, node.leaf(), &entry.header);
    if !unapplied.is_ok_and(|unapplied| !(unapplied.owner || unapplied.mode || unapplied.time)) {
        return false;
    }
    cx.attributes.apply_to_node(&*node.parent, node.leaf(), entry);
    cx.tree.directories.volumes.mark(&node.parent);
    if cx.plan.report.counts {
        placer.count_entry(cx, entry, &Forecast::certain(Some(Change::Metadata)), &EntryOutcome::Skipped);
    }
    true
}

/// Whether `--append` meets a source that is shorter than its copy although it is newer, as after a log rotation. An older
/// one is skipped, as by rsync, because the copy may have been extended.
fn is_rotated(cx: &Context, existing: &Existing, entry: &Entry<'_>) -> bool {
    let theirs = (entry.header.mtime_s, entry.header.mtime_ns.into());
    let ours = (existing.stat.st_mtime, existing.stat.st_mtime_nsec);
    cx.plan.update.keeps_prefix
        && !cx.plan.update.keeps_existing()
        && is_file(entry)
        && entry.header.kind != EntryKind::Patched
        && theirs > ours
        && !cx.plan.quick_check.is_same_time(ours, theirs)
        && would_shorten(cx, existing, &entry.header)
}

/// Whether `--existing`, `--ignore-existing`, `--update`, `--append` or `--safe-links` skips an entry, or the
/// receiver cannot create its kind.
fn is_declined(cx: &mut Context, writer: &Writer, entry: &Entry<'_>, existing: Option<&Existing>) -> bool {
    let kind = item_kind(entry);
    if entry.name.is_empty() {
        // A job that only deletes does not create its destination.
        let only_deletes = cx.plan.deletion.extraneous && !cx.plan.update.writes_files();
        return only_deletes && existing.is_none();
    }
    if writer.is_open(entry) {
        return false;
    }
    if existing.is_none() && !cx.plan.update.creates {
        return true;
    }
    if kind == ItemKind::Device && cx.plan.update.skips_devices {
        cx.ledger.report_skipped(entry, kind);
        return true;
    }
    if kind == ItemKind::Symlink && cx.plan.update.skips_unsafe_links && is_unsafe(entry.name, entry.content)
    {
        cx.ledger.report_skipped(entry, kind);
        return true;
    }
    let Some(existing) = existing else { return false };
    let stat = &existing.stat;
    let (theirs, ours) =
        ((entry.header.mtime_s, entry.header.mtime_ns.into()), (stat.st_mtime, stat.st_mtime_nsec));
    match (kind, kind_of(stat)) {
        (ItemKind::Directory, Some(Type::Directory)) => false,
        _ if cx.plan.update.keeps_existing() => true,
        (ItemKind::File, Some(Type::File)) => {
            // The offer that preceded a patch has passed the checks of its size.
            let appends = cx.plan.update.appends && is_file(entry) && entry.header.kind != EntryKind::Patched;
            // An earlier attempt that was killed while it appended has left the time of its last write.
            let is_own_time = appends && cx.plan.quick_check.placed_since.is_some_and(|since| ours >= since);
            let is_newer = cx.plan.update.on_existing == OnExisting::ReplaceUnlessNewer
                && ours > theirs
                && !cx.plan.quick_check.is_same_time(ours, theirs)
                && !is_own_time;
            // An unchanged file still gets its metadata. With `--checksum` or `--ignore-times`, it could be replaced too.
            let may_be_replaced = cx.plan.update.keeps_prefix && !cx.plan.quick_check.uses_status();
            // A newer source of the same size may be a rotated log, so its content is compared.
            let may_be_rotated = cx.plan.update.keeps_prefix && !may_be_replaced && theirs > ours;
            let is_complete = appends
                && !may_be_rotated
                && stat.st_size.unsigned_abs() == entry.header.size
                && (may_be_replaced || !cx.plan.quick_check.is_same_time(ours, theirs));
            let is_longer = appends && would_shorten(cx, existing, &entry.header);
            // The time and an equal size prove nothing after an interrupted write, and nothing does after a write to
            // another name.
            (is_longer || (is_newer || is_complete) && !is_incomplete(existing))
                && !cx.shared_inodes.is_overwritten_by_other(stat, entry)
        }
        _ => false,
    }
}
