//! Decides whether one file, link or object of a pack is kept, requested, staged or opened.
use std::sync::Arc;

use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, ErrorCode, FLAG_ONLY_ENTRY, JobSavings};
use dwcp_compression::apply_patch;
use nix::sys::stat::FileStat;

use super::deferred_rename::DeferredRenames;
use super::held_writes::HeldWrites;
use super::large_files::{Announced, Objects, OpenedObject, Opening};
use super::linked_updates::LinkedUpdates;
use super::staged::{BLOCK_BYTES, JobSettings, NewEntry, Staged};
use super::unwritten::NewKind;
use super::{partial_file, special};
use crate::destination::assembly::{SPOOL_FULL, spool_has_space};
use crate::destination::dir_cache::Directory;
use crate::destination::filesystems::Volumes;
use crate::error::{EntryError, Failure};
use crate::metadata::xattr::Attributes;
use crate::metadata::{Policy, atime};
use crate::paths::regular::open_leaf;
use crate::paths::temp_name::TemporaryNames;
use crate::policies::Policies;
use crate::receive::compare::quick_check::{
    Examined, Known, PATCHED_BYTES_MIN, Same, SmallFile, find_examined, find_touched, is_recent,
};
use crate::receive::compare::shared_inodes::SharedInodes;
use crate::receive::deletion::seen_names::SeenNames;
use crate::receive::postponed::Postponed;
use crate::receive::reuse::Reuse;
use crate::storage::free_space;
use crate::storage::free_space::CHECKED_BYTES_MIN;

/// The result of processing one entry.
pub(crate) enum EntryOutcome {
    Stored(u64),
    /// The existing file was kept.
    Skipped,
    /// The destination had the file's content, under another name or with another mtime, so it was not sent.
    Copied,
    Opened(OpenedObject),
    /// The offered file is missing or differs. Holds its old version if the sender should get a signature.
    Wanted(Option<SmallFile>),
    /// The offered file may exist under another name, so the sender must offer it again with its digest.
    NeedsDigest,
    /// The entry is [staged again later](crate::receive::postponed).
    Postponed,
    /// Another pack has already delivered the entry.
    Duplicate,
    SenderFailure(Failure),
}

impl EntryOutcome {
    /// Whether the entry has needed no write.
    pub(crate) fn is_kept(&self) -> bool {
        matches!(self, Self::Skipped | Self::Opened(OpenedObject { opening: Opening::Unchanged, .. }))
    }
}

/// The parts of a receiver that storing one file needs.
pub(crate) struct Store<'a> {
    /// The directory that entry paths are relative to.
    pub(crate) root: &'a Directory,
    /// The tree in which the content is looked for under other names.
    pub(crate) searched: Option<&'a Directory>,
    pub(crate) reuse: &'a mut Reuse,
    /// The file may be written at the end of the job.
    pub(crate) may_defer: bool,
    /// A pack that precedes the entry's has not arrived.
    pub(crate) is_early: bool,
    pub(crate) postponed: &'a Postponed,
    pub(crate) sent: &'a SeenNames,
    pub(crate) savings: &'a mut JobSavings,
    pub(crate) names: &'a mut TemporaryNames,
    pub(crate) plan: &'a Policies,
    pub(crate) policy: Policy,
    pub(crate) attributes: &'a Attributes,
    pub(crate) volumes: &'a mut Volumes,
    pub(crate) staged: &'a mut Staged,
    pub(crate) objects: &'a mut Objects,
    pub(crate) waiting: &'a mut DeferredRenames,
    pub(crate) held_writes: &'a mut HeldWrites,
    pub(crate) shared_inodes: &'a mut SharedInodes,
    pub(crate) linked_updates: &'a mut LinkedUpdates,
    /// What is already known about the entry's name.
    pub(crate) examined: Option<&'a Examined>,
    /// The sender removes its files once they have arrived.
    pub(crate) removes_sources: bool,
}

impl Store<'_> {
    /// Stores a file, link or object as `leaf` in its directory.
    pub(crate) fn entry(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        if entry.header.kind == EntryKind::InlineFile {
            self.remember_content(entry);
        }
        match entry.header.kind {
            EntryKind::InlineFile if self.keep_existing(&parent, leaf, entry) => Ok(EntryOutcome::Skipped),
            EntryKind::InlineFile => self.inline(parent, leaf, entry),
            EntryKind::Patched => self.patched(parent, leaf, entry),
            EntryKind::Offered if self.keep_existing(&parent, leaf, entry) => Ok(EntryOutcome::Skipped),
            EntryKind::Offered if self.keep_touched(&parent, leaf, entry) => Ok(EntryOutcome::Copied),
            EntryKind::Offered => self.offered(parent, leaf, entry),
            EntryKind::Symlink => {
                self.node(NewEntry { directory: parent, leaf, entry, kind: NewKind::Symlink })
            }
            EntryKind::Object => self.object(parent, leaf, entry),
            EntryKind::Special => {
                let kind = NewKind::Special(special::admit(self.plan, entry)?);
                self.node(NewEntry { directory: parent, leaf, entry, kind })
            }
            EntryKind::Directory
            | EntryKind::DirectoryFinal
            | EntryKind::HardLink
            | EntryKind::Failed
            | EntryKind::StreamEnd => Ok(EntryOutcome::Skipped),
        }
    }

    pub(crate) fn inline(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        self.reclaim_space(&parent, entry.header.size);
        let was_missing = self.examined.is_some_and(|examined| examined.status.is_err());
        if !self.hold_for_room(&parent, entry, was_missing) {
            self.stage(NewEntry { directory: parent, leaf, entry, kind: NewKind::File { was_missing } })?;
        }
        Ok(EntryOutcome::Stored(entry.header.size))
    }

    /// Keeps a file off a nearly full disk until its turn, if the files before it free space when they get their names.
    /// Returns whether it does.
    fn hold_for_room(&mut self, parent: &Directory, entry: &Entry<'_>, was_missing: bool) -> bool {
        // A replacement frees its old version. A new file frees only its source, in a move within the disk.
        let frees_space = if was_missing { self.removes_sources } else { !self.plan.update.overwrites() };
        let frees_at_turn = frees_space && !self.plan.naming.at_end;
        if !frees_at_turn {
            return false;
        }
        let Some(order) = self.waiting.order.as_mut() else { return false };
        if order.is_idle() {
            self.held_writes.early_bytes = 0;
        }
        self.held_writes.early_bytes += entry.header.size + BLOCK_BYTES;
        // A move frees nothing until its open objects are complete, so they may need all the space.
        let reserved_bytes = if self.removes_sources { self.objects.total_bytes() } else { 0 };
        self.held_writes.early_bytes.saturating_add(reserved_bytes) > self.staged.room.budget(parent, 0)
            && self.held_writes.hold(order, entry)
    }

    /// Stores a symlink or special file, unless a job that compares entries has found an equal one.
    fn node(&mut self, new: NewEntry<'_>) -> Result<EntryOutcome, EntryError> {
        let equal = self
            .examined
            .filter(|examined| examined.known == Known::EQUAL)
            .and_then(|examined| examined.status.ok());
        let is_current =
            |stat: &FileStat| stat.st_nlink == 1 && !self.policy.would_change(&new.entry.header, stat);
        let compares = self.plan.quick_check.uses_status()
            || self.plan.quick_check.reads_content()
            || self.plan.quick_check.is_by_caller();
        match equal.filter(|stat| compares && is_current(stat)) {
            Some(stat) if is_recent(&stat) => self.volumes.mark_directory(&new.directory),
            Some(_) => {}
            None => self.stage(new)?,
        }
        Ok(EntryOutcome::Stored(0))
    }

    fn stage(&mut self, new: NewEntry<'_>) -> Result<(), EntryError> {
        self.reuse.check_replaceable(new.entry.name)?;
        let Self { names, plan, policy, attributes, volumes, .. } = self;
        self.staged.push(new, JobSettings { names, plan, policy: *policy, attributes, volumes })
    }

    /// Handles an offered file that is missing or differs: copies it from another name, or requests it.
    fn offered(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        self.reuse_small(&parent, leaf, entry).unwrap_or_else(|| {
            self.staged.requested += 1;
            let old =
                self.old_version(&parent, leaf, entry).or_else(|| self.find_stand_in(&parent, leaf, entry));
            Ok(EntryOutcome::Wanted(old))
        })
    }

    /// The old version to send a signature of. A file that has changed since the job began may keep changing, as a log
    /// does, so later attempts request it whole.
    fn old_version(&self, parent: &Directory, leaf: &[u8], entry: &Entry<'_>) -> Option<SmallFile> {
        if !self.plan.reuse.patches || entry.header.size < PATCHED_BYTES_MIN as u64 {
            return None;
        }
        let since = self.plan.quick_check.placed_since;
        SmallFile::examined(self.examined, parent, leaf)
            .filter(|old| old.size >= PATCHED_BYTES_MIN)
            .filter(|old| since.is_none_or(|since| !old.has_changed_since(since)))
    }

    fn patched(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        let old = self.patched_file(&parent, leaf, entry);
        let content = patched_content(self.plan, self.reuse.signed.get(entry.name), old, entry)?;
        let header = EntryHeader { kind: EntryKind::InlineFile, size: content.len() as u64, ..entry.header };
        let whole = Entry { header, name: entry.name, extra: entry.extra, content: &content };
        self.inline(parent, leaf, &whole)
    }

    fn object(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        let (object, size) = (entry.header.object, entry.header.size);
        let opened = |opening| Ok(EntryOutcome::Opened(OpenedObject { object, size, opening }));
        if let Some(opening) = self.objects.known(&entry.header, entry.name)? {
            return opened(opening);
        }
        if self.keep_existing(&parent, leaf, entry) {
            self.objects.settle(object);
            return opened(Opening::Unchanged);
        }
        if self.objects.count() + self.postponed.object_count() >= self.objects.count_max {
            let text =
                format!("the limit of {} open large files per transfer is reached", self.objects.count_max);
            return Err(EntryError::new(ErrorCode::Busy, entry.name, &text));
        }
        if self.must_wait_for_room(&parent, &entry.header) {
            return Ok(EntryOutcome::Postponed);
        }
        self.reuse.check_replaceable(entry.name)?;
        let volume = parent.volume;
        let spool = self.objects.spool.for_destination(&parent, self.volumes);
        let spool =
            spool.map_err(|errno| EntryError::system(errno, "open the spool directory", entry.name))?;
        let is_spooled = spool.is_some() && !self.objects.spool.is_temp_dir();

        let announced = Announced {
            entry,
            leaf,
            is_persistent: self.volumes.is_persistent(spool.as_ref().unwrap_or(&parent).volume),
            directory: Arc::clone(&parent),
            spool,
            mode: partial_file::creation_mode(&parent, self.policy, &entry.header),
            wants_baseline: self.plan.reuse.baselines,
        };
        let created = self.objects.create(self.names, announced);
        let opening = created.map_err(|errno| EntryError::storage(errno, "create it", entry.name, volume))?;
        // A file that is moved needs no space.
        if let Opening::Write(open_partial) = &opening
            && !self.reuse_large(&parent, leaf, entry)
        {
            let held: u64 = open_partial.held.iter().map(|(start, end)| end - start).sum();
            let missing = free_space::needed(size, entry.extra).unwrap_or(size).saturating_sub(held);
            self.reclaim_space(&parent, missing);
            // A write that runs out of space ends the whole attempt, so files for another disk are checked at any size.
            let checked_min = if volume.is_root() { CHECKED_BYTES_MIN } else { 1 };
            let lack = if is_spooled {
                (!spool_has_space(&open_partial.file, missing)).then(|| SPOOL_FULL.to_owned())
            } else {
                self.objects.free_space.lacking(&open_partial.file, size, held, checked_min, entry.extra)
            };
            if let Some(lack) = lack {
                self.reuse.forget(object);
                match self.objects.take(object) {
                    // A file without a map would count as held when it is reopened, and would not be checked again.
                    Some(open) if self.plan.quick_check.is_by_caller() && held == 0 => {
                        open.discard(self.names)
                    }
                    Some(open) => open.leave(self.names),
                    None => {}
                }
                let entry_error = EntryError::new(ErrorCode::NoSpace, entry.name, &lack);
                // If a resumed file lacks space, the job stops. Otherwise new files would use up any space that is
                // freed for the resumed file. This does not apply to a file on another disk, which does not compete
                // with them.
                return Err(EntryError { stops_job: held > 0 && volume.is_root(), ..entry_error });
            }
        }
        opened(opening)
    }

    /// Whether an object is opened only when others are complete. The first one never waits.
    fn must_wait_for_room(&mut self, parent: &Directory, header: &EntryHeader) -> bool {
        if self.objects.count() == 0 || header.flags & FLAG_ONLY_ENTRY != 0 {
            return false;
        }
        // The sender does not know this node's limit on open files.
        if self.objects.count() >= self.objects.open_max || self.postponed.precedes(header.object) {
            return true;
        }
        let incomplete_bytes = self.objects.total_bytes().saturating_add(header.size);
        self.plan.space.postpones_objects && incomplete_bytes > self.staged.room.budget(parent, header.size)
    }

    /// Keeps the existing file if it matches the entry, and updates its metadata. Returns whether it was kept.
    fn keep_existing(&mut self, parent: &Arc<Directory>, leaf: &[u8], entry: &Entry<'_>) -> bool {
        find_examined(self.plan, self.examined, parent, leaf, entry)
            .is_some_and(|same| self.keep(same, parent, leaf, entry))
    }

    /// As [`Store::keep_existing`], for a file that differs from an offer with a digest only in its metadata.
    fn keep_touched(&mut self, parent: &Arc<Directory>, leaf: &[u8], entry: &Entry<'_>) -> bool {
        let touched = self.examined.and_then(|examined| find_touched(self.plan, examined));
        let is_kept = touched.is_some_and(|same| self.keep(same, parent, leaf, entry));
        if is_kept {
            self.savings.matched += entry.header.size;
        }
        is_kept
    }

    fn keep(&mut self, same: Same, parent: &Arc<Directory>, leaf: &[u8], entry: &Entry<'_>) -> bool {
        if !self.shared_inodes.claim(&same.stat, entry, self.policy, self.attributes) {
            return false;
        }
        let header = parent.as_stored(&entry.header, &same.stat);
        let may_change =
            self.attributes.any() && !same.known.attributes || self.policy.would_change(&header, &same.stat);
        let is_recent = is_recent(&same.stat);
        // Another program may have written a recent file without flushing it, and it is about to be the only copy.
        if is_recent && self.removes_sources || may_change && self.volumes.uses_syncfs(parent.volume) {
            self.volumes.mark(parent);
        } else if is_recent {
            // The process that renamed the file may have been killed before the rename was durable.
            self.volumes.mark_directory(parent);
        }
        if same.would_alter_other_names(self.plan, self.policy, self.attributes, parent, leaf, entry) {
            // An order does not offer the file again after a restart, so its update cannot wait. A file that cannot be read
            // cannot be copied. Both are written again.
            return !self.plan.quick_check.is_by_caller()
                && open_leaf(&**parent, leaf).is_ok()
                && self.linked_updates.push(&same, entry);
        }
        // A file that cannot be updated is sent instead, so only updates that are very likely to succeed run in the
        // background. Other names of the file would see them too late.
        let owner = Some((parent.volume, same.stat.st_uid));
        let is_likely = self.staged.updatable == owner && same.stat.st_mode & 0o400 != 0;
        if may_change && is_likely && same.stat.st_nlink == 1 && !self.removes_sources {
            let kind = NewKind::Kept(Box::new(same));
            return self.stage(NewEntry { directory: Arc::clone(parent), leaf, entry, kind }).is_ok();
        }
        let unset = same.finish(self.policy, self.attributes, parent, leaf, entry);
        if unset.is_some_and(|unset| !unset.is_refused)
            && self.policy.for_kept(&same.stat).would_change(&header, &same.stat)
        {
            self.staged.updatable = owner;
        }
        if unset.is_some() {
            atime::set_by_name(parent, leaf, entry.extra);
        }
        unset.inspect(|unset| self.volumes.refused.add(*unset, entry.name)).is_some()
    }
}

/// Applies a delta to the content that was `signed`, or else to the existing file. If that content is no longer in memory
/// and the file has changed, the job must be retried.
pub(crate) fn patched_content(
    plan: &Policies,
    signed: Option<&[u8]>,
    old: Option<SmallFile>,
    entry: &Entry<'_>,
) -> Result<Vec<u8>, EntryError> {
    if !plan.reuse.patches {
        return Err(EntryError::new(ErrorCode::Protocol, entry.name, "unexpected delta entry"));
    }
    if let Some(Ok(Some(made))) = signed.map(|signed| apply_patch(entry.content, signed)) {
        return Ok(made);
    }
    let old = old.and_then(|old| old.read()).unwrap_or_default();
    let made = apply_patch(entry.content, &old);
    let made = made.map_err(|error| EntryError::new(ErrorCode::Protocol, entry.name, &error.to_string()))?;
    made.ok_or_else(|| EntryError {
        stops_job: true,
        ..EntryError::new(ErrorCode::Again, entry.name, CHANGED)
    })
}

const CHANGED: &str = "changed at the destination while its delta was in transit: the job is retried";
