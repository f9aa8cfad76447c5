//! Gives directories their final metadata. The directories of one depth are processed concurrently, and the deepest come
//! first, because a final mode may deny access. A directory that has its metadata already is only examined.
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::EntryHeader;
use dwcp_outcome::CauseKind;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag};
use nix::sys::stat::FileStat;
use nix::unistd::{AccessFlags, faccessat};

use crate::destination::dir_cache::Directory;
use crate::destination::listing::directory_status;
use crate::error::{EntryError, Failures};
use crate::metadata::dir_metadata::DirRecord;
use crate::metadata::refused::UnappliedMetadata;
use crate::metadata::xattr::Attributes;
use crate::metadata::{Policy, may_finish};
use crate::policies::Policies;
use crate::receive::by_path::{Allowance, open_all, open_beneath};
use crate::receive::context::Context;
use crate::receive::deletion::deleting::Deletion;
use crate::receive::placer::Placer;
use crate::window::{Operation, Window};

/// A pass over the directories of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    /// Applies all metadata.
    Only,
    /// Applies the metadata before a deletion, to find failures early. Directories stay accessible to their owner.
    Trial,
    /// Sets the final modes, and the times that the deletion has changed.
    AfterTrial,
}

/// Applies the metadata of all directories.
pub(crate) fn finish_directories(
    cx: &mut Context,
    placer: &mut Placer,
    deletion: &Deletion,
    pass: Pass,
    failures: &mut Failures,
) {
    let Some(root) = cx.tree.destination.opened().filter(|_| !cx.plan.is_dry_run()).cloned() else {
        return;
    };
    let allowance = Allowance::take();
    let start = placer.dir_metadata_list.position();
    while let Some(batch) = placer.dir_metadata_list.next_batch() {
        let records = if pass == Pass::Only && batch.iter().all(|record| cx.tree.has_created(&record.path)) {
            // A new directory has the time of its last entry, so examining it first would find nothing to skip.
            batch
        } else {
            without_current(cx, placer, deletion, &root, batch, pass)
        };
        for group in records.chunks(allowance.group()) {
            finish_group(cx, deletion, &root, group, pass, failures);
        }
    }
    placer.dir_metadata_list.rewind(start);
}

/// Removes the records of the directories that need nothing in this pass.
fn without_current(
    cx: &Context,
    placer: &mut Placer,
    deletion: &Deletion,
    root: &Directory,
    batch: Vec<DirRecord>,
    pass: Pass,
) -> Vec<DirRecord> {
    // With any of these, the deletion can change a directory that has no entry to delete.
    let has_side_effects = cx.plan.naming.backs_up
        || !placer.waiting.is_empty()
        || !deletion.missing.is_empty()
        || cx.tree.directories.kept_links.is_some();
    let finisher = finisher(cx, deletion, pass);
    let access = if finisher.sets_attributes() { OFlag::O_RDONLY } else { OFlag::O_PATH };
    let sent = &cx.sent;
    let examined = root.window.map(Operation::Examine, batch.iter().collect(), |record| {
        let directory = open_beneath(root, &record.path, access)?;
        let now = directory_status(&directory).ok()?;
        let is_current = !finisher.needs_status(&directory, &record.header, &now)
            && !finisher.needs_attributes(&directory, record)
            && !finisher.needs_flush(&now);
        is_current
            .then(|| pass == Pass::Trial && !has_side_effects && sent.has_all_entries(&record.path, &now))
    });
    let mut left = Vec::new();
    for (record, is_finished) in batch.into_iter().zip(examined) {
        match is_finished {
            Some(true) => placer.dir_metadata_list.finish(&record),
            // The directory is current, but a deletion may still change it.
            Some(false) => {}
            None => left.push(record),
        }
    }
    left
}

fn finish_group(
    cx: &mut Context,
    deletion: &Deletion,
    root: &Arc<Directory>,
    group: &[DirRecord],
    pass: Pass,
    failures: &mut Failures,
) {
    let paths: Vec<_> = group.iter().map(|record| &record.path[..]).collect();
    let opened = open_all(root, &mut cx.tree.directories, &paths);
    let finisher = finisher(cx, deletion, pass);
    let items = group.iter().zip(opened).map(|(record, opened)| {
        (opened.as_ref().map_or(&root.window, |opened| &opened.directory.window).clone(), record, opened)
    });
    let results = Window::map_each(
        Operation::Write,
        items.collect(),
        |item| &item.0,
        |(_, record, opened)| {
            let directory = opened?.directory;
            let failed =
                |errno| EntryError::system(errno, "set the directory's mode and time", shown(record));
            finisher.finish(&directory, record).map(|outcome| (directory, outcome)).map_err(failed)
        },
    );
    for (record, result) in group.iter().zip(results) {
        match result {
            Ok((_, Outcome::Current)) => {}
            Ok((_, Outcome::Foreign)) => cx.ledger.note(CauseKind::MetadataRefused, KEPT),
            Ok((directory, Outcome::Changed(unapplied))) => {
                cx.tree.directories.volumes.mark_directory(&directory);
                cx.tree.directories.volumes.refused.add(unapplied, shown(record));
            }
            // The trial pass has reported this failure.
            Err(_)
                if pass == Pass::AfterTrial
                    && failures.kept.iter().any(|failure| failure.path == record.path) => {}
            Err(entry_error) => failures.push(entry_error.of(&record.path, None)),
        }
    }
}

fn finisher<'a>(cx: &'a Context, deletion: &Deletion, pass: Pass) -> Finisher<'a> {
    let moves_listed_paths = cx.plan.naming.backs_up && !deletion.missing.is_empty();
    Finisher {
        pass,
        policy: cx.policy,
        attributes: &cx.attributes,
        plan: &cx.plan,
        is_root_new: cx.tree.destination.is_created(),
        needed_mode: if moves_listed_paths { 0o700 } else { 0o500 },
    }
}

/// The parts of a receiver that the threads of a pass share.
struct Finisher<'a> {
    pass: Pass,
    policy: Policy,
    attributes: &'a Attributes,
    plan: &'a Policies,
    is_root_new: bool,
    /// The owner's permissions that the deletion needs and does not add itself.
    needed_mode: u32,
}

enum Outcome {
    Current,
    /// The directory needs a flush.
    Changed(UnappliedMetadata),
    /// The destination belongs to another user. That is not a failure, because all entries have arrived.
    Foreign,
}

impl Finisher<'_> {
    fn finish(&self, directory: &Directory, record: &DirRecord) -> Result<Outcome, Errno> {
        let descriptor = &directory.descriptor;
        let found = directory_status(descriptor)?;
        // A slightly later time may come from this job's own writes, so only an earlier one counts as rounded.
        let is_earlier =
            (found.st_mtime, found.st_mtime_nsec) < (record.header.mtime_s, record.header.mtime_ns.into());
        let mut header = if is_earlier { directory.as_stored(&record.header, &found) } else { record.header };
        // `as_stored` may have created a probe in the directory.
        let mut now = directory_status(descriptor)?;
        let needs_attributes = self.needs_attributes(descriptor, record);
        if !needs_attributes && !self.needs_status(descriptor, &header, &now) {
            return Ok(if self.needs_flush(&now) {
                Outcome::Changed(UnappliedMetadata::default())
            } else {
                Outcome::Current
            });
        }
        if record.path.is_empty() && !self.is_root_new && !may_finish(descriptor) {
            return Ok(Outcome::Foreign);
        }
        if needs_attributes {
            self.attributes.apply(descriptor, &record.extra, shown(record));
            // An ACL includes the mode.
            now = directory_status(descriptor)?;
        }
        let apply =
            if self.plan.hides_destination { Policy::finish_directory } else { Policy::update_directory };
        if self.pass != Pass::Trial {
            return apply(self.policy, descriptor, &header, &now).map(Outcome::Changed);
        }
        header.mode |= 0o700;
        // Without CAP_DAC_OVERRIDE, the deletion could not enter a directory that already belongs to another user.
        apply(self.policy.without_owner(), descriptor, &header, &now)?;
        // The last pass counts the refusals.
        Ok(Outcome::Changed(UnappliedMetadata::default()))
    }

    /// A write-only peer's job makes all calls, because the refusals would otherwise reveal the existing metadata.
    fn needs_status(&self, directory: &OwnedFd, header: &EntryHeader, now: &FileStat) -> bool {
        let access = AccessFlags::from_bits_truncate((self.needed_mode >> 6) as i32);
        let blocks_deletion = self.pass == Pass::Trial
            && now.st_mode & self.needed_mode != self.needed_mode
            && faccessat(directory, c".", access, AtFlags::AT_EACCESS).is_err();
        self.plan.hides_destination || blocks_deletion || self.policy.would_change(header, now)
    }

    fn sets_attributes(&self) -> bool {
        self.pass != Pass::AfterTrial && self.attributes.any()
    }

    fn needs_attributes(&self, directory: &OwnedFd, record: &DirRecord) -> bool {
        self.sets_attributes()
            && (self.plan.hides_destination || self.attributes.differ(directory, &record.extra))
    }

    /// An earlier attempt may have changed the directory and been killed before its flush.
    fn needs_flush(&self, now: &FileStat) -> bool {
        self.pass != Pass::AfterTrial
            && self.plan.quick_check.placed_since.is_some_and(|(since_s, _)| now.st_ctime >= since_s)
    }
}

/// The name of a directory in messages.
fn shown(record: &DirRecord) -> &[u8] {
    if record.path.is_empty() { b"destination" } else { &record.path }
}

const KEPT: &str = "the destination keeps its owner, mode and time: it already existed, and the receiver may not \
    change them";
