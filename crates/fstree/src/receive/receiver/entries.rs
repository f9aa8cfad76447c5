//! Checks each entry of a pack and dispatches it by kind.
use dwcp_abi::wire::{
    Attribute, Change, Entry, EntryKind, ErrorCode, FLAG_ONLY_ENTRY, ROOT_CHANGED, SkipReason, SyncFlag,
    WARNING_NAME,
};
use dwcp_outcome::{Cause, CauseKind};

use super::{Receiver, Unpacked, error, stop};
use crate::destination::dir_cache::MkdirPolicy;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, Failure, TreeError};
use crate::filters::MergeFiles;
use crate::metadata::mode;
use crate::paths::temp_name::{Escaped, has_temporary, split};
use crate::receive::compare::quick_check::digest;
use crate::receive::compare::resent::RESENT;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::fetch_scope::{DestinationAge, Rejection};
use crate::receive::preview::forecast::Forecast;
use crate::receive::sync::is_device;
use crate::receive::write::large_files::{OpenedObject, Opening};
use crate::receive::write::name_order::Progress;
use crate::receive::write::write_entry::{EntryOutcome, Store};

/// The result of the checks that precede any work on an entry.
pub(super) enum Admission {
    Admitted(IsOnlyEntry),
    /// The entry is a warning from the sender.
    Warning,
    SkippedBySender(SkipReason),
    FailedAtSender,
    Refused(Box<EntryError>),
}

impl Receiver {
    /// Processes one entry, and adds its result to that of its pack.
    pub(super) fn stage_entry(
        &mut self,
        entry: &Entry<'_>,
        admission: Admission,
        unpacked: &mut Unpacked,
    ) -> Result<(), TreeError> {
        let staged_before = self.staged.count;
        let result = match admission {
            Admission::Admitted(sole) => self.entry(entry, sole)?,
            Admission::Warning => {
                if !matches!(
                    entry.header.mode,
                    Attribute::IGNORED_WARNING_MODE | Attribute::BEFORE_SYNC_4_WARNING_MODE
                ) {
                    self.totals.changes.notes.push(dwcp_outcome::entry::read(entry));
                }
                Ok(EntryOutcome::Duplicate)
            }
            Admission::SkippedBySender(reason) => self.skipped_by_sender(entry, reason),
            Admission::FailedAtSender => Ok(EntryOutcome::SenderFailure(Failure::new(
                dwcp_outcome::entry::read(entry),
                entry.name,
                None,
            ))),
            Admission::Refused(entry_error) => Err(*entry_error),
        };
        if !unpacked.is_duplicate {
            self.note_turn(entry, &result, self.staged.count > staged_before);
        }
        if let Ok(EntryOutcome::Postponed) = result {
            self.postponed.push(entry, unpacked.offers, self.objects.count());
        }
        if entry.header.kind == EntryKind::Offered {
            let signed = unpacked.offered.answer(entry.header.object, unpacked.offers, result.as_ref().ok());
            signed.into_iter().for_each(|content| self.reuse.signed.insert(entry.name, content));
            unpacked.offers += 1;
        }
        match result {
            // The entry is counted when its content arrives, or was counted before.
            Ok(EntryOutcome::Wanted(_) | EntryOutcome::NeedsDigest | EntryOutcome::Duplicate) => {}
            Ok(EntryOutcome::Postponed) => {
                unpacked.entries += u64::from(entry.header.kind == EntryKind::Object)
            }
            Ok(EntryOutcome::Stored(bytes)) => {
                // A directory's closing entry does not count as another entry.
                unpacked.entries += u64::from(entry.header.kind != EntryKind::DirectoryFinal);
                unpacked.bytes += bytes;
            }
            Ok(EntryOutcome::Skipped | EntryOutcome::Copied) => {
                unpacked.skipped += 1;
                match entry.header.kind {
                    EntryKind::Offered => unpacked.offered.held.add(entry.header.size),
                    EntryKind::InlineFile => unpacked.sent_needlessly.add(entry.header.size),
                    _ => {}
                }
            }
            Ok(EntryOutcome::Opened(opened)) => {
                unpacked.entries += 1;
                unpacked.opened.push(opened);
            }
            Ok(EntryOutcome::SenderFailure(failure)) => {
                unpacked.lost += 1;
                unpacked.omitted += u64::from(failure.omitted);
                unpacked.failures.push(failure);
            }
            Err(entry_error) => {
                let is_object = entry.header.kind == EntryKind::Object;
                let object = is_object.then_some(entry.header.object);
                if entry_error.stops_job {
                    return Err(error(entry_error, entry.name, object));
                }
                unpacked.lost += u64::from(entry.header.kind != EntryKind::DirectoryFinal);
                unpacked.failures.push(entry_error.of(entry.name, object));
            }
        }
        if self.staged.is_full() {
            let before = unpacked.failures.len() as u64 - unpacked.omitted;
            self.publish_staged(before, &mut unpacked.failures)?;
        }

        Ok(())
    }

    /// For `--in-order`: records whether later entries must wait for this one.
    fn note_turn(&mut self, entry: &Entry<'_>, result: &Result<EntryOutcome, EntryError>, is_staged: bool) {
        let Some(order) = &mut self.waiting.order else { return };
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

    fn refuse_missing_mount(&self, path: &[u8]) -> Result<(), TreeError> {
        let holds = |point: &&Vec<u8>| {
            path.strip_prefix(&point[..]).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
        };
        let Some(point) = self.missing_mounts.iter().find(holds) else { return Ok(()) };
        let text = format!(
            "the file system that was mounted at {} inside the destination is gone; mount it again, or \
             cancel the transfer and start a new one",
            Escaped(point)
        );
        let cause = Cause::new(CauseKind::FileSystemChanged, text).prefixed(ROOT_CHANGED);
        Err(TreeError::Destination(Failure::new(cause, b"", None)))
    }

    /// Rejects an entry that a fetch has not requested. The failure also prevents all deletions.
    fn check_scope(&mut self, entry: &Entry<'_>) -> Result<(), EntryError> {
        let is_new = self.destination.opened().is_none() || self.destination.is_created();
        let age = if is_new { DestinationAge::New } else { DestinationAge::Existing };
        let name = if entry.name.is_empty() { b"destination" } else { entry.name };
        self.scope.admit(entry, age).map_err(|rejection| match rejection {
            Rejection::NotRequested => EntryError::new(ErrorCode::Forbidden, name, NOT_REQUESTED),
            // Every further entry would fail too, and one message explains the fix better.
            Rejection::ExportContents => stop(EntryError::new(ErrorCode::Forbidden, name, EXPORT_CONTENTS)),
        })
    }

    /// Checks an entry and reserves its name. An error stops the job.
    pub(super) fn admit(&mut self, entry: &Entry<'_>) -> Result<Admission, TreeError> {
        let refuse = |entry_error| Ok(Admission::Refused(Box::new(entry_error)));
        let forbid = |text| refuse(EntryError::new(ErrorCode::Forbidden, entry.name, text));
        if entry.header.kind == EntryKind::Failed && entry.name == WARNING_NAME {
            return Ok(Admission::Warning);
        }
        if let Err(entry_error) = self.check_scope(entry) {
            self.is_deletion_barred = true;
            return refuse(entry_error);
        }
        self.refuse_missing_mount(entry.name)?;
        let is_skipped = self.sync.is_enabled && entry.header.kind == EntryKind::Failed;
        let skipped =
            SkipReason::ALL.iter().find(|reason| is_skipped && **reason as u32 == entry.header.mode);
        if skipped != Some(&SkipReason::Missing) {
            self.sent.insert(entry.name, SeenAs::of(entry.header.kind));
        } else if has_temporary(entry.name) {
            return forbid("the peer may not delete this name");
        }
        if let Some(reason) = skipped {
            return Ok(Admission::SkippedBySender(*reason));
        }
        if let Some(kept) =
            self.directories.kept_links.as_mut().filter(|_| entry.header.kind == EntryKind::Symlink)
        {
            kept.note_received(entry.name);
        }
        if entry.name.is_empty() && entry.header.kind == EntryKind::Directory && !self.sync.is_root_implied {
            self.sent.root = true;
            self.protection.root_files = MergeFiles::All;
        }
        if entry.header.kind == EntryKind::Failed {
            return Ok(Admission::FailedAtSender);
        }
        let is_link = entry.header.kind == EntryKind::HardLink;
        if has_temporary(entry.name) || is_link && has_temporary(entry.content) {
            let text = "this name is reserved for incomplete files";
            return forbid(text);
        }
        if entry.header.kind == EntryKind::Symlink && self.backups.leads_through(entry.name) {
            let text =
                "this symbolic link would redirect --backup-dir; exclude it or choose another directory";
            return forbid(text);
        }
        let sole = if entry.header.flags & FLAG_ONLY_ENTRY == 0 { IsOnlyEntry::No } else { IsOnlyEntry::Yes };
        if !self.is_destination_volume(entry, sole) {
            self.destination.admit(entry.header.kind, sole)?;
        }
        self.claim_name(entry, sole).map_or_else(refuse, |()| Ok(Admission::Admitted(sole)))
    }

    /// Processes an admitted entry. The outer error stops the job; the inner one fails only this entry.
    fn entry(
        &mut self,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        let entry = &if self.apparent_policy().owns() {
            Entry { header: self.owner_ids.header(entry), ..*entry }
        } else {
            *entry
        };
        if self.options.delete || self.options.force {
            self.protection.remember_rules(&self.destination, &mut self.directories, split(entry.name).0);
        }
        self.attributes.note_omissions(entry, &mut self.totals.changes.notes);
        let outcome = if self.fake_super.is_some() {
            self.fake_super_entry(entry, sole)
        } else if self.sync.is_enabled {
            self.sync_entry(entry, sole)
        } else {
            self.process(entry, sole)
        }?;
        Ok(outcome.and_then(|outcome| self.defer_node_link(entry).map(|()| outcome)))
    }

    /// Writes an entry that has passed all checks, or simulates that, and counts its change.
    pub(crate) fn process(
        &mut self,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        if !self.counts_changes() {
            return self.apply(entry, sole);
        }
        let forecast = match self.forecast(entry, sole) {
            Ok(Ok(forecast)) => forecast,
            Ok(Err(entry_error)) if self.options.dry_run => return Ok(Err(entry_error)),
            Err(error) if self.options.dry_run => return Err(error),
            // A real run reports the error that it gets when it writes.
            Ok(Err(_)) | Err(_) => Forecast::certain(Some(Change::Replaced)),
        };
        let result = if self.options.dry_run {
            self.dry_run_entry(entry, sole, &forecast)
        } else {
            self.apply(entry, sole)?
        };
        Ok(result.inspect(|done| self.count_entry(entry, &forecast, done)))
    }

    pub(crate) fn apply(
        &mut self,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        if entry.name.is_empty() {
            return self.handle_root_entry(entry).map(Ok);
        }
        // At the second offer of a hard link, its other names are known, and they take precedence over any other file.
        let is_repeated =
            entry.header.kind == EntryKind::Offered && !self.options.checksum && digest(entry).is_some();
        if is_repeated && self.take_other_name(entry) {
            return Ok(Ok(EntryOutcome::Copied));
        }
        let searched = self.searched_tree();
        let may_defer = self.may_defer_files() && sole == IsOnlyEntry::No;
        let target = self.destination.target(&mut self.directories, entry.name, sole)?;
        let directories = &mut self.directories;
        let (sent, backups) = (&mut self.sent, &mut self.backups);
        // An entry must not replace the destination itself.
        let may_remove = |path: &[u8]| {
            sole == IsOnlyEntry::No
                && self.options.replaces_other_types
                && !self.sync.implied.contains(path)
                && !sent.may_have(path, SeenAs::Other)
                && !(self.options.writes_devices && is_device(&*target.root, path))
                && backups.before_directory(&target.root, path)
        };
        let result = match entry.header.kind {
            EntryKind::Directory => {
                let made = MkdirPolicy::Create(self.policy.directory_mode(&entry.header));
                directories
                    .open_replacing(&target.root, target.path, made, may_remove)
                    .map(|_| EntryOutcome::Stored(0))
            }
            EntryKind::DirectoryFinal => {
                // Do not store records that will not be applied.
                let extra = if self.attributes.any() { entry.extra } else { &[] };
                self.dir_metadata_list.push(&entry.header, target.path, extra);
                Ok(EntryOutcome::Stored(0))
            }
            EntryKind::HardLink => self.defer_link(entry, sole),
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
                    let examined = self.examined.as_ref().filter(|examined| examined.parent == parent.serial);
                    if self
                        .resent
                        .take_if(|resent| resent.is_resent(examined, &parent, leaf, entry))
                        .is_some()
                    {
                        self.totals.changes.notes.add(CauseKind::Resent, RESENT);
                    }
                    let mut store = Store {
                        root: &target.root,
                        searched: searched.as_deref(),
                        reuse: &mut self.reuse,
                        may_defer,
                        is_early: self.is_early,
                        postponed: &self.postponed,
                        sent: &self.sent,
                        savings: &mut self.totals.changes.savings,
                        names: &mut self.names,
                        options: &self.options,
                        policy: self.policy,
                        attributes: &self.attributes,
                        volumes: &mut directories.volumes,
                        staged: &mut self.staged,
                        objects: &mut self.objects,
                        waiting: &self.waiting,
                        shared_inodes: &mut self.shared_inodes,
                        examined,
                        removes_sources: self.sync.spec.has(SyncFlag::RemoveSourceFiles),
                    };
                    store.entry(parent, leaf, entry)
                })
            }
        };
        let result = result.map_err(|entry_error| self.backups.failed.take().unwrap_or(entry_error));
        if matches!(result, Ok(EntryOutcome::Wanted(_))) && self.take_other_name(entry) {
            return Ok(Ok(EntryOutcome::Copied));
        }
        Ok(result.map_err(|entry_error| self.destination.named(entry_error, sole)))
    }
}

const NOT_REQUESTED: &str = "the peer sent an entry that was not requested, or that is excluded";
const EXPORT_CONTENTS: &str = "the peer sent a directory's contents instead of the requested name; if the source is \
    the path of an export, end it with a slash";
