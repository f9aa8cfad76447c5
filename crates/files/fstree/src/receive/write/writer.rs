//! The stage that stores entries under temporary names, and hands them to the [`Placer`] once they are durable.
use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;

use dwcp_abi::wire::{Change, Entry, EntryKind, ErrorCode};
use dwcp_outcome::CauseKind;

use super::hard_links::Links;
use super::held_writes::HeldWrites;
use super::in_place::InPlaceFiles;
use super::in_place_flush::UnflushedInPlace;
use super::large_files::{Objects, OpenedObject, Opening};
use super::linked_updates::LinkedUpdates;
use super::name_order::Progress;
use super::root_metadata::handle_root_entry;
use super::source_space::SourceSpace;
use super::staged::Staged;
use super::write_entry::{EntryOutcome, Store};
use crate::destination::dir_cache::MkdirPolicy;
use crate::destination::target::{Destination, IsOnlyEntry};
use crate::error::{EntryError, TreeError, refused};
use crate::metadata::mode;
use crate::paths::temp_name::split;
use crate::plan::SearchPlan;
use crate::receive::compare::quick_check::digest;
use crate::receive::compare::resent::{RESENT, ResentFiles};
use crate::receive::context::Context;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::placer::Placer;
use crate::receive::postponed::Postponed;
use crate::receive::preview::dry_run::dry_run_entry;
use crate::receive::preview::forecast::{Forecast, forecast};
use crate::receive::resources::Resources;
use crate::receive::reuse::Reuse;
use crate::receive::sync::is_device;

/// The entries that are being written.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(in crate::receive) staged: Staged,
    pub(in crate::receive) objects: Objects,
    pub(in crate::receive) in_place: InPlaceFiles,
    pub(in crate::receive) unflushed_in_place: UnflushedInPlace,
    /// The open objects that wait for their successors, by path.
    pub(super) superseded: HashMap<Vec<u8>, u64>,
    pub(super) held_writes: HeldWrites,
    pub(in crate::receive) postponed: Postponed,
    pub(in crate::receive) source_space: SourceSpace,
    /// Finds missing files under other names.
    pub(in crate::receive) reuse: Reuse,
    /// Present until the job has noted that it resends unchanged files.
    pub(in crate::receive) resent: Option<ResentFiles>,
    pub(in crate::receive) links: Links,
    pub(super) linked_updates: LinkedUpdates,
    pub(in crate::receive) placer: Placer,
}

impl Writer {
    pub(crate) fn open(
        cx: &mut Context,
        placer: Placer,
        search: Option<SearchPlan>,
        resources: &mut Resources,
    ) -> Result<Self, TreeError> {
        let awaits_removals = cx.plan.space.frees_when_full && cx.ledger.receipts.are_issued();
        let mut writer = Self {
            staged: Staged::default(),
            objects: Objects::new(&cx.plan, resources.limits, resources.abandoned_before),
            in_place: InPlaceFiles::default(),
            unflushed_in_place: UnflushedInPlace::default(),
            superseded: HashMap::new(),
            held_writes: HeldWrites::default(),
            postponed: Postponed::default(),
            source_space: SourceSpace::new(resources.source_remover.take_if(|_| awaits_removals)),
            reuse: Reuse::new(search, &cx.tree.destination),
            resent: cx.plan.report.resent_files.then(ResentFiles::start).flatten(),
            links: Links::new(LINKS_MEMORY_MAX),
            linked_updates: LinkedUpdates::default(),
            placer,
        };
        if let Some(root) = resources.temp_dir.take() {
            let found = Destination::find(root, &mut cx.tree.directories)?;
            let missing =
                || refused(ErrorCode::NotFound, b"--temp-dir", "the directory does not exist; create it");
            writer.objects.spool.set_temp_dir(Arc::clone(found.opened().ok_or_else(missing)?));
        }
        if let Some(state) = &resources.state {
            writer.links.spill_to(state);
            writer.linked_updates.spill_to(state);
            writer.held_writes.spill_to(state);
            writer.reuse.spill_to(state);
            writer.objects.spool.set_state_directory(state);
        }
        Ok(writer)
    }

    /// Writes an entry that has passed all checks, or simulates that, and counts its change.
    pub(crate) fn write_and_count(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        if !cx.plan.report.counts {
            return self.write(cx, entry, sole);
        }
        let forecast = match forecast(cx, entry, sole) {
            Ok(Ok(forecast)) => forecast,
            Ok(Err(entry_error)) if cx.plan.is_dry_run() => return Ok(Err(entry_error)),
            Err(error) if cx.plan.is_dry_run() => return Err(error),
            // A real run reports the error that it gets when it writes.
            Ok(Err(_)) | Err(_) => Forecast::certain(Some(Change::Replaced)),
        };
        let result = if cx.plan.is_dry_run() {
            dry_run_entry(cx, &mut self.links, &mut self.placer, entry, sole, &forecast)
        } else {
            self.write(cx, entry, sole)?
        };
        Ok(result.inspect(|done| self.placer.count_entry(cx, entry, &forecast, done)))
    }

    pub(crate) fn write(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        if entry.name.is_empty() {
            return handle_root_entry(cx, entry).map(Ok);
        }
        // At the second offer of a hard link, its other names are known, and they take precedence over any other file.
        let is_repeated = entry.header.kind == EntryKind::Offered
            && !cx.plan.quick_check.reads_content()
            && digest(entry).is_some();
        if is_repeated && self.links.take_other_name(cx, &mut self.placer, entry) {
            return Ok(Ok(EntryOutcome::Copied));
        }
        let searched = cx.searched_tree();
        let may_defer = cx.plan.reuse.moves_and_copies && sole == IsOnlyEntry::No;
        let target = cx.tree.destination.target(&mut cx.tree.directories, entry.name, sole)?;
        let directories = &mut cx.tree.directories;
        let (sent, backups) = (&mut cx.sent, &mut self.placer.backups);
        let is_volume = |path: &[u8]| cx.plan.update.writes_all_volumes && is_device(&*target.root, path);
        // An entry must not replace the destination itself.
        let may_remove = |path: &[u8]| {
            sole == IsOnlyEntry::No
                && !cx.plan.update.keeps_existing()
                && !cx.tree.implied.contains(path)
                && !sent.may_have(path, SeenAs::Other)
                && !is_volume(path)
                && backups.before_directory(&target.root, path)
        };
        let result = match entry.header.kind {
            EntryKind::Directory => {
                let made = MkdirPolicy::Create(cx.policy.directory_mode(&entry.header));
                directories
                    .open_replacing(&target.root, target.path, made, may_remove)
                    .map(|_| EntryOutcome::Stored(0))
            }
            EntryKind::DirectoryFinal => {
                // Do not store records that will not be applied.
                let extra = if cx.attributes.any() { entry.extra } else { &[] };
                self.placer.dir_metadata_list.push(&entry.header, target.path, extra);
                Ok(EntryOutcome::Stored(0))
            }
            EntryKind::HardLink => self.links.defer_link(cx, &mut self.placer, entry, sole),
            EntryKind::StreamEnd => {
                Err(EntryError::new(ErrorCode::Protocol, entry.name, "unexpected end-of-stream entry"))
            }
            EntryKind::InlineFile
            | EntryKind::Patched
            | EntryKind::Offered
            | EntryKind::Symlink
            | EntryKind::Object
            | EntryKind::Special
            | EntryKind::Failed => {
                let (parent, leaf) = split(target.path);
                let made = MkdirPolicy::Create(mode(0o700));
                directories.open_replacing(&target.root, parent, made, may_remove).and_then(|parent| {
                    let examined =
                        cx.tree.examined.as_ref().filter(|examined| examined.parent == parent.serial);
                    if self
                        .resent
                        .take_if(|resent| resent.is_resent(examined, &parent, leaf, entry))
                        .is_some()
                    {
                        cx.ledger.totals.changes.notes.add(CauseKind::Resent, RESENT);
                    }
                    let mut store = Store {
                        root: &target.root,
                        searched: searched.as_deref(),
                        reuse: &mut self.reuse,
                        may_defer,
                        is_early: cx.is_early,
                        postponed: &self.postponed,
                        sent: &cx.sent,
                        savings: &mut cx.ledger.totals.changes.savings,
                        names: &mut cx.names,
                        plan: &cx.plan,
                        policy: cx.policy,
                        attributes: &cx.attributes,
                        volumes: &mut directories.volumes,
                        staged: &mut self.staged,
                        objects: &mut self.objects,
                        waiting: &mut self.placer.waiting,
                        held_writes: &mut self.held_writes,
                        shared_inodes: &mut cx.shared_inodes,
                        linked_updates: &mut self.linked_updates,
                        examined,
                        removes_sources: cx.plan.update.is_only_copy,
                    };
                    store.entry(parent, leaf, entry)
                })
            }
        };
        let result = result.map_err(|entry_error| self.placer.backups.failed.take().unwrap_or(entry_error));
        if matches!(result, Ok(EntryOutcome::Wanted(_)))
            && self.links.take_other_name(cx, &mut self.placer, entry)
        {
            return Ok(Ok(EntryOutcome::Copied));
        }
        Ok(result.map_err(|entry_error| cx.tree.destination.named(entry_error, sole)))
    }

    /// Writes an entry as a new file, without comparing it with the existing one.
    pub(crate) fn write_without_comparison(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        let plan = cx.plan;
        cx.plan = plan.without_comparison();
        let outcome = self.write_and_count(cx, entry, sole);
        cx.plan = plan;
        outcome
    }

    /// The outcome of an entry that needs no data.
    pub(crate) fn keep(&mut self, cx: &Context, entry: &Entry<'_>) -> EntryOutcome {
        let (object, size) = (entry.header.object, entry.header.size);
        match entry.header.kind {
            EntryKind::Object if !cx.plan.is_dry_run() => {
                self.objects.settle(object);
                EntryOutcome::Opened(OpenedObject { object, size, opening: Opening::Unchanged })
            }
            EntryKind::DirectoryFinal => EntryOutcome::Duplicate,
            _ => EntryOutcome::Skipped,
        }
    }

    /// Whether the entry announces a large file that is being written.
    pub(crate) fn is_open(&self, entry: &Entry<'_>) -> bool {
        entry.header.kind == EntryKind::Object && self.path(entry.header.object).is_some()
    }

    /// Whether the entry is an object that an earlier pack has announced.
    pub(crate) fn is_announced(&self, entry: &Entry<'_>) -> bool {
        let object = entry.header.object;
        entry.header.kind == EntryKind::Object
            && (self.objects.is_settled(object) || self.path(object).is_some())
    }

    /// For `--in-order`: records whether later entries must wait for this one.
    pub(crate) fn note_turn(
        &mut self,
        entry: &Entry<'_>,
        result: &Result<EntryOutcome, EntryError>,
        is_staged: bool,
    ) {
        let Some(order) = &mut self.placer.waiting.order else { return };
        let progress = match result {
            Ok(EntryOutcome::Wanted(_) | EntryOutcome::NeedsDigest | EntryOutcome::Postponed) => {
                Progress::Awaited
            }
            Ok(EntryOutcome::Opened(OpenedObject { opening: Opening::Write(_), .. })) => Progress::Writing,
            Ok(_) if is_staged || self.reuse.is_moved(entry.name) => Progress::Writing,
            // rsync would stop here, so the entry never completes.
            Err(entry_error) if entry_error.cause.code() == ErrorCode::NoSpace => Progress::Writing,
            Ok(_) | Err(_) => return order.withdraw(entry.name),
        };
        order.expect(entry.name, progress);
    }

    pub(crate) fn discard_all(&mut self, cx: &mut Context) {
        self.staged.discard(&cx.names);
        self.objects.discard_all(&cx.names);
        self.objects.remove_orphans();
        self.placer.waiting.discard(cx.tree.destination.opened(), &mut cx.tree.directories, |_| true);
    }

    /// Keeps the files that the next attempt can use, and removes the other temporary ones.
    pub(crate) fn leave(&mut self, cx: &mut Context) {
        self.placer.save_changes(cx);
        self.undo_moves(cx);
        self.staged.discard(&cx.names);
        self.objects.leave_all(&cx.names);
        // The next attempt reuses complete objects. All other waiting entries are sent again.
        let names = &cx.names;
        let is_useless = |temporary: &[u8]| !names.is_object(temporary);
        self.placer.waiting.discard(cx.tree.destination.opened(), &mut cx.tree.directories, is_useless);
    }
}

/// Memory for about 130,000 hard links. Further ones spill to a file.
const LINKS_MEMORY_MAX: usize = 16 << 20;
