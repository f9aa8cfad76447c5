//! Moves a file without the space for a second copy, if `--delete` removes its old name.
//!
//! Whether the old name goes is known only at the end. Until then, a hard link under a temporary name holds the content.
//! The link gets the new name before anything is deleted. If the old name stays, the new name gets a copy instead, so that
//! a later write to one does not change the other.
use std::collections::HashMap;
use std::fmt::Debug;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use dwcp_abi::wire::Entry;
use dwcp_sys::xattr;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::libc::S_ISGID;
use nix::sys::stat::{FileStat, fstat, fstatat};
use nix::unistd::{fdatasync, getegid, linkat};
use rustix::fs::{IFlags, ioctl_getflags};

use super::copies::source_changed;
use super::index::Version;
use super::pending::{PendingFile, PendingFiles};
use super::search::{Candidate, Wanted};
use crate::destination::dir_cache::{Directory, MkdirPolicy};
use crate::destination::files::remove;
use crate::destination::filesystems::Volumes;
use crate::error::{Failures, TreeError};
use crate::metadata::default_acl;
use crate::paths::beneath::open_inside;
use crate::paths::regular::{is_same, open_regular};
use crate::paths::temp_name::{NameBuffer, TemporaryNames, split};
use crate::receive::compare::quick_check::is_recent;
use crate::receive::context::Context;
use crate::receive::deletion::deleting::{Deletion, uncleaned_directories};
use crate::receive::write::write_entry::Store;
use crate::receive::write::writer::Writer;
use crate::report::identity;
use crate::storage::caches::fresh_stat;
use crate::storage::digest::DigestKind;
use crate::storage::file_system::is_smb;
use crate::storage::stamp::FileStamp;

/// The moves of one job.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The path and status of the file that each of these open objects may turn out to be.
    pub(super) candidates: HashMap<u64, (Arc<[u8]>, FileStat)>,
    /// The files that have been linked.
    pub(super) pending: PendingFiles,
}

impl Moves {
    /// Links a file that is known to have an entry's digest into `parent`. Returns false if it must be copied instead.
    pub(super) fn link(
        &mut self,
        root: &Directory,
        names: &TemporaryNames,
        parent: &Directory,
        candidate: &Candidate,
        volumes: &mut Volumes,
        moved: PendingFile<'_>,
    ) -> bool {
        let Candidate { file, stat, path } = candidate;
        // Another entry may have linked it meanwhile.
        if FileStamp::of_file(file).ok() != Some(FileStamp::of(stat)) {
            return false;
        }
        // Another program may have written it without a flush.
        if is_recent(stat) {
            volumes.mark(parent);
            if !volumes.uses_syncfs(parent.volume) && fdatasync(file).is_err() {
                return false;
            }
        }
        let (old_parent, old_leaf) = split(path);
        let mut space = NameBuffer::new();
        let temporary = names.moved(moved.entry.name, &mut space);
        let link = |old_parent| linkat(old_parent, old_leaf, parent, temporary, AtFlags::empty());
        if open_inside(root, old_parent).and_then(link).is_err() {
            return false;
        }
        let is_recorded = fresh_stat(parent, temporary).is_ok_and(|linked| {
            let pending = PendingFile { ctime_ns: identity(&linked).ctime_ns, ..moved };
            is_same(&linked, stat)
                && linked.st_nlink == 2
                && Version::of(&linked) == Version::of(stat)
                && self.pending.push(&pending)
        });
        if !is_recorded {
            remove(parent, temporary);
        }
        is_recorded
    }
}

impl Store<'_> {
    /// Whether a candidate may be deleted by this job, and is exactly what writing the entry into `parent` would produce.
    pub(super) fn is_movable(
        &self,
        wanted: Wanted<'_>,
        parent: &Directory,
        candidate: &mut Candidate,
    ) -> bool {
        let may_be_deleted = self.may_defer
            && self.plan.deletion.extraneous
            && !wanted.replaces_file
            && wanted.root.inode == self.root.inode
            && parent.inode.0 == candidate.stat.st_dev
            && !is_smb(parent.capabilities.kind)
            && self.reuse.search.bounds.is_readable(&candidate.path)
            && !self.sent.contains(&candidate.path);
        if candidate.stat.st_nlink == 2 && !self.reuse.moves.pending.contains(wanted.entry.name) {
            // A killed run may have left its link.
            remove(parent, self.names.moved(wanted.entry.name, &mut NameBuffer::new()));
            let now =
                fstat(&candidate.file).ok().filter(|now| Version::of(now) == Version::of(&candidate.stat));
            candidate.stat = now.unwrap_or(candidate.stat);
        }
        may_be_deleted && candidate.stat.st_nlink == 1 && self.has_metadata(wanted.entry, parent, candidate)
    }

    /// What the job does not preserve must be as for a new file.
    fn has_metadata(&self, entry: &Entry<'_>, parent: &Directory, candidate: &Candidate) -> bool {
        let Candidate { file, stat, .. } = candidate;
        let plan = self.plan;
        let has_default_group = |parent: FileStat| {
            stat.st_gid == if parent.st_mode & S_ISGID == 0 { getegid().as_raw() } else { parent.st_gid }
        };
        !plan.metadata.rules.omits_times
            && !self.policy.would_change(&entry.header, stat)
            && (plan.metadata.owner || parent.is_own(stat))
            && (plan.metadata.group || fstat(parent).is_ok_and(has_default_group))
            && (plan.metadata.acls || default_acl::permissions(parent).is_none())
            && (!parent.capabilities.is_local() || inherited_flags(file) == inherited_flags(parent))
            && (plan.metadata.xattrs && plan.metadata.acls || lacks_attributes(file))
            && !(self.attributes.any() && self.attributes.differ(file, entry.extra))
    }
}

impl Writer {
    pub(crate) fn may_move(&self, object: u64) -> bool {
        self.reuse.moves.candidates.contains_key(&object)
    }

    /// Whether an entry may get its name only at the end of the job: it is moved, or takes its turn after one that is.
    pub(crate) fn waits_for_moves(&self, cx: &Context, entry: &Entry<'_>) -> bool {
        let Moves { candidates, pending } = &self.reuse.moves;
        if candidates.is_empty() && pending.is_empty() {
            return false;
        }
        cx.plan.naming.in_order
            || pending.contains(entry.name)
            || self.is_open(entry) && self.may_move(entry.header.object)
    }

    pub(crate) fn begin_move(
        &mut self,
        cx: &mut Context,
        object: u64,
        digest_kind: DigestKind,
        digest: [u8; 32],
    ) -> bool {
        self.link_object(cx, object, digest_kind, digest).is_some()
    }

    pub(crate) fn commit_move(&mut self, cx: &mut Context, object: u64) {
        let Some(open) = self.objects.take(object) else { return };
        cx.ledger.report_completed(&open.path);
        open.close_and_discard(&cx.names);
        self.objects.settle(object);
        if let Some(pending) = self.placer.tally.take_object(object) {
            self.placer.count(cx, pending);
        }
    }

    fn link_object(
        &mut self,
        cx: &mut Context,
        object: u64,
        digest_kind: DigestKind,
        digest: [u8; 32],
    ) -> Option<()> {
        let (path, stat) = self.reuse.moves.candidates.remove(&object)?;
        let root = cx.tree.destination.opened()?;
        let (entry, parent) = self.objects.entry(object)?;
        let (file, _) = self.reuse.search.bounds.open_file(root, &path)?;
        let candidate = Candidate { file, stat, path };
        let moved = PendingFile { entry, from: &candidate.path, digest_kind, digest, ctime_ns: 0 };
        self.reuse
            .moves
            .link(root, &cx.names, parent, &candidate, &mut cx.tree.directories.volumes, moved)
            .then_some(())
    }

    /// Gives each moved file its new name, as a link if its old name is about to be deleted, and otherwise as a copy.
    pub(super) fn place_moves(
        &mut self,
        cx: &mut Context,
        deletion: &mut Deletion,
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        if self.reuse.moves.pending.is_empty() {
            return Ok(());
        }
        cx.tree.flush()?;
        let uncleaned = uncleaned_directories(&mut self.placer);
        deletion.missing.sort_unstable();
        let pending = std::mem::take(&mut self.reuse.moves.pending);
        let result = pending.try_for_each(|file| {
            let name = file.entry.name;
            let parent = &new_parent(cx, file).ok_or_else(|| source_changed(name))?;
            let mut space = NameBuffer::new();
            let temporary = cx.names.moved(name, &mut space);
            let is_untouched =
                fresh_stat(parent, temporary).is_ok_and(|now| identity(&now).ctime_ns == file.ctime_ns);
            let placed = if is_untouched && deletion.will_delete(cx, &self.placer, file.from, &uncleaned) {
                cx.tree.directories.volumes.mark_directory(parent);
                let renamed = self.placer.replacing(cx).rename(parent, temporary, split(name).1, name);
                let Err(entry_error) = renamed else { return Ok(()) };
                cx.ledger.fail_late(entry_error, name, failures)
            } else {
                let (linked, _) = open_regular(parent, temporary).ok_or_else(|| source_changed(name))?;
                self.write_copy(cx, file, &linked, failures)
            };
            remove(parent, temporary);
            placed
        });
        self.reuse.moves.pending = pending;
        result
    }

    /// Copies the moved files whose old names the deletion has left after all, for example because of `--max-delete`.
    pub(crate) fn separate_moves(
        &mut self,
        cx: &mut Context,
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        let before = failures.count;
        let pending = std::mem::take(&mut self.reuse.moves.pending);
        let result = pending.try_for_each(|file| {
            let shared = new_parent(cx, file).filter(|parent| has_both_names(cx, file, parent));
            let opened = shared.and_then(|parent| open_regular(parent, split(file.entry.name).1));
            opened.map_or(Ok(()), |(shared, _)| self.write_copy(cx, file, &shared, failures))
        });
        self.reuse.moves.pending = pending;
        result?;
        self.publish_into(cx, failures)?;
        if failures.count > before {
            self.undo_moves(cx);
        }
        self.reuse.moves = Moves::default();
        Ok(())
    }

    /// Removes the links of a job that has failed. Each file keeps its old name, unless that has been deleted.
    pub(crate) fn undo_moves(&self, cx: &mut Context) {
        let undone = self.reuse.moves.pending.try_for_each(|file| {
            if let Some(parent) = &new_parent(cx, file) {
                remove(parent, cx.names.moved(file.entry.name, &mut NameBuffer::new()));
                if has_both_names(cx, file, parent) {
                    remove(parent, split(file.entry.name).1);
                }
            }
            Ok(())
        });
        if let Err(error) = undone {
            tracing::warn!(%error, "the links of moved files stay until the next run");
        }
    }
}

/// Opens the new directory of a moved file.
fn new_parent(cx: &mut Context, file: &PendingFile<'_>) -> Option<Arc<Directory>> {
    cx.tree
        .directories
        .open(cx.tree.destination.opened()?, split(file.entry.name).0, MkdirPolicy::Refuse)
        .ok()
}

/// Whether a move has left its old and its new name on one inode. If the source has the old name, `--hard-links` may
/// have joined the two on purpose.
fn has_both_names(cx: &mut Context, file: &PendingFile<'_>, parent: &Directory) -> bool {
    let new = fstatat(parent, split(file.entry.name).1, AtFlags::AT_SYMLINK_NOFOLLOW);
    new.is_ok_and(|new| {
        new.st_nlink > 1
            && !cx.sent.contains(file.from)
            && cx.tree.stat_of(file.from).is_some_and(|old| is_same(&old, &new))
    })
}

/// The flags of chattr(1) that a file gets from its directory, and that decide how its data is stored.
fn inherited_flags(inode: impl AsFd) -> IFlags {
    ioctl_getflags(inode).map_or(IFlags::empty(), |flags| flags & (IFlags::NOCOW | IFlags::COMPRESSED))
}

/// Every file has an SELinux label, which `mv` keeps too.
fn lacks_attributes(file: &OwnedFd) -> bool {
    matches!(
        xattr::list(file, &mut [0; 32]),
        Ok(b"" | b"security.selinux\0" | b"system.nfs4_acl\0") | Err(Errno::EOPNOTSUPP)
    )
}
