//! Moves a file without the space for a second copy, if `--delete` removes its old name.
//!
//! Whether the old name goes is known only at the end. Until then, a hard link under a temporary name holds the content.
//! The link gets the new name before anything is deleted. If the old name stays, the new name gets a copy instead, so that
//! a later write to one does not change the other.
use std::collections::{HashMap, HashSet};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use dwcp_abi::wire::{Entry, FLAG_MOUNTED};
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
use crate::digest::DigestKind;
use crate::error::{Failures, TreeError};
use crate::metadata::default_acl;
use crate::paths::beneath::open_inside;
use crate::paths::regular::{is_same, open_regular};
use crate::paths::temp_name::{NameBuffer, TemporaryNames, split};
use crate::receive::compare::quick_check::is_recent;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::receiver::{Receiver, error, stop};
use crate::receive::write::write_entry::Store;
use crate::report::identity;
use crate::source::source_file::FileStamp;
use crate::storage::caches::fresh_stat;
use crate::storage::file_system::is_smb;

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
            && self.options.delete
            && !wanted.is_taken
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
        let options = self.options;
        let has_default_group = |parent: FileStat| {
            stat.st_gid == if parent.st_mode & S_ISGID == 0 { getegid().as_raw() } else { parent.st_gid }
        };
        options.sets_times
            && !self.policy.would_change(&entry.header, stat)
            && (options.owner || parent.is_own(stat))
            && (options.group || fstat(parent).is_ok_and(has_default_group))
            && (options.acls || default_acl::permissions(parent).is_none())
            && (!parent.capabilities.is_local() || inherited_flags(file) == inherited_flags(parent))
            && (options.xattrs && options.acls || lacks_attributes(file))
            && !(self.attributes.any() && self.attributes.differ(file, entry.extra))
    }
}

impl Receiver {
    /// Whether [`Receiver::begin_move`] is likely to succeed if the first of an object's other files is equal to it.
    #[must_use]
    pub fn may_move(&self, object: u64) -> bool {
        self.reuse.moves.candidates.contains_key(&object)
    }

    /// Links the first other file of an object, which has been found to have the object's digest. Returns false if the object
    /// must be written and committed after all. Otherwise [`Receiver::commit_move`] must follow.
    pub fn begin_move(&mut self, object: u64, digest_kind: DigestKind, digest: [u8; 32]) -> bool {
        self.link_object(object, digest_kind, digest).is_some()
    }

    /// Completes such an object, and removes its partial file, which the caller must have closed.
    pub fn commit_move(&mut self, object: u64) {
        let Some(open) = self.objects.take(object) else { return };
        self.report_completed(&open.path);
        open.close_and_discard(&self.names);
        self.objects.settle(object);
        if let Some(pending) = self.tally.take_object(object) {
            self.count(pending);
        }
    }

    fn link_object(&mut self, object: u64, digest_kind: DigestKind, digest: [u8; 32]) -> Option<()> {
        let (path, stat) = self.reuse.moves.candidates.remove(&object)?;
        let root = self.destination.opened()?;
        let (entry, parent) = self.objects.entry(object)?;
        let (file, _) = self.reuse.search.bounds.open_file(root, &path)?;
        let candidate = Candidate { file, stat, path };
        let moved = PendingFile { entry, from: &candidate.path, digest_kind, digest, ctime_ns: 0 };
        self.reuse
            .moves
            .link(root, &self.names, parent, &candidate, &mut self.directories.volumes, moved)
            .then_some(())
    }

    /// Gives each moved file its new name, as a link if its old name is about to be deleted, and otherwise as a copy.
    pub(super) fn place_moves(&mut self, failures: &mut Failures) -> Result<(), TreeError> {
        if self.reuse.moves.pending.is_empty() {
            return Ok(());
        }
        self.flush()?;
        let uncleaned = self.uncleaned_directories();
        self.sync.missing.sort_unstable();
        self.for_each_move(|receiver, file, parent| {
            let name = file.entry.name;
            let parent = parent.ok_or_else(|| source_changed(name))?;
            let mut space = NameBuffer::new();
            let temporary = receiver.names.moved(name, &mut space);
            let is_untouched =
                fresh_stat(parent, temporary).is_ok_and(|now| identity(&now).ctime_ns == file.ctime_ns);
            let placed = if is_untouched && receiver.will_delete(file.from, &uncleaned) {
                receiver.directories.volumes.mark_directory(parent);
                let renamed = receiver.replacing().rename(parent, temporary, split(name).1, name);
                let Err(entry_error) = renamed else { return Ok(()) };
                receiver.fail_late(entry_error, name, failures)
            } else {
                let (linked, _) = open_regular(parent, temporary).ok_or_else(|| source_changed(name))?;
                receiver.write_copy(file, &linked, failures)
            };
            remove(parent, temporary);
            placed
        })
    }

    /// Copies the moved files whose old names the deletion has left after all, for example because of `--max-delete`.
    pub(crate) fn separate_moves(&mut self, failures: &mut Failures) -> Result<(), TreeError> {
        let before = failures.count;
        self.for_each_move(|receiver, file, parent| {
            let shared = parent.filter(|parent| receiver.has_both_names(file, parent));
            let opened = shared.and_then(|parent| open_regular(parent, split(file.entry.name).1));
            opened.map_or(Ok(()), |(shared, _)| receiver.write_copy(file, &shared, failures))
        })?;
        self.publish_into(failures)?;
        if failures.count > before {
            self.undo_moves();
        }
        self.reuse.moves = Moves::default();
        Ok(())
    }

    /// Removes the links of a job that has failed. Each file keeps its old name, unless that has been deleted.
    pub(crate) fn undo_moves(&mut self) {
        let undone = self.for_each_move(|receiver, file, parent| {
            if let Some(parent) = parent {
                remove(parent, receiver.names.moved(file.entry.name, &mut NameBuffer::new()));
                if receiver.has_both_names(file, parent) {
                    remove(parent, split(file.entry.name).1);
                }
            }
            Ok(())
        });
        if let Err(error) = undone {
            tracing::warn!(%error, "the links of moved files stay until the next run");
        }
    }

    /// Calls `visit` with each move and its new directory, until it fails.
    fn for_each_move(
        &mut self,
        mut visit: impl FnMut(&mut Self, &PendingFile<'_>, Option<&Arc<Directory>>) -> Result<(), TreeError>,
    ) -> Result<(), TreeError> {
        let Some(root) = self.destination.opened().cloned() else { return Ok(()) };
        let pending = std::mem::take(&mut self.reuse.moves.pending);
        let mut result = Ok(());
        let listed = pending.for_each_batch(|files| {
            if result.is_ok() {
                result = files.iter().try_for_each(|file| {
                    let parent =
                        self.directories.open(&root, split(file.entry.name).0, MkdirPolicy::Refuse).ok();
                    visit(self, file, parent.as_ref())
                });
            }
        });
        self.reuse.moves.pending = pending;
        result.and(listed.map_err(|entry_error| error(stop(entry_error), b"", None)))
    }

    /// Whether a move has left its old and its new name on one inode. If the source has the old name, `--hard-links` may
    /// have joined the two on purpose.
    fn has_both_names(&mut self, file: &PendingFile<'_>, parent: &Directory) -> bool {
        let new = fstatat(parent, split(file.entry.name).1, AtFlags::AT_SYMLINK_NOFOLLOW);
        new.is_ok_and(|new| {
            new.st_nlink > 1
                && !self.sent.contains(file.from)
                && self.stat_of(file.from).is_some_and(|old| is_same(&old, &new))
        })
    }

    /// Whether `--delete` is going to remove a path that no rule protects. Its nearest received ancestor decides.
    fn will_delete(&self, mut path: &[u8], uncleaned: &HashSet<Vec<u8>>) -> bool {
        if self.errors_against_deletion(0) > 0 || self.sent.contains(path) {
            return false;
        }
        while !path.is_empty() && !self.sent.contains(path) {
            if self.sync.missing.binary_search_by(|missing| missing[..].cmp(path)).is_ok() {
                return true;
            }
            path = split(path).0;
        }
        if path.is_empty() {
            self.sent.root
        } else if matches!(self.waiting.name_of(path), Ok(Some(_))) {
            // A file or a link replaces the whole directory.
            true
        } else {
            self.sent.may_have(path, SeenAs::Directory) && !uncleaned.contains(path)
        }
    }

    /// The received directories in which nothing is deleted: mount points, and those that only lead to listed paths.
    fn uncleaned_directories(&mut self) -> HashSet<Vec<u8>> {
        let start = self.dir_metadata_list.position();
        let records = std::iter::from_fn(|| self.dir_metadata_list.next_batch()).flatten();
        let paths = records
            .filter(|record| record.header.flags & FLAG_MOUNTED != 0)
            .map(|record| record.path)
            .collect();
        self.dir_metadata_list.rewind(start);
        paths
    }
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
