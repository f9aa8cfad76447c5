//! Stages a pack in groups of entries, so that the job's thread seldom waits for a single call. For each group it
//! 1. opens the existing directories concurrently,
//! 2. checks the entries in order,
//! 3. creates the missing directories of the admitted entries concurrently,
//! 4. examines their names concurrently, at the destination and in each basis,
//! 5. opens the partial files of the objects concurrently, and
//! 6. decides about the entries in order, so that the result and the report do not depend on timing.
use std::collections::HashMap;
use std::sync::Arc;

use dwcp_abi::wire::{Entry, EntryKind, FLAG_ONLY_ENTRY, Pack, SyncFlag};
use dwcp_sys::limits;

use super::entries::Admission;
use super::{Receiver, Unpacked};
use crate::destination::descriptors::Permit;
use crate::destination::dir_cache::{Ahead, Directories, Purpose, WantedDirectories};
use crate::error::TreeError;
use crate::metadata::entry_extensions::ExtraList;
use crate::paths::regular::is_regular;
use crate::paths::temp_name::split;
use crate::receive::compare::examine::{Examiner, Question};
use crate::receive::compare::quick_check::Examined;
use crate::receive::write::partial_file::{self, Request};

/// Consecutive entries of a pack.
#[derive(Default)]
struct Group<'a> {
    entries: Vec<Entry<'a>>,
    directories: WantedDirectories<'a>,
    permits: Vec<Permit>,
}

/// The admitted entries of a group, with their indexes in it.
type Admitted<'a> = [(usize, &'a Entry<'a>)];

/// What one tree has under the names of a group's entries, by index. It is empty if nothing was examined.
type Findings = Vec<Option<Examined>>;

impl<'a> Group<'a> {
    fn push(&mut self, entry: Entry<'a>) {
        if is_directory(&entry) {
            self.directories.add(entry.name, 0);
        } else if entry.header.kind != EntryKind::Failed {
            self.directories.add(split(entry.name).0, 1);
        }
        self.entries.push(entry);
    }

    /// The number of directories that may be open in each of `trees` trees.
    fn directories_max(&self, trees: usize) -> usize {
        (limits::descriptors(DIRECTORIES_WITHOUT_PERMIT) + self.permits.len()) / trees
    }

    /// Takes permits until another directory fits. Returns false if the group is full.
    fn make_room(&mut self, trees: usize) -> bool {
        while self.directories.count() >= self.directories_max(trees) {
            let Some(permit) = Permit::take().filter(|_| self.permits.len() < PERMITS_MAX) else {
                return false;
            };
            self.permits.push(permit);
        }
        self.entries.len() < ENTRIES_MAX
    }
}

impl Receiver {
    pub(super) fn stage_entries(&mut self, entries: &[u8], unpacked: &mut Unpacked) -> Result<(), TreeError> {
        let mapped = self.map_acls(entries);
        let mut group = Group::default();
        for (index, entry) in Pack::new(entries).enumerate() {
            let mut entry = entry?;
            if let Some(Some(records)) = mapped.get(index) {
                entry.extra = records.as_bytes();
            }
            // These entries decide what the destination is, and the checks of later entries depend on that.
            let is_alone = self.destination.opened().is_none()
                || entry.name.is_empty()
                || entry.header.flags & FLAG_ONLY_ENTRY != 0;
            if is_alone || !group.make_room(self.trees()) {
                self.stage_group(&std::mem::take(&mut group), unpacked)?;
            }
            group.push(entry);
            if is_alone {
                self.stage_group(&std::mem::take(&mut group), unpacked)?;
            }
        }
        self.stage_group(&group, unpacked)
    }

    /// The records of a pack's entries with local IDs in their ACLs, by index. Every comparison must use these. As in
    /// rsync, `--numeric-ids` also exempts ACLs from `--usermap` and `--chown`.
    fn map_acls(&mut self, entries: &[u8]) -> Vec<Option<ExtraList>> {
        if !self.options.acls || self.options.numeric_ids {
            return Vec::new();
        }
        let entries = Pack::new(entries).map_while(Result::ok);
        entries.map(|entry| self.owner_ids.records(entry.extra, &mut self.totals.changes.notes)).collect()
    }

    /// The destination and the bases.
    fn trees(&self) -> usize {
        1 + self.sync.link_dest.trees.len()
    }

    fn stage_group(&mut self, group: &Group<'_>, unpacked: &mut Unpacked) -> Result<(), TreeError> {
        let is_blind = self.options.dry_run && self.options.write_only || self.sync.spec.has(SyncFlag::List);
        let root = self.destination.opened().filter(|_| !is_blind);
        let (Some(root), [_, .., last]) = (root, &group.entries[..]) else {
            return group.entries.iter().try_for_each(|entry| {
                let admission = self.admit(entry)?;
                self.stage_entry(entry, admission, unpacked)
            });
        };
        let count_max = group.directories_max(self.trees());
        let purpose = self.purpose(group);
        let listings = self.directories.open_ahead(root, &group.directories, count_max, purpose);
        for (path, listing) in listings {
            self.sent.note_listing(&path, listing);
        }
        for tree in &mut self.sync.link_dest.trees {
            tree.directories.open_ahead(&tree.root, &group.directories, count_max, Purpose::Compare);
        }
        let result = self.stage_opened(&group.entries, unpacked);
        self.examined = None;
        self.objects.release_unused(&self.names);
        self.directories.close_ahead(if purpose == Purpose::Status { b"" } else { last.name });
        for tree in &mut self.sync.link_dest.trees {
            tree.examined = None;
            tree.directories.close_ahead(last.name);
        }
        result
    }

    fn purpose(&self, group: &Group<'_>) -> Purpose {
        // With these options, the closing entry of a directory also needs its attributes, or may create it.
        let needs_access = self.attributes.any()
            || self.sync.spec.flags.has_any(&[SyncFlag::NoPerms, SyncFlag::NoImpliedDirs]);
        if group.entries.iter().all(|entry| entry.header.kind == EntryKind::DirectoryFinal) {
            // No names are looked up, so nothing is listed.
            if needs_access { Purpose::Write } else { Purpose::Status }
        } else if !self.examines() {
            Purpose::Write
        } else if self.options.delete {
            Purpose::Mirror
        } else {
            Purpose::Compare
        }
    }

    fn stage_opened(&mut self, entries: &[Entry<'_>], unpacked: &mut Unpacked) -> Result<(), TreeError> {
        let admissions = entries.iter().map(|entry| self.admit(entry)).collect::<Result<Vec<_>, _>>()?;
        let is_admitted = |(index, _): &(usize, _)| matches!(admissions[*index], Admission::Admitted(_));
        let admitted: Vec<_> = entries.iter().enumerate().filter(is_admitted).collect();
        self.create_directories(&admitted);
        let mut findings = self.examine(&self.directories, &admitted);
        let trees = &self.sync.link_dest.trees;
        let mut bases: Vec<_> = trees.iter().map(|tree| self.examine(&tree.directories, &admitted)).collect();
        self.open_objects(&admitted, &findings, &bases);
        for (index, (entry, admission)) in entries.iter().zip(admissions).enumerate() {
            self.examined = findings.get_mut(index).and_then(Option::take);
            for (tree, findings) in self.sync.link_dest.trees.iter_mut().zip(&mut bases) {
                tree.examined = findings.get_mut(index).and_then(Option::take);
            }
            self.stage_entry(entry, admission, unpacked)?;
        }
        Ok(())
    }

    /// Whether an existing file may make an entry unnecessary.
    fn may_keep_files(&self) -> bool {
        let options = &self.options;
        options.skip_unchanged || options.checksum || options.placed_since.is_some()
    }

    /// Whether the job looks at the existing entries.
    fn examines(&self) -> bool {
        let is_slow = || self.destination.opened().is_some_and(|root| !root.capabilities.is_local());
        let compares = self.sync.is_enabled
            || self.counts_changes()
            || self.may_keep_files()
            || self.options.caller_verifies;
        // Even a sample of the names is worth examining concurrently if each call goes to a server.
        !self.options.write_only && (compares || self.resent.is_some() && is_slow())
    }

    fn create_directories(&mut self, admitted: &Admitted<'_>) {
        if self.options.dry_run || self.sync.spec.has(SyncFlag::Existing) {
            return;
        }
        let mut modes = HashMap::new();
        for (_, entry) in admitted.iter().filter(|(_, entry)| entry.header.kind == EntryKind::Directory) {
            if !matches!(self.directories.ahead(entry.name), Some(Ahead::Missing))
                || self.sync.implied.contains(entry.name)
            {
                continue;
            }
            if self.examines() {
                self.record_directory(entry.name);
            }
            let header = if self.sync.is_enabled { self.requested_header(entry, None) } else { entry.header };
            modes.entry(entry.name).or_insert(self.policy.directory_mode(&header));
        }
        self.directories.create_ahead(modes);
    }

    fn examine(&self, tree: &Directories, admitted: &Admitted<'_>) -> Findings {
        let Some((last, _)) = admitted.last().filter(|_| self.examines()) else { return Vec::new() };
        let is_destination = std::ptr::eq(tree, &raw const self.directories);
        let mut questions = Vec::with_capacity(admitted.len());
        let mut previous = (&[][..], tree.ahead(b""));
        for &(index, entry) in admitted {
            // The destination's directories are open and their status is known, so only their attributes are missing.
            let is_open = is_destination && is_directory(entry);
            let (path, leaf) = if is_open { (entry.name, &b"."[..]) } else { split(entry.name) };
            if path != previous.0 {
                previous = (path, tree.ahead(path));
            }
            let is_needed = (!is_open || self.attributes.any()) && !self.is_announced(entry);
            if is_needed && let Some(Ahead::Open { directory, is_new, .. }) = previous.1 {
                questions.push(Question { index, entry, parent: directory, leaf, is_parent_new: *is_new });
            }
        }
        let loads = is_destination
            && self.options.takes_patches()
            && !self.options.dry_run
            && !dwcp_sys::threads::are_scarce();
        let examiner = Examiner {
            attributes: Some(&self.attributes).filter(|_| self.fake_super.is_none()),
            // The later bases are read only if the first one has no match.
            compares_content: self.options.checksum
                && !self.sync.spec.has(SyncFlag::IgnoreExisting)
                && (is_destination
                    || std::ptr::eq(tree, &raw const self.sync.link_dest.trees[0].directories)),
            trusts_listings: !self.sync.spec.may_decline()
                && !self.sync.spec.flags.has_any(&NEED_EXACT_STATUS),
            loadable_bytes: if loads { LOADED_BYTES_MAX } else { 0 }.into(),
        };
        examiner.examine_all(&questions, last + 1)
    }

    /// Whether the entry is an object that an earlier pack has announced.
    fn is_announced(&self, entry: &Entry<'_>) -> bool {
        let object = entry.header.object;
        entry.header.kind == EntryKind::Object
            && (self.objects.is_settled(object) || self.path(object).is_some())
    }

    /// Opens the partial files of the objects that are sure to need one.
    fn open_objects(&mut self, admitted: &Admitted<'_>, findings: &Findings, bases: &[Findings]) {
        if self.options.dry_run || self.fake_super.is_some() || self.objects.spool.is_temp_dir() {
            return;
        }
        let mut requests = Vec::new();
        let mut open_bytes = self.objects.total_bytes();
        for &(index, entry) in admitted.iter().filter(|(_, entry)| entry.header.kind == EntryKind::Object) {
            let (parent, leaf) = split(entry.name);
            let Some(Ahead::Open { directory, .. }) = self.directories.ahead(parent) else { continue };
            let is_written = match findings.get(index).and_then(Option::as_ref) {
                None => !self.may_keep_files() && !self.sync.is_enabled,
                Some(Examined { status: Err(_), .. }) => !self.sync.spec.has(SyncFlag::Existing),
                Some(old) => {
                    !self.sync.spec.may_decline() && !self.options.overwrites && !self.may_match(entry, old)
                }
            };
            let has_basis = bases
                .iter()
                .filter_map(|basis| basis.get(index)?.as_ref())
                .any(|old| self.may_match(entry, old));
            // Creating an object that must wait for room would be wasted.
            if is_written && !has_basis && self.options.postpones_objects {
                open_bytes = open_bytes.saturating_add(entry.header.size);
                if open_bytes > self.staged.room.budget(directory, 0) {
                    break;
                }
            }
            if is_written
                && !has_basis
                && !self.is_announced(entry)
                && directory.writes().random
                && directory.writes().chmod
            {
                let mode = partial_file::creation_mode(directory, self.policy, &entry.header);
                requests.push(Request { entry, holder: Arc::clone(directory), leaf, mode });
            }
        }
        let missing = admitted.iter().filter(|(index, entry)| {
            entry.header.kind == EntryKind::Object
                && matches!(findings.get(*index), Some(Some(Examined { status: Err(_), .. })))
        });
        missing.for_each(|(_, entry)| self.expect_missing(entry.header.size));
        requests.truncate(self.options.objects_max.saturating_sub(self.objects.count()));
        self.objects.open_ahead(&self.names, requests, self.options.baselines);
    }

    /// Whether the quick check may accept an examined file.
    fn may_match(&self, entry: &Entry<'_>, old: &Examined) -> bool {
        let Ok(stat) = &old.status else { return false };
        let tolerance_s = self.sync.spec.modify_window_s.unwrap_or(0).saturating_add(COARSEST_TIME_S);
        let has_time = self.options.size_only || stat.st_mtime.abs_diff(entry.header.mtime_s) <= tolerance_s;
        self.may_keep_files()
            && is_regular(stat)
            && u64::try_from(stat.st_size) == Ok(entry.header.size)
            && old.known.content.unwrap_or(has_time || self.options.checksum)
    }
}

fn is_directory(entry: &Entry<'_>) -> bool {
    matches!(entry.header.kind, EntryKind::Directory | EntryKind::DirectoryFinal)
}

/// With these options, the result depends on the file that is replaced.
const NEED_EXACT_STATUS: [SyncFlag; 3] = [SyncFlag::Inplace, SyncFlag::RemoveSourceFiles, SyncFlag::NoPerms];
/// The findings of this many entries take about a megabyte.
const ENTRIES_MAX: usize = 4096;
const DIRECTORIES_WITHOUT_PERMIT: usize = 64;
const PERMITS_MAX: usize = 448;
/// The limit on the old versions of one group.
const LOADED_BYTES_MAX: u64 = 32 << 20;
/// The granularity of FAT.
const COARSEST_TIME_S: u64 = 2;
