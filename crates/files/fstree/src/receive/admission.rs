//! The first stage, which every entry passes before anything is written or compared. It rejects what a fetch has not
//! requested, and reserved names. It also keeps an entry from replacing another one of the same job whose name the
//! destination treats as equal, as a case-insensitive file system does.
use std::fmt::Debug;
use std::os::fd::AsFd;
use std::sync::Arc;

use dwcp_abi::wire::{Entry, EntryKind, ErrorCode, FLAG_ONLY_ENTRY, ROOT_CHANGED, SkipReason, WARNING_NAME};
use dwcp_outcome::{Cause, CauseKind};
use dwcp_sys::roots::memory::LinkCheck;
use nix::dir::Dir;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;

use super::context::Context;
use super::deletion::seen_names::SeenAs;
use super::deletion::spellings::Usage;
use super::earlier_names::EarlierNames;
use super::own_names::OwnNames;
use super::placer::Placer;
use super::receiver::stop;
use super::resources::Resources;
use super::sync::volumes::is_destination_volume;
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::short_names::SHORT_NAME_TAKEN;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, Failure, TreeError};
use crate::filters::MergeFiles;
use crate::own_files::OWN_FILE;
use crate::paths::temp_name::{Escaped, has_temporary, split};
use crate::plan::fetch_scope::{DestinationAge, FetchScope, Rejection};
use crate::policies::Run;

/// Decides which entries the job accepts.
#[derive(Debug)]
pub(crate) struct Gate {
    /// The names that the peer may send.
    scope: FetchScope,
    /// Mount points below the destination that were mounted in an earlier attempt and are not mounted now.
    missing_mounts: Vec<Vec<u8>>,
    /// As [`Resources::bare_mount_points`].
    bare_mount_points: Vec<(Vec<u8>, String)>,
    link_check: Option<LinkCheck>,
    claimed_directory: ClaimedDirectory,
    earlier_names: Option<EarlierNames>,
    own_names: OwnNames,
}

/// The result of the checks that precede any work on an entry.
pub(crate) enum Admission {
    Admitted(IsOnlyEntry),
    /// The entry is a warning from the sender.
    Warning,
    /// The sender reports a bare mount point, of which there is no copy.
    IdleMountPoint,
    SkippedBySender(SkipReason),
    FailedAtSender,
    Refused(Box<EntryError>),
}

/// The directory of the previous entry. Its path has been claimed, and most entries share it.
#[derive(Debug, Default)]
struct ClaimedDirectory {
    path: Vec<u8>,
    /// The directory is known to compare names byte by byte.
    is_exact: bool,
}

impl Gate {
    pub(super) fn new(cx: &Context, mut scope: FetchScope, resources: &mut Resources) -> Self {
        if resources.is_destination_link {
            scope.note_destination_link();
        }
        Self {
            scope,
            missing_mounts: std::mem::take(&mut resources.missing_mounts),
            bare_mount_points: std::mem::take(&mut resources.bare_mount_points),
            link_check: resources.link_check.take(),
            claimed_directory: ClaimedDirectory::default(),
            earlier_names: EarlierNames::of_job(cx, resources.state.as_deref()),
            own_names: OwnNames::default(),
        }
    }

    /// Checks an entry and reserves its name. An error stops the job.
    pub(crate) fn admit(
        &mut self,
        cx: &mut Context,
        placer: &mut Placer,
        entry: &Entry<'_>,
    ) -> Result<Admission, TreeError> {
        let refuse = |entry_error| Ok(Admission::Refused(Box::new(entry_error)));
        let forbid = |text| refuse(EntryError::new(ErrorCode::Forbidden, entry.name, text));
        if entry.header.kind == EntryKind::Failed && entry.name == WARNING_NAME {
            return Ok(Admission::Warning);
        }
        if let Err(entry_error) = self.check_scope(cx, entry) {
            cx.ledger.is_deletion_barred = true;
            return refuse(entry_error);
        }
        self.refuse_missing_mount(entry.name)?;
        self.refuse_bare_mount_point(entry.name)?;
        if entry.header.kind == EntryKind::Directory {
            self.refuse_bare_link_target(cx, entry.name)?;
        }
        if entry.header.kind == EntryKind::Failed
            && dwcp_outcome::entry::read(entry).kind == CauseKind::Unconfirmed
        {
            return Ok(if has_copy(cx, entry.name) {
                Admission::FailedAtSender
            } else {
                Admission::IdleMountPoint
            });
        }
        // Even without rsync's options, a sender leaves out its own files.
        let may_skip = cx.plan.inspects_entries || entry.header.mode == SkipReason::Unselected as u32;
        let is_skipped = may_skip && entry.header.kind == EntryKind::Failed;
        let skipped =
            SkipReason::ALL.iter().find(|reason| is_skipped && **reason as u32 == entry.header.mode);
        if self.own_names.are_touched_by(cx, entry) {
            // The notice of a skipped or failed entry changes nothing. Its name must not count as sent, because
            // another entry could then be copied from it.
            return match skipped {
                None if entry.header.kind == EntryKind::Failed => Ok(Admission::FailedAtSender),
                None | Some(SkipReason::Missing) => {
                    refuse(EntryError::system(OWN_FILE, "change it", entry.name))
                }
                Some(_) => Ok(Admission::SkippedBySender(SkipReason::Unselected)),
            };
        }
        if skipped != Some(&SkipReason::Missing) {
            cx.sent.insert(entry.name, SeenAs::of(entry.header.kind));
        } else if has_temporary(entry.name) {
            return forbid("the peer may not delete this name");
        }
        if let Some(reason) = skipped {
            return Ok(Admission::SkippedBySender(*reason));
        }
        if entry.header.kind == EntryKind::Symlink
            && let Some(kept) = cx.tree.directories.kept_links.as_mut()
        {
            kept.note_received(entry.name);
        }
        if entry.name.is_empty() && entry.header.kind == EntryKind::Directory && !cx.tree.is_root_implied {
            cx.sent.root = true;
            placer.protection.root_files = MergeFiles::All;
        }
        if entry.header.kind == EntryKind::Failed {
            return Ok(Admission::FailedAtSender);
        }
        let is_link = entry.header.kind == EntryKind::HardLink;
        if has_temporary(entry.name) || is_link && has_temporary(entry.content) {
            let text = "this name is reserved for incomplete files";
            return forbid(text);
        }
        if entry.header.kind == EntryKind::Symlink && placer.backups.leads_through(entry.name) {
            let text =
                "this symbolic link would redirect --backup-dir; exclude it or choose another directory";
            return forbid(text);
        }
        let sole = if entry.header.flags & FLAG_ONLY_ENTRY == 0 { IsOnlyEntry::No } else { IsOnlyEntry::Yes };
        if !is_destination_volume(cx, entry, sole) {
            cx.tree.destination.admit(entry.header.kind, sole)?;
        }
        self.claim_name(cx, placer, entry, sole).map_or_else(refuse, |()| Ok(Admission::Admitted(sole)))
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

    /// The directory of the mount point itself may arrive, because a copy of a whole system has those of its idle mounts.
    fn refuse_bare_mount_point(&self, path: &[u8]) -> Result<(), TreeError> {
        let is_above = |point: &[u8]| matches!(path.strip_prefix(point), Some([b'/', ..]));
        let Some((_, message)) = self.bare_mount_points.iter().find(|(point, _)| is_above(point)) else {
            return Ok(());
        };
        Err(TreeError::Destination(Failure::new(Cause::new(CauseKind::Unconfirmed, message), b"", None)))
    }

    fn refuse_bare_link_target(&mut self, cx: &Context, path: &[u8]) -> Result<(), TreeError> {
        let (Some(check), Some(kept)) = (&mut self.link_check, &cx.tree.directories.kept_links) else {
            return Ok(());
        };
        // A mount point inside the destination has its own rule.
        let is_inner_point = self.bare_mount_points.iter().any(|(point, _)| point == path);
        let Some(directory) = kept.open(path) else { return Ok(()) };
        if is_inner_point {
            return Ok(());
        }
        check.check(directory.as_fd()).map_err(|message| {
            TreeError::Destination(Failure::new(
                Cause::new(CauseKind::Unconfirmed, message).with_path(path),
                b"",
                None,
            ))
        })
    }

    /// Rejects an entry that a fetch has not requested. The failure also prevents all deletions.
    fn check_scope(&mut self, cx: &Context, entry: &Entry<'_>) -> Result<(), EntryError> {
        let is_new = cx.tree.destination.opened().is_none() || cx.tree.destination.is_created();
        let age = if is_new { DestinationAge::New } else { DestinationAge::Existing };
        let name = if entry.name.is_empty() { b"destination" } else { entry.name };
        self.scope.admit(entry, age).map_err(|rejection| match rejection {
            Rejection::NotRequested => EntryError::new(ErrorCode::Forbidden, name, NOT_REQUESTED),
            // Every further entry would fail too, and one message explains the fix better.
            Rejection::ExportContents => stop(EntryError::new(ErrorCode::Forbidden, name, EXPORT_CONTENTS)),
        })
    }

    /// Reserves the name of an entry and of its ancestors, which may arrive after it.
    ///
    /// # Errors
    /// Another entry has one of these names in another spelling. The message names both.
    pub(crate) fn claim_name(
        &mut self,
        cx: &mut Context,
        placer: &mut Placer,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<(), EntryError> {
        // A directory is claimed by its opening entry. A write-only peer's dry run must not inspect the destination.
        let is_exempt = entry.name.is_empty()
            || entry.header.kind == EntryKind::DirectoryFinal
            || cx.plan.is_blind()
            || cx.plan.run == Run::List;
        if is_exempt {
            return Ok(());
        }
        let failed = |text: &str| EntryError::new(ErrorCode::Io, entry.name, text);
        if sole == IsOnlyEntry::No {
            placer.backups.note_received(entry.name);
            self.claim_path(cx, entry.name).map_err(|text| failed(&text))?;
        } else if cx.tree.destination.is_name_of(sole) {
            // The user has chosen this name.
            return Ok(());
        }
        let names =
            if entry.header.kind != EntryKind::Directory { self.earlier_names.as_mut() } else { None };
        match names.map_or(Ok(false), |names| names.is_taken(cx, entry.name)) {
            Ok(false) => Ok(()),
            Ok(true) => Err(failed(OTHER_SPELLING)),
            Err(errno) => Err(failed(&format!("{UNKNOWN}: {}", errno.desc()))),
        }
    }

    fn claim_path(&mut self, cx: &mut Context, path: &[u8]) -> Result<(), String> {
        let parent = split(path).0;
        if parent != self.claimed_directory.path {
            self.claim_directory(cx, parent)?;
        }
        if self.claimed_directory.is_exact {
            return Ok(());
        }
        self.claimed_directory.is_exact = claim_leaf(cx, path)?;
        Ok(())
    }

    fn claim_directory(&mut self, cx: &mut Context, path: &[u8]) -> Result<(), String> {
        for end in (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/'))) {
            let ancestor = &path[..end];
            let rest = self.claimed_directory.path.strip_prefix(ancestor);
            if !matches!(rest, Some([] | [b'/', ..])) {
                claim_leaf(cx, ancestor)?;
            }
        }
        self.claimed_directory = ClaimedDirectory { path: path.to_vec(), is_exact: false };
        Ok(())
    }
}

/// Keeps `--delete` from removing a path that the job does not write, in any spelling.
pub(crate) fn protect_name(cx: &mut Context, path: &[u8]) {
    if cx.plan.deletion.extraneous
        && !cx.tree.open_existing(split(path).0).is_some_and(|parent| parent.is_exact())
    {
        cx.sent.spellings.insert(path, Usage::Protected);
    }
}

/// Claims the last component of a path. Returns whether its directory needs no claims.
fn claim_leaf(cx: &mut Context, path: &[u8]) -> Result<bool, String> {
    let parent = split(path).0;
    let directory = cx.tree.open_existing(parent);
    // A dry run inspects only existing names, and there are none without a destination.
    if directory.is_none() && cx.plan.is_dry_run() {
        return Ok(true);
    }
    // In a real run, only the first entry finds no destination, and it has no entry to collide with.
    if let Some(directory) = directory {
        if directory.is_exact() {
            return Ok(true);
        }
        let spellings = &cx.sent.spellings;
        match spellings.find_alias(directory.as_fd(), path, Usage::Stored) {
            Ok(None) => {}
            Ok(Some(first)) => return Err(collision(path, &first)),
            Err(errno) => return Err(format!("{UNKNOWN}: {}", errno.desc())),
        }
        match directory.is_short_name(split(path).1) {
            Ok(false) => {}
            Ok(true) => return Err(SHORT_NAME_TAKEN.to_owned()),
            Err(errno) => return Err(format!("{UNKNOWN}: {}", errno.desc())),
        }
        // An undetected collision must not cost the only other copy, so the sender then removes no source.
        let removes_sources = cx.plan.update.is_only_copy;
        cx.ledger.report.summary.is_truncated |=
            removes_sources && spellings.may_miss_alias(directory.as_fd());
    }
    cx.sent.spellings.insert(path, Usage::Stored);
    Ok(false)
}

fn collision(path: &[u8], first_leaf: &[u8]) -> String {
    let leaf = split(path).1;
    let first = [&path[..path.len() - leaf.len()], first_leaf].concat();
    format!(
        "on this file system {} is the same name as {}, which stays: rename one of them at the source",
        Escaped(leaf),
        Escaped(&first)
    )
}

const OTHER_SPELLING: &str = "on this file system it is the same name as that of a file with another spelling, which \
    a move does not replace: rename one of them";
const UNKNOWN: &str = "cannot find out whether the file system tells its name from a similar one";

const NOT_REQUESTED: &str = "the peer sent an entry that was not requested, or that is excluded";
const EXPORT_CONTENTS: &str = "the peer sent a directory's contents instead of the requested name; if the source is \
    the path of an export, end it with a slash";

/// Whether the destination, or an earlier snapshot that it links to, has entries in this directory.
fn has_copy(cx: &mut Context, path: &[u8]) -> bool {
    let has_entries = |(root, directories): (&Arc<Directory>, &mut Directories)| {
        let Ok(directory) = directories.open(root, path, MkdirPolicy::Refuse) else { return false };
        // A directory that cannot be listed may hold a copy.
        let Ok(mut listing) = Dir::openat(&*directory, ".", OFlag::O_CLOEXEC, Mode::empty()) else {
            return true;
        };
        listing.iter().any(|entry| {
            !entry.is_ok_and(|entry| matches!(entry.file_name().to_bytes(), b"." | b".." | b"lost+found"))
        })
    };
    let destination = cx.tree.destination.opened().map(|root| (root, &mut cx.tree.directories));
    let bases = cx.bases.trees.iter_mut().map(|basis| (&basis.root, &mut basis.directories));
    // A write-only peer must not learn that, and it cannot delete.
    !cx.plan.hides_destination && destination.into_iter().chain(bases).any(has_entries)
}
