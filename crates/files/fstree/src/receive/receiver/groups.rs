//! Stages a pack in groups of entries, so that the job's thread seldom waits for a single call. For each group it
//! 1. opens the existing directories concurrently,
//! 2. checks the entries in order,
//! 3. creates the missing directories of the admitted entries concurrently,
//! 4. examines their names concurrently, at the destination and in each basis,
//! 5. opens the partial files of the objects concurrently, and
//! 6. decides about the entries in order, so that the result and the report do not depend on timing.
use std::collections::HashMap;
use std::sync::Arc;

use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{Entry, EntryKind, FLAG_ONLY_ENTRY};
use dwcp_sys::limits;

use super::{Receiver, Unpacked};
use crate::destination::descriptors::Permit;
use crate::destination::dir_cache::{Ahead, Directories, Purpose, WantedDirectories};
use crate::destination::short_names::short_prefix;
use crate::error::TreeError;
use crate::paths::regular::is_regular;
use crate::paths::temp_name::split;
use crate::policies::Run;
use crate::receive::admission::Admission;
use crate::receive::compare::examine::{Examiner, Question};
use crate::receive::compare::quick_check::{Examined, keeps_touched};
use crate::receive::write::partial_file;
use crate::receive::write::partial_file::Request;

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
            if self.permits.len() >= PERMITS_MAX {
                return false;
            }
            let Some(permit) = Permit::take() else { return false };
            self.permits.push(permit);
        }
        self.entries.len() < ENTRIES_MAX
    }
}

impl Receiver {
    pub(super) fn stage_entries<'a>(
        &mut self,
        entries: impl Iterator<Item = Result<Entry<'a>, CodecError>> + Clone,
        unpacked: &mut Unpacked,
    ) -> Result<(), TreeError> {
        let mapped = self.decider.map_acls(&mut self.cx, entries.clone().map_while(Result::ok));
        let mut group = Group::default();
        let mut previous_short = None;
        for (index, entry) in entries.enumerate() {
            let mut entry = entry?;
            if let Some(Some(records)) = mapped.get(index) {
                entry.extra = records.as_bytes();
            }
            // These entries decide what the destination is, and the checks of later entries depend on that.
            let decides_destination = self.cx.tree.destination.opened().is_none()
                || entry.name.is_empty()
                || entry.header.flags & FLAG_ONLY_ENTRY != 0;
            // Another entry of the same group could take a short name between its check and its creation.
            let short = short_prefix(entry.name);
            let is_alone = decides_destination || short.is_some() && short != previous_short;
            previous_short = short;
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

    /// The destination and the bases.
    fn trees(&self) -> usize {
        1 + self.cx.bases.trees.len()
    }

    fn stage_group(&mut self, group: &Group<'_>, unpacked: &mut Unpacked) -> Result<(), TreeError> {
        let is_blind = self.cx.plan.is_blind() || self.cx.plan.run == Run::List;
        let root = if is_blind { None } else { self.cx.tree.destination.opened() };
        let (Some(root), [_, .., last]) = (root, &group.entries[..]) else {
            return group.entries.iter().try_for_each(|entry| {
                let admission = self.gate.admit(&mut self.cx, &mut self.writer.placer, entry)?;
                self.stage_entry(entry, admission, unpacked)
            });
        };
        let count_max = group.directories_max(self.trees());
        let purpose = self.purpose(group);
        let listings = self.cx.tree.directories.open_ahead(root, &group.directories, count_max, purpose);
        for (path, listing) in listings {
            self.cx.sent.note_listing(&path, listing);
        }
        for tree in &mut self.cx.bases.trees {
            tree.directories.open_ahead(&tree.root, &group.directories, count_max, Purpose::Compare);
        }
        let result = self.stage_opened(&group.entries, unpacked);
        self.cx.tree.examined = None;
        self.writer.objects.release_unused(&self.cx.names);
        self.cx.tree.directories.close_ahead(if purpose == Purpose::Status { b"" } else { last.name });
        for tree in &mut self.cx.bases.trees {
            tree.examined = None;
            tree.directories.close_ahead(last.name);
        }
        result
    }

    fn purpose(&self, group: &Group<'_>) -> Purpose {
        // With these options, the closing entry of a directory also needs its attributes, or may create it.
        let needs_access = self.cx.attributes.any()
            || self.cx.plan.metadata.rules.keeps_modes
            || !self.cx.tree.implied.is_empty();
        if group.entries.iter().all(|entry| entry.header.kind == EntryKind::DirectoryFinal) {
            // No names are looked up, so nothing is listed.
            if needs_access { Purpose::Write } else { Purpose::Status }
        } else if !self.examines() {
            Purpose::Write
        } else if self.cx.plan.deletion.extraneous {
            Purpose::Mirror
        } else {
            Purpose::Compare
        }
    }

    fn stage_opened(&mut self, entries: &[Entry<'_>], unpacked: &mut Unpacked) -> Result<(), TreeError> {
        let admissions = entries
            .iter()
            .map(|entry| self.gate.admit(&mut self.cx, &mut self.writer.placer, entry))
            .collect::<Result<Vec<_>, _>>()?;
        let is_admitted = |(index, _): &(usize, _)| matches!(admissions[*index], Admission::Admitted(_));
        let admitted: Vec<_> = entries.iter().enumerate().filter(is_admitted).collect();
        self.create_directories(&admitted);
        let mut findings = self.examine(&self.cx.tree.directories, &admitted);
        let trees = &self.cx.bases.trees;
        let mut bases: Vec<_> = trees.iter().map(|tree| self.examine(&tree.directories, &admitted)).collect();
        self.open_objects(&admitted, &findings, &bases);
        for (index, (entry, admission)) in entries.iter().zip(admissions).enumerate() {
            self.cx.tree.examined = findings.get_mut(index).and_then(Option::take);
            for (tree, findings) in self.cx.bases.trees.iter_mut().zip(&mut bases) {
                tree.examined = findings.get_mut(index).and_then(Option::take);
            }
            self.stage_entry(entry, admission, unpacked)?;
        }
        Ok(())
    }

    /// Whether the job looks at the existing entries.
    fn examines(&self) -> bool {
        let is_slow = || self.cx.tree.destination.opened().is_some_and(|root| !root.capabilities.is_local());
        let compares = self.cx.plan.inspects_entries
            || self.cx.plan.report.counts
            || self.cx.plan.quick_check.may_keep_files()
            || self.cx.plan.quick_check.is_by_caller();
        // Even a sample of the names is worth examining concurrently if each call goes to a server.
        !self.cx.plan.hides_destination && (compares || self.writer.resent.is_some() && is_slow())
    }

    fn create_directories(&mut self, admitted: &Admitted<'_>) {
        if self.cx.plan.is_dry_run() || !self.cx.plan.update.creates {
            return;
        }
        let mut modes = HashMap::new();
        for (_, entry) in admitted.iter().filter(|(_, entry)| entry.header.kind == EntryKind::Directory) {
            if !matches!(self.cx.tree.directories.ahead(entry.name), Some(Ahead::Missing))
                || self.cx.tree.implied.contains(entry.name)
            {
                continue;
            }
            if self.examines() {
                self.cx.tree.record_directory(entry.name);
            }
            let header = if self.cx.plan.inspects_entries {
                self.decider.requested_header(&mut self.cx, entry, None)
            } else {
                entry.header
            };
            modes.entry(entry.name).or_insert(self.cx.policy.directory_mode(&header));
        }
        self.cx.tree.directories.create_ahead(modes);
    }

    fn examine(&self, tree: &Directories, admitted: &Admitted<'_>) -> Findings {
        if !self.examines() {
            return Vec::new();
        }
        let Some((last, _)) = admitted.last() else { return Vec::new() };
        let is_destination = std::ptr::eq(tree, &raw const self.cx.tree.directories);
        let mut questions = Vec::with_capacity(admitted.len());
        let mut previous = (&[][..], tree.ahead(b""));
        for &(index, entry) in admitted {
            // The destination's directories are open and their status is known, so only their attributes are missing.
            let is_open = is_destination && is_directory(entry);
            let (path, leaf) = if is_open { (entry.name, &b"."[..]) } else { split(entry.name) };
            if path != previous.0 {
                previous = (path, tree.ahead(path));
            }
            let is_needed = (!is_open || self.cx.attributes.any()) && !self.writer.is_announced(entry);
            if is_needed && let Some(Ahead::Open { directory, is_new, .. }) = previous.1 {
                questions.push(Question { index, entry, parent: directory, leaf, is_parent_new: *is_new });
            }
        }
        let loads = is_destination
            && self.cx.plan.reuse.patches
            && !self.cx.plan.is_dry_run()
            && !dwcp_sys::threads::are_scarce();
        let depends_on_old_file = self.cx.plan.update.overwrites()
            || self.cx.plan.update.is_only_copy
            || self.cx.plan.metadata.rules.keeps_modes;
        let examiner = Examiner {
            attributes: if self.cx.fake_super.is_none() { Some(&self.cx.attributes) } else { None },
            // The later bases are read only if the first one has no match.
            compares_content: self.cx.plan.quick_check.reads_content()
                && !self.cx.plan.update.keeps_existing()
                && (is_destination || std::ptr::eq(tree, &raw const self.cx.bases.trees[0].directories)),
            finds_touched: is_destination && keeps_touched(&self.cx.plan),
            trusts_listings: !self.cx.plan.update.may_decline() && !depends_on_old_file,
            loadable_bytes: if loads { LOADED_BYTES_MAX } else { 0 }.into(),
        };
        examiner.examine_all(&questions, last + 1)
    }

    /// Opens the partial files of the objects that are sure to need one.
    fn open_objects(&mut self, admitted: &Admitted<'_>, findings: &Findings, bases: &[Findings]) {
        if self.cx.plan.is_dry_run()
            || self.cx.fake_super.is_some()
            || self.writer.objects.spool.is_temp_dir()
        {
            return;
        }
        let mut requests = Vec::new();
        let mut open_bytes = self.writer.objects.total_bytes();
        for &(index, entry) in admitted.iter().filter(|(_, entry)| entry.header.kind == EntryKind::Object) {
            let (parent, leaf) = split(entry.name);
            let Some(Ahead::Open { directory, .. }) = self.cx.tree.directories.ahead(parent) else {
                continue;
            };
            let is_written = match findings.get(index).and_then(Option::as_ref) {
                None => !self.cx.plan.quick_check.may_keep_files() && !self.cx.plan.inspects_entries,
                Some(Examined { status: Err(_), .. }) => self.cx.plan.update.creates,
                Some(old) => {
                    !self.cx.plan.update.may_decline()
                        && !self.cx.plan.update.overwrites()
                        && !self.may_match(entry, old)
                }
            };
            let has_basis = bases
                .iter()
                .filter_map(|basis| basis.get(index)?.as_ref())
                .any(|old| self.may_match(entry, old));
            // Creating an object that must wait for room would be wasted.
            if is_written && !has_basis && self.cx.plan.space.postpones_objects {
                open_bytes = open_bytes.saturating_add(entry.header.size);
                if open_bytes > self.writer.staged.room.budget(directory, 0) {
                    break;
                }
            }
            if is_written
                && !has_basis
                && !self.writer.is_announced(entry)
                && directory.writes().random
                && directory.writes().chmod
            {
                let mode = partial_file::creation_mode(directory, self.cx.policy, &entry.header);
                requests.push(Request { entry, holder: Arc::clone(directory), leaf, mode });
            }
        }
        let missing = admitted.iter().filter(|(index, entry)| {
            entry.header.kind == EntryKind::Object
                && matches!(findings.get(*index), Some(Some(Examined { status: Err(_), .. })))
        });
        missing.for_each(|(_, entry)| self.writer.expect_missing(&self.cx, entry.header.size));
        requests.truncate(self.writer.objects.open_max.saturating_sub(self.writer.objects.count()));
        self.writer.objects.open_ahead(&self.cx.names, requests, self.cx.plan.reuse.baselines);
    }

    /// Whether the quick check may accept an examined file.
    fn may_match(&self, entry: &Entry<'_>, old: &Examined) -> bool {
        let Ok(stat) = &old.status else { return false };
        let tolerance_s = self.cx.plan.quick_check.window_s.unwrap_or(0).saturating_add(COARSEST_TIME_S);
        let has_time = self.cx.plan.quick_check.ignores_times()
            || stat.st_mtime.abs_diff(entry.header.mtime_s) <= tolerance_s;
        self.cx.plan.quick_check.may_keep_files()
            && is_regular(stat)
            && u64::try_from(stat.st_size) == Ok(entry.header.size)
            && old.known.content.unwrap_or(has_time || self.cx.plan.quick_check.reads_content())
    }
}

fn is_directory(entry: &Entry<'_>) -> bool {
    matches!(entry.header.kind, EntryKind::Directory | EntryKind::DirectoryFinal)
}

/// The findings of this many entries take about a megabyte.
const ENTRIES_MAX: usize = 4096;
const DIRECTORIES_WITHOUT_PERMIT: usize = 64;
const PERMITS_MAX: usize = 448;
/// The limit on the old versions of one group.
const LOADED_BYTES_MAX: u64 = 32 << 20;
/// The granularity of FAT.
const COARSEST_TIME_S: u64 = 2;
