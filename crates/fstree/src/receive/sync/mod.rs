//! The receiver's part of rsync's options. Before an entry takes the ordinary path, it is compared with what the
//! destination has. That decides whether it is skipped, linked or written in place, and which metadata it asks for.
mod changed;
mod details;
mod fake_super;
mod from_basis;
mod implied;
mod in_place;
mod itemize;
mod itemize_links;
mod link_dest;
mod moving;
mod requested;
mod volumes;

use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use dwcp_abi::wire::{
    Change, Entry, EntryKind, ErrorCode, ItemAction, ItemKind, ListRecord, ReportRecord, SkipReason, SyncFlag,
};
use dwcp_outcome::CauseKind;
use nix::dir::Type;

use super::preview::forecast::{Existing, Forecast};
use super::receiver::Receiver;
use super::write::large_files::{OpenedObject, Opening};
use super::write::special;
use super::write::write_entry::EntryOutcome;
use crate::destination::target::{Destination, IsOnlyEntry, Root};
use crate::error::{EntryError, TreeError};
use crate::filters::MergeFiles;
use crate::metadata::capabilities::Capability;
use crate::metadata::kind_of;
use crate::options::Options;
use crate::paths::unsafe_link::is_unsafe;
use crate::report::Report;
use crate::same_file::Backings;
use crate::spill::SpillMap;
use crate::sync_spec::SyncSpec;
pub(crate) use details::copied_bytes;
pub(crate) use fake_super::FakeSuper;
use implied::ImpliedDirectories;
use in_place::{InPlaceFiles, is_incomplete};
use itemize::{is_file, item, item_kind};
use itemize_links::LinkChanges;
use link_dest::LinkDest;
use requested::DefaultAclCache;
pub(crate) use volumes::is_device;

/// The state of a receiver that has such options.
#[derive(Debug, Default)]
pub(crate) struct SyncState {
    pub(crate) spec: SyncSpec,
    /// The job has the options.
    pub(crate) is_enabled: bool,
    pub(crate) link_dest: LinkDest,
    pub(crate) implied: ImpliedDirectories,
    /// The destination only leads to listed paths, so its other entries must not be deleted.
    pub(crate) is_root_implied: bool,
    backings: Backings,
    default_acl: DefaultAclCache,
    pub(crate) in_place: InPlaceFiles,
    /// With `--write-devices`: the paths of the symbolic links and special files that have arrived.
    pub(crate) received_nodes: SpillMap<0>,
    pub(crate) report: Report,
    /// Listed paths that the source does not have, and that are to be deleted.
    pub(crate) missing: Vec<Vec<u8>>,
    missing_bytes: usize,
    /// Directories whose names belong to other types at the source, if they are emptied to make room.
    pub(crate) replaced: std::collections::BTreeSet<Vec<u8>>,
    /// The number of files whose source changed while it was read.
    changed_sources: u64,
    /// Hashes of recently counted names, because a pack can arrive twice.
    counted: HashSet<u64>,
    hasher: RandomState,
    pub(crate) link_changes: LinkChanges,
}

impl Receiver {
    /// Applies rsync's options. `link_dest` has the resolved directories of [`SyncSpec::link_dest`], and the report is
    /// appended to `report`.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if an option cannot be honoured here.
    pub fn with_sync(
        mut self,
        spec: SyncSpec,
        link_dest: Vec<Root>,
        report: Option<File>,
    ) -> Result<Self, TreeError> {
        let refused = |code, text: &str| {
            TreeError::Destination(EntryError::new(code, b"destination", text).of(b"", None))
        };
        let mut flags = spec.flags;
        if self.options.write_only
            && (spec.may_decline() || flags.has_any(&NEED_READ_ACCESS) || !link_dest.is_empty())
        {
            return Err(refused(ErrorCode::Forbidden, WRITE_ONLY));
        }
        if flags.has(SyncFlag::List) && !self.options.dry_run
            || flags.has(SyncFlag::Inplace) && flags.has(SyncFlag::DelayUpdates)
        {
            return Err(refused(ErrorCode::Protocol, "the job's options contradict each other"));
        }
        if flags.has(SyncFlag::NoMkpath) && !self.options.write_only && !self.destination.has_parent() {
            let text = "its parent directory does not exist; create it, or add --mkpath";
            let missing = EntryError::new(CauseKind::MissingParent, b"destination", text);
            return Err(TreeError::Destination(missing.of(b"", None)));
        }
        if flags.has(SyncFlag::KeepDirlinks) {
            self.directories.kept_links = Some(self.destination.kept_links()?);
        }
        if flags.has(SyncFlag::NoImpliedDirs) {
            self.keep_implied_directories(&spec.lists).map_err(|text| refused(ErrorCode::Protocol, &text))?;
        }
        if spec.records().any(|record| matches!(record, ListRecord::Selection(_) | ListRecord::Path(_))) {
            self.sync.is_root_implied = !spec.lists_root();
            self.protection.root_files = MergeFiles::All;
        }
        if self.backups.are_beside_originals() {
            // As in rsync: renaming a deleted file would otherwise not show in its directory's time.
            flags = flags.with(SyncFlag::OmitDirTimes);
        }
        self.policy = self.policy.with_flags(flags);
        if self.options.assumes_privilege {
            self.policy = self.policy.with_any_group();
        }
        self.allow_chmod_bits(&spec);
        self.map_owners(&spec).map_err(|text| refused(ErrorCode::NotFound, &text))?;
        self.backups.drops_unsafe_links = flags.has(SyncFlag::SafeLinks);
        self.options.force = flags.has(SyncFlag::Force);
        self.options.ignores_errors = flags.has(SyncFlag::IgnoreErrors);
        self.options.delays_updates = flags.has(SyncFlag::DelayUpdates);
        self.waiting.order = self.options.keeps_order.then(Default::default);
        self.options.overwrites = flags.has(SyncFlag::Inplace);
        self.options.size_only = flags.has(SyncFlag::SizeOnly);
        self.options.sets_shared_times = flags.has(SyncFlag::Rsync);
        self.options.sets_times = !flags.has(SyncFlag::NoTimes);
        self.options.replaces_other_types = !flags.has(SyncFlag::IgnoreExisting);
        self.options.preserves_root_metadata |= flags.has(SyncFlag::Rsync);
        self.totals.changes.records_deletions = flags.has(SyncFlag::Itemize);
        self.sync.link_dest = LinkDest::open(link_dest, spec.basis_option(), &mut self.totals.changes.notes)?;
        report.into_iter().for_each(|file| self.sync.report.write_to(file));
        (self.sync.spec, self.sync.is_enabled) = (spec, true);
        Ok(self)
    }

    /// Assembles large files in the directory of `--temp-dir`.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the directory cannot be used.
    pub fn with_temp_dir(mut self, root: Root) -> Result<Self, TreeError> {
        let found = Destination::find(root, &mut self.directories)?;
        let Some(directory) = found.opened() else {
            let missing = EntryError::new(
                ErrorCode::NotFound,
                b"--temp-dir",
                "the directory does not exist; create it",
            );
            return Err(TreeError::Destination(missing.of(b"", None)));
        };
        self.objects.spool.set_temp_dir(Arc::clone(directory));
        Ok(self)
    }

    /// Handles an entry that the sender has skipped.
    pub(crate) fn skipped_by_sender(
        &mut self,
        entry: &Entry<'_>,
        reason: SkipReason,
    ) -> Result<EntryOutcome, EntryError> {
        if reason != SkipReason::Missing {
            self.protect_name(entry.name);
        }
        let kind = match reason {
            SkipReason::Unselected => return Ok(EntryOutcome::Skipped),
            SkipReason::Missing => return self.delete_later(entry.name),
            SkipReason::NotRegular => ItemKind::Special,
            SkipReason::Directory => ItemKind::Directory,
        };
        let spec = &self.sync.spec;
        let (needs_existing, needs_missing) =
            (spec.has(SyncFlag::Existing), spec.has(SyncFlag::IgnoreExisting));
        if (needs_existing || needs_missing) && kind == ItemKind::Special {
            // The entry would have been skipped silently anyway.
            let exists = self.stat_of(entry.name).is_some();
            if exists && needs_missing || !exists && needs_existing {
                return Ok(EntryOutcome::Skipped);
            }
        }
        // A source whose contents are sent has no name.
        let name = if entry.content == b"." { b"." } else { entry.name };
        self.report_skipped(&Entry { name, content: &[], ..*entry }, kind);
        Ok(EntryOutcome::Skipped)
    }

    fn delete_later(&mut self, path: &[u8]) -> Result<EntryOutcome, EntryError> {
        self.sync.missing_bytes += path.len() + size_of::<Vec<u8>>();
        if !self.sync.spec.has(SyncFlag::DeleteMissing) || self.sync.missing_bytes > MISSING_BYTES_MAX {
            return Err(EntryError::new(ErrorCode::Protocol, path, "unexpected request to delete a path"));
        }
        self.sync.missing.push(path.to_vec());
        Ok(EntryOutcome::Skipped)
    }

    /// Lets a job that makes room empty a directory that the next job will replace with this entry.
    fn note_replaced(&mut self, entry: &Entry<'_>, sole: IsOnlyEntry, existing: Option<&Existing>) {
        let is_replaced = self.options.makes_room
            && sole == IsOnlyEntry::No
            && (is_file(entry)
                || entry.header.kind == EntryKind::Symlink && !self.sync.spec.has(SyncFlag::SafeLinks))
            && existing.is_some_and(|existing| kind_of(&existing.stat) == Some(Type::Directory))
            && self.sync.missing_bytes < MISSING_BYTES_MAX;
        if is_replaced {
            self.sync.missing_bytes += entry.name.len() + size_of::<Vec<u8>>();
            self.sync.replaced.insert(entry.name.to_vec());
        }
    }

    fn report_skipped(&mut self, entry: &Entry<'_>, kind: ItemKind) {
        let skipped = dwcp_abi::wire::ReportItem { kind, ..item(ItemAction::Skipped, entry) };
        self.sync.report.push(&ReportRecord::Item(skipped));
    }

    /// Handles an entry that has passed all checks.
    pub(crate) fn sync_entry(
        &mut self,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        self.sync.count(entry);
        if self.sync.spec.has(SyncFlag::List) {
            if entry.header.kind != EntryKind::DirectoryFinal {
                self.sync.report.push(&ReportRecord::Item(item(ItemAction::Listed, entry)));
                self.report_node_kind(entry);
            }
            return Ok(Ok(EntryOutcome::Skipped));
        }
        if let Some(outcome) = self.volume_entry(entry, sole).transpose() {
            return Ok(outcome);
        }
        // The result must not reveal anything about the destination of a write-only peer.
        let existing = if self.options.write_only { None } else { self.existing(entry, sole)? };
        let existing = existing.map(|existing| self.apparent(existing));
        if self.is_declined(entry, existing.as_ref()) {
            self.report_declined(entry, existing.as_ref());
            self.note_replaced(entry, sole, existing.as_ref());
            if self.sync.spec.has(SyncFlag::RemoveSourceFiles) {
                self.sync.report.push(&ReportRecord::NotStored(entry.name));
            }
            return Ok(Ok(self.keep(entry)));
        }
        if item_kind(entry) == ItemKind::Directory && self.sync.implied.contains(entry.name) {
            return self.implied_directory(entry, existing.as_ref());
        }
        let must_replace = self.sync.spec.has(SyncFlag::RemoveSourceFiles)
            && existing.as_ref().is_some_and(|existing| self.report_existing(entry, existing));
        let overwritable = existing.as_ref().filter(|existing| self.may_overwrite(existing, &entry.header));
        let entry = &Entry { header: self.requested_header(entry, existing.as_ref()), ..*entry };
        let entry = &Entry { header: self.backdate_if_changed(entry), ..*entry };
        let basis = self.find_basis(entry);
        if let Some(basis) = basis.as_ref().filter(|_| !must_replace)
            && let Some(outcome) = self.use_identical_basis(entry, sole, basis, existing.as_ref())?
        {
            let is_linked = existing.is_none() && !self.sync.spec.has(SyncFlag::CompareDest);
            let action = if is_linked { ItemAction::Linked } else { ItemAction::Updated };
            return Ok(outcome.inspect(|_| self.report_unchanged(entry, action)));
        }
        let comparison = self.compare_for_report(entry, existing.as_ref(), basis.as_ref());
        let kept_node = existing.as_ref().filter(|_| comparison.has_node);
        let stored = match self.stored_entry(entry, existing.as_ref()) {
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
            self.replace(written, sole)?
        } else if kept_node.is_some_and(|node| comparison.is_unchanged() || self.update_node(written, node)) {
            Ok(EntryOutcome::Skipped)
        } else if has_placeholder {
            self.replace(written, sole)?
        } else if let Some(outcome) = self.write_in_place(written, overwritable) {
            outcome
        } else if let Some(basis) = basis.as_ref().filter(|_| existing.is_none()) {
            self.write_from_basis(written, sole, basis)?
        } else {
            self.process(written, sole)?
        };
        Ok(result.inspect(|outcome| self.report_change(entry, &comparison, outcome)))
    }

    /// Gives an existing symbolic link or special file the entry's metadata. Returns false if it must be replaced.
    fn update_node(&mut self, entry: &Entry<'_>, node: &Existing) -> bool {
        let is_admitted =
            entry.header.kind == EntryKind::Symlink || special::admit(&self.options, entry).is_ok();
        if self.options.dry_run || !is_admitted || self.fake_super.is_some() {
            return false;
        }
        let unapplied = self.policy.finish_named(&*node.parent, node.leaf(), &entry.header);
        if !unapplied.is_ok_and(|unapplied| !(unapplied.owner || unapplied.mode || unapplied.time)) {
            return false;
        }
        self.attributes.apply_to_node(&*node.parent, node.leaf(), entry);
        self.directories.volumes.mark(&node.parent);
        if self.counts_changes() {
            self.count_entry(entry, &Forecast::certain(Some(Change::Metadata)), &EntryOutcome::Skipped);
        }
        true
    }

    /// Whether `--existing`, `--ignore-existing`, `--update`, `--append` or `--safe-links` skips an entry, or the
    /// receiver cannot create its kind.
    fn is_declined(&mut self, entry: &Entry<'_>, existing: Option<&Existing>) -> bool {
        let (spec, kind) = (&self.sync.spec, item_kind(entry));
        if entry.name.is_empty() {
            // A job that only deletes does not create its destination.
            let only_deletes =
                self.options.delete && spec.has(SyncFlag::Existing) && spec.has(SyncFlag::IgnoreExisting);
            return only_deletes && existing.is_none();
        }
        if self.is_open(entry) {
            return false;
        }
        if existing.is_none() && spec.has(SyncFlag::Existing) {
            return true;
        }
        if kind == ItemKind::Device && spec.has(SyncFlag::Rsync) && !self.may_create_devices() {
            self.report_skipped(entry, kind);
            return true;
        }
        if kind == ItemKind::Symlink && spec.has(SyncFlag::SafeLinks) && is_unsafe(entry.name, entry.content)
        {
            self.report_skipped(entry, kind);
            return true;
        }
        let Some(existing) = existing else { return false };
        let stat = &existing.stat;
        let (theirs, ours) =
            ((entry.header.mtime_s, entry.header.mtime_ns.into()), (stat.st_mtime, stat.st_mtime_nsec));
        match (kind, kind_of(stat)) {
            (ItemKind::Directory, Some(Type::Directory)) => false,
            _ if spec.has(SyncFlag::IgnoreExisting) => true,
            (ItemKind::File, Some(Type::File)) => {
                // The offer that preceded a patch has passed the checks of its size.
                let appends =
                    spec.has(SyncFlag::Append) && is_file(entry) && entry.header.kind != EntryKind::Patched;
                // An earlier attempt that was killed while it appended has left the time of its last write.
                let is_own_time = appends && self.options.placed_since.is_some_and(|since| ours >= since);
                let is_newer = spec.has(SyncFlag::Update)
                    && ours > theirs
                    && !spec.is_same_time(ours, theirs)
                    && !is_own_time;
                // An unchanged file still gets its metadata.
                let is_complete = appends
                    && stat.st_size.unsigned_abs() == entry.header.size
                    && !spec.is_same_time(ours, theirs);
                let is_longer = appends && self.would_shorten(existing, &entry.header);
                // The time and an equal size prove nothing after an interrupted write, and nothing does after a write to
                // another name.
                (is_longer || (is_newer || is_complete) && !is_incomplete(existing))
                    && !self.shared_inodes.is_overwritten_by_other(stat, entry)
            }
            _ => false,
        }
    }

    fn may_create_devices(&self) -> bool {
        let Options { devices, assumes_privilege, fakes_privilege, .. } = self.options;
        devices && (assumes_privilege || fakes_privilege || Capability::Mknod.is_held())
    }

    /// Whether the entry announces a large file that is being written.
    fn is_open(&self, entry: &Entry<'_>) -> bool {
        entry.header.kind == EntryKind::Object && self.path(entry.header.object).is_some()
    }

    /// The outcome of an entry that needs no data.
    fn keep(&mut self, entry: &Entry<'_>) -> EntryOutcome {
        let (object, size) = (entry.header.object, entry.header.size);
        match entry.header.kind {
            EntryKind::Object if !self.options.dry_run => {
                self.objects.settle(object);
                EntryOutcome::Opened(OpenedObject { object, size, opening: Opening::Unchanged })
            }
            EntryKind::DirectoryFinal => EntryOutcome::Duplicate,
            _ => EntryOutcome::Skipped,
        }
    }

    /// Completes the report. `errors` is the number of failures, including the one for exceeding `--max-delete`.
    pub(crate) fn close_report(&mut self, errors: u64) {
        let (report, changes) = (&mut self.sync.report, &mut self.totals.changes);
        report.extend(&std::mem::take(&mut changes.deletion_records));
        report.summary.is_truncated |= changes.lacks_deletion_records;
        report.summary.errors = errors.saturating_sub(report.summary.is_over_max_delete.into());
        report.close();
    }
}

impl SyncState {
    /// Adds an entry to the summary, once.
    fn count(&mut self, entry: &Entry<'_>) {
        if self.counted.len() >= COUNTED_MAX {
            self.counted.clear();
        }
        let is_counted = self.spec.has(SyncFlag::Report) && entry.header.kind != EntryKind::DirectoryFinal;
        if !is_counted || !self.counted.insert(self.hasher.hash_one(entry.name)) {
            return;
        }
        let summary = &mut self.report.summary;
        *match item_kind(entry) {
            ItemKind::File => &mut summary.files,
            ItemKind::Directory => &mut summary.directories,
            ItemKind::Symlink => &mut summary.symlinks,
            ItemKind::Device | ItemKind::Special => &mut summary.specials,
        } += 1;
        if is_file(entry) || entry.header.kind == EntryKind::Symlink {
            summary.total_bytes = summary.total_bytes.saturating_add(entry.header.size);
        }
    }
}

/// These options reveal what the destination has, or change files that belong to other peers without replacing them.
const NEED_READ_ACCESS: [SyncFlag; 4] =
    [SyncFlag::SizeOnly, SyncFlag::KeepDirlinks, SyncFlag::NoImpliedDirs, SyncFlag::Inplace];
const WRITE_ONLY: &str = "a write-only export does not accept options that depend on its files: --update, --existing, \
    --ignore-existing, --size-only, --keep-dirlinks, --no-implied-dirs, --link-dest, --compare-dest, --copy-dest, \
    --append and --inplace";
/// The capacity of a hash table with 2²⁰ buckets, which takes 9 MB.
const COUNTED_MAX: usize = 7 << 17;
const MISSING_BYTES_MAX: usize = 2 * dwcp_abi::wire::LISTS_BYTES_MAX;
