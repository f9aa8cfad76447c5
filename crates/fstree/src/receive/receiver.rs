//! The receiver, which turns packs into a tree. Nothing is visible under its final name before it is complete, verified
//! and durable, and nothing outside the root is ever opened.
mod entries;
mod groups;
mod publishing;

use super::compare::name_collision::ClaimedDirectory;
use super::compare::offer_reply::Offered;
use super::compare::quick_check::Examined;
use super::compare::resent::ResentFiles;
use super::compare::shared_inodes::SharedInodes;
use super::deletion::backups::Backups;
use super::deletion::limit::PlannedDeletions;
use super::deletion::protection::Protection;
use super::deletion::seen_names::SeenNames;
use super::deletion::spellings::Spellings;
use super::fetch_scope::FetchScope;
use super::number_set::NumberSet;
use super::postponed::{Due, Postponed};
use super::preview::directories_before::DirectoriesBefore;
use super::preview::tally::Tally;
use super::reuse::Reuse;
use super::sync::{FakeSuper, SyncState};
use super::write::deferred_rename::DeferredRenames;
use super::write::hard_links::Links;
use super::write::large_files::{IncomingFile, Objects, OpenedObject};
use super::write::name_order::NameOrder;
use super::write::rename_into_place::RenameContext;
use super::write::staged::Staged;
use crate::changes::Changes;
use crate::destination::dir_cache::Directories;
use crate::destination::target::{Destination, IsOnlyEntry, Root};
use crate::error::{EntryError, Failure, Failures, TreeError};
use crate::filters::Filters;
use crate::metadata::dir_metadata::DirMetadata;
use crate::metadata::owners::OwnerIds;
use crate::metadata::xattr::Attributes;
use crate::metadata::{Policy, may_chown};
use crate::options::Options;
use crate::paths::temp_name::TemporaryNames;
use crate::storage::extents::sparse_record;
use dwcp_abi::wire::{EntryHeader, EntryKind, ErrorCode, open_pack};
use dwcp_engine::Files;
use dwcp_outcome::{Cause, CauseKind};
use std::path::Path;

/// The result of unpacking one pack.
#[derive(Debug, Default)]
pub struct Unpacked {
    /// Entries that were stored, and announced objects.
    pub entries: u64,
    /// Bytes of the pack's content that were stored.
    pub bytes: u64,
    /// Entries that were skipped because the destination already had them.
    pub skipped: u64,
    /// The skipped files whose content was in the pack.
    pub sent_needlessly: Files,
    /// Announced objects, including repeated announcements.
    pub opened: Vec<OpenedObject>,
    /// Entries that failed here or at the sender.
    pub failures: Vec<Failure>,
    /// The number of `failures` that the sender skipped on purpose. They are reported but are not errors.
    pub omitted: u64,
    /// Failed entries that are in neither `entries` nor `skipped`. A later failure of a counted entry is not included.
    pub lost: u64,
    /// The reply to the pack's offers.
    pub offered: Offered,
    /// The number of those offers.
    offers: usize,
    /// The pack has arrived before.
    is_duplicate: bool,
}

/// The totals of a finished job. Duplicate packs count twice.
#[derive(Debug, Default)]
pub struct Totals {
    /// Entries in place.
    pub entries: u64,
    /// Objects committed.
    pub objects: u64,
    /// Bytes in place, objects included.
    pub bytes: u64,
    /// Entries that were skipped.
    pub skipped: u64,
    /// Entries that failed in any call.
    pub failed: u64,
    /// The number of those that failed in [`Receiver::finish`].
    pub failed_at_end: u64,
    /// The first 100 failures of [`Receiver::finish`].
    pub failures: Vec<Failure>,
    /// Notes and deletions; other changes only in a dry run or after [`Receiver::count_changes`].
    pub changes: Changes,
}

/// Builds a tree from packs. If it is dropped before [`Receiver::finish`], it keeps the partial files that the next
/// attempt can resume. [`Receiver::abandon`] removes those too.
#[derive(Debug)]
pub struct Receiver {
    pub(crate) destination: Destination,
    pub(crate) names: TemporaryNames,
    pub(crate) options: Options,
    pub(crate) policy: Policy,
    pub(crate) fake_super: Option<FakeSuper>,
    pub(crate) directories: Directories,
    /// What the destination has under the name of the entry that is being processed.
    pub(crate) examined: Option<Examined>,
    pub(crate) staged: Staged,
    pub(crate) objects: Objects,
    pub(crate) dir_metadata_list: DirMetadata,
    /// Entries that replace non-empty directories when the job ends.
    pub(crate) waiting: DeferredRenames,
    pub(crate) backups: Backups,
    pub(crate) planned: PlannedDeletions,
    /// Mount points below the destination that were mounted in an earlier attempt and are not mounted now.
    missing_mounts: Vec<Vec<u8>>,
    /// The header and records of the source directory, if its contents are sent.
    pub(crate) root_entry: Option<(EntryHeader, Vec<u8>)>,
    pub(crate) claimed_directory: ClaimedDirectory,
    /// Finds missing files under other names.
    pub(crate) reuse: Reuse,
    /// The names that the peer may send.
    scope: FetchScope,
    /// The job's filters. Excluded names are not deleted.
    pub(crate) protection: Protection,
    pub(crate) sent: SeenNames,
    /// The number of failures that forbid deletion, because the source may have entries that did not arrive.
    pub(crate) errors: u64,
    /// One of those failures forbids deletion even with `--ignore-errors`.
    pub(crate) is_deletion_barred: bool,
    /// The first entry that failed for lack of space.
    pub(crate) no_space: Option<Failure>,
    /// See [`Receiver::free_space_if_full`].
    pub(crate) frees_space: bool,
    /// Hard links that are created when the job ends.
    pub(crate) links: Links,
    pub(crate) attributes: Attributes,
    pub(crate) owner_ids: OwnerIds,
    pub(crate) shared_inodes: SharedInodes,
    pub(crate) directories_before: DirectoriesBefore,
    pub(crate) tally: Tally,
    /// Present until the job has noted that it resends unchanged files.
    pub(crate) resent: Option<ResentFiles>,
    pub(crate) sync: SyncState,
    pub(crate) totals: Totals,
    /// The numbers of the packs that have arrived.
    pub(crate) packs: NumberSet,
    /// A pack that precedes the current one has not arrived.
    is_early: bool,
    pub(crate) postponed: Postponed,
    /// Failures that the end of the job reports.
    pub(crate) late_failures: Failures,
    pub(crate) is_finishing: bool,
    pub(crate) has_delayed: bool,
}

impl Receiver {
    /// Creates a receiver for `root`. `tag` distinguishes this job's temporary files from those of other jobs, and is
    /// the same in every attempt.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the destination cannot be used.
    pub fn open(root: Root, tag: [u8; 8], options: Options) -> Result<Self, TreeError> {
        let mut directories = Directories::new(options.directories_max);
        directories.volumes.is_dry_run = options.dry_run;
        directories.volumes.unannounced_tag = Some(u64::from_be_bytes(tag));
        let is_blind = options.dry_run && options.write_only;
        let reuse = Reuse::new(!options.write_only && matches!(root, Root::Export { .. }));
        let mut destination =
            Destination::find(if is_blind { root.whole() } else { root }, &mut directories)?;
        if !options.write_only {
            destination.inspect_outside_link();
        }
        if let Some(since) = options.placed_since.filter(|_| !options.dry_run) {
            destination.claim_since(since);
        }
        let mut totals = Totals::default();
        let mut options = if options.write_only { options.for_write_only() } else { options };
        totals.changes.hides_names = options.write_only;
        if is_blind {
            totals.changes.notes.add(CauseKind::WriteOnly, UNSEEN);
        }
        let fake_super = FakeSuper::take_from(&mut options);
        if options.owner && !options.assumes_privilege && !may_chown() {
            totals.changes.notes.add(CauseKind::OwnersNotKept, NO_OWNERS);
            (options.owner, options.special_bits) = (false, false);
        }
        let marks_replacements = options.hard_links && (options.dry_run || options.delete);
        // Counting hard links takes a second record for each file that is written.
        let mut sent = SeenNames::new(options.names_max << u32::from(marks_replacements));
        if options.dry_run {
            sent.spellings = Spellings::for_dry_run();
        }
        Ok(Self {
            destination,
            names: TemporaryNames::new(tag),
            options,
            policy: Policy::new(options.special_bits, options.owner, options.group),
            directories,
            fake_super,
            examined: None,
            staged: Staged::default(),
            objects: Objects::new(&options),
            dir_metadata_list: DirMetadata::new(options.dir_metadata_memory_max),
            waiting: DeferredRenames::default(),
            backups: Backups::default(),
            planned: PlannedDeletions::default(),
            missing_mounts: Vec::new(),
            root_entry: None,
            claimed_directory: ClaimedDirectory::default(),
            reuse,
            scope: FetchScope::default(),
            protection: Protection::default(),
            sent,
            errors: 0,
            is_deletion_barred: false,
            no_space: None,
            frees_space: false,
            links: Links::new(LINKS_MEMORY_MAX),
            attributes: Attributes::new(options.xattrs, options.acls),
            owner_ids: OwnerIds::default(),
            shared_inodes: SharedInodes::new(options.hard_links),
            directories_before: DirectoriesBefore::default(),
            tally: Tally::default(),
            resent: None,
            sync: SyncState::default(),
            packs: NumberSet::default(),
            is_early: false,
            postponed: Postponed::default(),
            late_failures: Failures::default(),
            is_finishing: false,
            has_delayed: false,
            totals,
        })
    }

    /// Adds a note to the job's result.
    pub fn note(&mut self, kind: CauseKind, reason: &str) {
        self.totals.changes.notes.add(kind, reason);
    }

    /// Lets the peer set `security.capability` and `trusted.*` if the job preserves extended attributes.
    pub fn allow_privileged_attributes(&mut self) {
        self.attributes.allow_privileged();
    }

    /// Lets the peer set `trusted.*` and labels such as `security.selinux` if the job preserves extended attributes.
    pub fn allow_security_labels(&mut self) {
        self.attributes.allow_labels();
    }

    /// Rejects entries outside the requested names.
    #[must_use]
    pub fn with_scope(mut self, scope: FetchScope) -> Self {
        self.scope = scope;
        self
    }

    /// Stops the job if an entry arrives for one of these mount points, which are relative to the destination.
    #[must_use]
    pub fn avoiding(mut self, missing_mounts: Vec<Vec<u8>>) -> Self {
        self.missing_mounts = missing_mounts;
        self
    }

    /// Protects names that the job's filters exclude from deletion.
    #[must_use]
    pub fn with_filters(mut self, filters: Filters) -> Self {
        self.attributes.filter = filters.attributes();
        self.protection.set_filters(filters, &self.destination);
        self
    }

    /// Uses the state directory for records that exceed their memory limit, and to assemble large files for a
    /// destination that accepts only sequential writes. Call this after [`Receiver::with_sync`].
    #[must_use]
    pub fn spilling_to(mut self, state: &Path) -> Self {
        self.dir_metadata_list.records.spill_to(state);
        self.links.spill_to(state);
        self.reuse.spill_to(state);
        self.sent.spill_to(state);
        self.waiting.spill_to(state);
        self.tally.deferred.spill_to(state);
        self.directories_before.spill_to(state);
        self.directories.kept_links.iter_mut().for_each(|kept| kept.spill_to(state));
        self.shared_inodes.spill_to(state);
        self.sync.link_changes.spill_to(state);
        self.sync.received_nodes.spill_to(state);
        self.objects.spool.set_state_directory(state);
        self
    }

    /// Runs [`Receiver::stage`] and then [`Receiver::publish`]. The same pack may be unpacked again at any time.
    ///
    /// # Errors
    /// Those of the two steps.
    pub fn unpack(&mut self, pack: &[u8]) -> Result<Unpacked, TreeError> {
        let mut unpacked = self.stage(pack, None)?;
        unpacked.failures.extend(self.publish()?);
        Ok(unpacked)
    }

    /// Starts writing a pack's entries. They are in place only after [`Receiver::publish`], which reports the errors of
    /// the writes, and can flush many packs for the cost of one. `checksum` is the CRC-32C of exactly
    /// these bytes, if the caller has it.
    ///
    /// # Errors
    /// [`TreeError::Damaged`] if the digest does not match; nothing has changed then. [`TreeError::Malformed`] if the
    /// pack is invalid, and [`TreeError::Destination`] if no further entry can be stored. Both remove all staged files,
    /// including those of earlier packs, unless the cause is a lack of space: complete files can then still be
    /// published.
    pub fn stage(&mut self, pack: &[u8], checksum: Option<u32>) -> Result<Unpacked, TreeError> {
        self.stage_numbered(self.packs.first_missing(), pack, checksum)
    }

    /// As [`Receiver::stage`], for packs that may arrive out of order. The caller must then call
    /// [`Receiver::stage_postponed`].
    ///
    /// # Errors
    /// As for [`Receiver::stage`].
    pub fn stage_numbered(
        &mut self,
        number: u64,
        pack: &[u8],
        checksum: Option<u32>,
    ) -> Result<Unpacked, TreeError> {
        let (digest, entries) = open_pack(pack)?;
        if digest.is_some_and(|digest| !self.options.digest_kind.is_of_pack(digest, entries, checksum)) {
            return Err(TreeError::Damaged);
        }
        let mut unpacked = Unpacked::default();
        let is_gone = self.destination.reset_if_removed(&mut self.directories);
        if is_gone && self.totals.entries + self.totals.objects + self.totals.skipped > 0 {
            unpacked.failures.push(EntryError::new(ErrorCode::Changed, b"destination", GONE).of(b"", None));
        }
        unpacked.is_duplicate = self.packs.contains(number);
        self.is_early = number > self.packs.first_missing();
        self.packs.insert(number);
        self.waiting
            .order
            .iter_mut()
            .for_each(|order| order.current_pack = (!unpacked.is_duplicate).then_some(number));
        let result = self.stage_entries(entries, &mut unpacked);
        self.waiting.order.iter_mut().for_each(|order| order.current_pack = None);
        self.is_early = false;
        self.postponed.end_pack(number, &mut unpacked.offered);
        self.end_staging(result, &mut unpacked).map(|()| unpacked)
    }

    /// Stages some postponed entries that need not wait any longer, if there are any. An error that stops the job is
    /// returned by the next publication, or at the end.
    pub fn stage_postponed(&mut self) -> Option<Unpacked> {
        let Due { entries, reply } = self.postponed.next(self.packs.first_missing(), self.objects.count())?;
        let mut unpacked = Unpacked { offered: reply, ..Unpacked::default() };
        let result = entries.iter().try_for_each(|(place, entry)| {
            unpacked.offers = *place;
            self.stage_entry(&entry.entry(), entries::Admission::Admitted(IsOnlyEntry::No), &mut unpacked)
        });
        // An object was counted with its pack.
        unpacked.entries = 0;
        if let Err(TreeError::Destination(failure) | TreeError::Entry(failure)) =
            self.end_staging(result, &mut unpacked)
        {
            // The sender waits for the reply about an object.
            let object = entries
                .first()
                .map(|(_, entry)| entry.entry().header)
                .filter(|header| header.kind == EntryKind::Object);
            unpacked.failures.push(Failure { object: object.map(|header| header.object), ..failure.clone() });
            self.staged.losses.fatal.get_or_insert(failure);
        }
        Some(unpacked)
    }

    fn end_staging(
        &mut self,
        result: Result<(), TreeError>,
        unpacked: &mut Unpacked,
    ) -> Result<(), TreeError> {
        self.staged.start_writes();
        unpacked.offered.close();
        self.totals.failed += unpacked.failures.len() as u64;
        self.errors += unpacked.failures.len() as u64 - unpacked.omitted;
        self.sync.report.summary.vanished += unpacked.omitted;
        self.sync.report.flush();
        self.note_no_space(&unpacked.failures);
        if result.as_ref().is_err_and(|error| error.code() != ErrorCode::NoSpace) {
            self.staged.discard(&self.names);
            self.tally.discard_staged();
        }
        // The rest of the pack is lost, so no later entry may get its name.
        result.inspect_err(|_| self.waiting.order.iter_mut().for_each(NameOrder::halt))?;
        self.totals.entries += unpacked.entries;
        self.totals.bytes += unpacked.bytes;
        self.totals.skipped += unpacked.skipped;
        self.advance_order();
        Ok(())
    }

    /// Makes every staged file durable, then renames it. Returns the entries for which that failed.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the flush fails; all staged files are then removed. The same error is
    /// returned if the destination is full or read-only; the complete files are then in place.
    pub fn publish(&mut self) -> Result<Vec<Failure>, TreeError> {
        let mut failures = Vec::new();
        let published = self.publish_staged(0, &mut failures);
        self.totals.failed += failures.len() as u64;
        self.errors += failures.len() as u64;
        self.note_no_space(&failures);
        self.subtract_losses();
        published.map(|()| failures)
    }

    /// Puts an object in place after all of its bytes were written and verified.
    ///
    /// # Errors
    /// [`TreeError::Entry`] or [`TreeError::Destination`]. The object is closed and may be announced again. Its file is
    /// removed, unless the cause is a lack of space; then it stays for the next attempt.
    pub fn commit(&mut self, object: u64) -> Result<(), TreeError> {
        self.commit_object(object).inspect(|()| self.advance_order())
    }

    pub(crate) fn advance_order(&mut self) {
        if !self.is_finishing {
            self.take_turns();
        }
    }

    fn commit_object(&mut self, object: u64) -> Result<(), TreeError> {
        self.reuse.forget(object);
        if let Some(committed) = self.commit_in_place(object) {
            return committed;
        }
        let Some(open) = self.objects.take(object) else {
            if self.objects.is_settled(object) {
                return Ok(());
            }
            let text = format!("object {object} was never announced");
            let failure = Failure::new(Cause::new(ErrorCode::Protocol, text), b"", Some(object));
            return Err(TreeError::Entry(failure));
        };
        let pending = self.tally.take_object(object);
        let mut replacing = RenameContext {
            errors: self.errors_against_deletion(0),
            root: self.destination.opened(),
            directories: &mut self.directories,
            sent: &mut self.sent,
            protection: &self.protection,
            names: &self.names,
            options: &self.options,
            changes: &mut self.totals.changes,
            waiting: &mut self.waiting,
            backups: &mut self.backups,
            planned: &mut self.planned,
        };
        match open.commit(self.policy, &self.attributes, &mut replacing) {
            Ok(size) => {
                self.objects.settle(object);
                self.totals.objects += 1;
                self.totals.bytes += size;
                if let Some(pending) = pending {
                    self.count(pending);
                }
                Ok(())
            }
            Err(entry_error) => {
                self.totals.failed += 1;
                self.errors += 1;
                if entry_error.cause.code() == ErrorCode::NoSpace {
                    open.leave_whole(&self.names);
                } else {
                    open.discard(&self.names);
                }
                Err(error(entry_error, &open.path, Some(object)))
            }
        }
    }

    /// Closes an object without removing its partial file. Announcing the object again reopens it.
    pub fn close(&mut self, object: u64) {
        self.sync.in_place.0.remove(&object);
        if let Some(open) = self.objects.take(object) {
            open.leave(&self.names);
        }
    }

    /// The path of an object that is open.
    pub fn path(&self, object: u64) -> Option<&[u8]> {
        self.objects.path(object).or_else(|| Some(&self.sync.in_place.0.get(&object)?.path))
    }

    /// Whether the sender has offered a sparse digest for an open object.
    pub fn offers_sparse_digest(&self, object: u64) -> bool {
        self.objects.incoming(object).is_some_and(|incoming| sparse_record(incoming.extra).is_some())
    }

    /// Describes an open object for the baseline search, if the job uses baselines.
    pub fn incoming_file(&self, object: u64) -> Option<IncomingFile<'_>> {
        if self.options.baselines { self.objects.incoming(object) } else { None }
    }

    /// Removes the partial file of an object that has failed, and returns its path if it had one. The job then deletes
    /// nothing, even if the object was never opened.
    pub fn discard(&mut self, object: u64) -> Option<Vec<u8>> {
        self.errors += 1;
        self.remove_object(object)
    }

    /// As [`Receiver::discard`], for an object that was removed at the source. That is not a failure, so deletion stays
    /// allowed.
    pub fn leave_out(&mut self, object: u64) -> Option<Vec<u8>> {
        self.sync.report.summary.vanished += 1;
        self.remove_object(object).inspect(|path| self.waiting.settle(path, None))
    }

    pub(crate) fn remove_object(&mut self, object: u64) -> Option<Vec<u8>> {
        self.reuse.forget(object);
        if let Some(open) = self.sync.in_place.0.remove(&object) {
            if let Some(appender) = &open.appender {
                appender.roll_back();
            }
            return Some(open.path.clone());
        }
        let Some(open) = self.objects.take(object) else { return self.postponed.remove(object) };
        self.tally.take_object(object);
        open.discard(&self.names);
        Some(open.path)
    }

    /// Adds the note about metadata that the destination refused to set.
    pub(crate) fn note_refused_metadata(&mut self) {
        let (refused, notes) = (&self.directories.volumes.refused, &mut self.totals.changes.notes);
        if self.options.write_only { refused.report_without_details(notes) } else { refused.report(notes) }
    }

    /// Borrows the parts that give a file its final name.
    pub(crate) fn replacing(&mut self) -> RenameContext<'_> {
        let errors = self.errors_against_deletion(0);
        let Self {
            destination,
            directories,
            sent,
            protection,
            names,
            options,
            totals,
            waiting,
            backups,
            planned,
            ..
        } = self;
        let (root, changes) = (destination.opened(), &mut totals.changes);
        RenameContext {
            root,
            directories,
            sent,
            protection,
            names,
            options,
            errors,
            changes,
            waiting,
            backups,
            planned,
        }
    }

    fn note_no_space(&mut self, failures: &[Failure]) {
        if self.no_space.is_none() {
            self.no_space = failures.iter().find(|failure| failure.code == ErrorCode::NoSpace).cloned();
        }
    }

    /// `before` is the number of failures that are not yet in `errors`.
    fn publish_staged(&mut self, before: u64, failures: &mut Vec<Failure>) -> Result<(), TreeError> {
        let mut replacing = RenameContext {
            errors: self.errors_against_deletion(before),
            root: self.destination.opened(),
            directories: &mut self.directories,
            sent: &mut self.sent,
            protection: &self.protection,
            names: &self.names,
            options: &self.options,
            changes: &mut self.totals.changes,
            waiting: &mut self.waiting,
            backups: &mut self.backups,
            planned: &mut self.planned,
        };
        let flushed = self.staged.publish(&mut replacing, failures);
        if flushed.is_ok() {
            self.count_published(failures);
            self.advance_order();
        }
        flushed.map_err(|errno| {
            self.tally.discard_staged();
            // The kernel reports the error only once. A later flush would succeed and publish files that are not on
            // disk.
            self.staged.discard(&self.names);
            error(stop(EntryError::system(errno, "flush to disk", b"destination")), b"", None)
        })?;
        self.check_losses()
    }
}

pub(crate) fn stop(entry_error: EntryError) -> EntryError {
    EntryError { stops_job: true, ..entry_error }
}

pub(crate) fn error(entry_error: EntryError, path: &[u8], object: Option<u64>) -> TreeError {
    if entry_error.stops_job {
        TreeError::Destination(entry_error.of(path, object))
    } else {
        TreeError::Entry(entry_error.of(path, object))
    }
}

/// Memory for about 130,000 hard links. Further ones spill to a file.
const LINKS_MEMORY_MAX: usize = 16 << 20;
const GONE: &str =
    "the destination was removed while the job ran, with the files received until then; send them again";
const UNSEEN: &str =
    "the export is write-only, so every entry is counted as new and deletions are not listed";
const NO_OWNERS: &str = "owners are not kept: dwcp-dataplane may not change file owners; run \
    `sudo dwcp grant --owners` on the receiving node, or omit --owner";

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_abi::codec::Encoded as _;
    use dwcp_abi::wire::{Entry, EntryKind};

    fn file(name: &[u8]) -> Vec<u8> {
        let header = EntryHeader {
            name_length: name.len() as u16,
            mode: 0o644,
            size: name.len() as u64,
            ..EntryHeader::bare(EntryKind::InlineFile)
        };
        let mut bytes = vec![0; 200];
        let length = Entry { header, name, extra: b"", content: name }.encode(&mut bytes).unwrap();
        bytes.truncate(length);
        bytes
    }

    /// An earlier attempt may have renamed the file and been killed before it flushed the directory.
    #[test]
    fn skipped_recent_file_is_flushed_before_the_job_ends() {
        let space = tempfile::tempdir().unwrap();
        std::fs::write(space.path().join("there"), "there").unwrap();
        let destination = space.path().as_os_str().as_encoded_bytes().to_vec();
        let options = Options { checksum: true, ..Options::default() };
        let mut receiver = Receiver::open(Root::Local { destination }, [1; 8], options).unwrap();
        receiver.directories.volumes.keep_all();
        let mut unpacked = Unpacked::default();
        receiver.stage_entries(&file(b"there"), &mut unpacked).unwrap();
        assert_eq!((unpacked.entries, unpacked.skipped), (0, 1));
        assert!(!receiver.directories.volumes.is_flushed());
        receiver.finish().unwrap();
    }
}
