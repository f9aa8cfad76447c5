//! `--backup`: keeps replaced and deleted entries, either under their relative paths in a separate tree
//! (`--backup-dir`) or beside their originals. A suffix may be appended to their names.
//!
//! An entry that is about to be replaced gets a hard link in that tree, or a copy if a link is impossible, so its final
//! name never goes missing. The order on disk is: backup, [`Journal`] record, replacement. A job never overwrites its
//! own backups, and makes none of its own versions. The journal lists the versions that the job has written or backed up,
//! so a later attempt recognises one that another program has written meanwhile, and gives it a further backup.
//!
//! A backup never takes the name of an entry that the job has received, or of another backup of the job. It gets the
//! suffix once more instead. If the entry arrives later, it replaces the backup, which is then backed up itself.
mod bursts;
pub(crate) mod copy;

use std::fmt::Debug;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::Arc;

use dwcp_abi::wire::ErrorCode;
use dwcp_outcome::{Cause, CauseKind};
use dwcp_sys::directory_path::directory_path;
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, renameat};
use nix::sys::stat::{FileStat, fstatat};
use nix::unistd::{UnlinkatFlags, linkat, unlinkat};

use super::spellings::Usage;
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::files::remove;
use crate::destination::folding::ignores_case;
use crate::destination::target::{Destination, Root};
use crate::error::{EntryError, TreeError, refused};
use crate::folded_names::fold;
use crate::journal::Journal;
use crate::metadata::{kind_of, mode};
use crate::paths::beneath::{Links, open_directory, open_inside};
use crate::paths::regular::{open_leaf, open_node};
use crate::paths::temp_name::{NameBuffer, TemporaryNames, split};
use crate::paths::unsafe_link::is_unsafe_at;
use crate::plan::BackupPlan;
use crate::receive::context::Context;
use crate::receive::resources::Resources;

/// The resolved backup directory of a job.
#[derive(Debug)]
pub struct BackupDir {
    /// The directory; it is created with the first backup.
    pub root: Root,
    /// Its canonical path when the job was admitted.
    pub canonical: PathBuf,
    /// Its path relative to the destination, if it lies inside.
    pub inside: Option<Vec<u8>>,
    /// The file that lists the paths which the job has dealt with, in all attempts.
    pub journal: PathBuf,
}

/// The backups of one job. By default there are none, and every method does nothing.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    inside: Option<Vec<u8>>,
    /// The suffix, if backups are kept beside their originals.
    beside: Option<Vec<u8>>,
    /// Backups of earlier jobs beside their originals are not deleted.
    keeps_old: bool,
    /// With `--safe-links`, links that may lead out of the tree get no backup.
    drops_unsafe_links: bool,
    /// Absent in a dry run, too.
    tree: Option<BackupTree>,
    /// Why [`Backups::before_directory`] last returned false.
    pub(crate) failed: Option<EntryError>,
}

/// An existing entry of the destination.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Existing<'a> {
    pub(crate) directory: BorrowedFd<'a>,
    pub(crate) leaf: &'a [u8],
    /// Its path below the destination.
    pub(crate) path: &'a [u8],
}

#[derive(Debug)]
struct BackupTree {
    /// `None` if backups are kept beside their originals.
    place: Option<Destination>,
    suffix: Vec<u8>,
    /// The path that `place` must have. `None` once that has been checked.
    expected_path: Option<PathBuf>,
    directories: Directories,
    /// The paths that were backed up or had nothing to back up, their known versions, and the [`Taken`] names.
    journal: Journal,
    /// An earlier attempt has written to the journal.
    is_retry: bool,
    temporary: Vec<u8>,
    /// Whether to skip the backup of an entry whose replacement is identical. False for a write-only peer, which must
    /// not learn that they are identical.
    compares: bool,
    /// See [`bursts`].
    meets_bursts: bool,
    /// Backups were made since the last commit.
    is_dirty: bool,
    /// A commit has failed. The kernel reports a writeback error only once, so no later commit can be trusted.
    broken: Option<String>,
}

/// How an entry gets into the backup tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Duplicate {
    /// As a second name if that is possible.
    Link,
    /// As a separate file, because the original will be overwritten.
    Copy,
}

/// What has taken a name, which is a path from the root of the backups.
#[derive(Debug, Clone, Copy)]
enum Taken {
    Entry,
    Backup,
    /// A backup has the name in some spelling, in a directory that may fold names.
    SimilarBackup,
}

impl Taken {
    /// The journal record. It starts with a NUL, so it differs from all paths.
    fn record(self, path: &[u8]) -> Vec<u8> {
        match self {
            // The file system may fold names. If it does not, a backup merely gets a longer name than it needs.
            Self::Entry => [b"\0e", &fold(path)[..]].concat(),
            Self::Backup => [b"\0b", path].concat(),
            Self::SimilarBackup => [b"\0s", &fold(path)[..]].concat(),
        }
    }
}

impl Backups {
    pub(crate) fn open(
        cx: &mut Context,
        plan: BackupPlan,
        resources: &mut Resources,
    ) -> Result<Self, TreeError> {
        let inside = resources.backup_dir.as_mut().and_then(|directory| directory.inside.take());
        if let Some(path) = &inside {
            // The file system may list each of these directories in another spelling.
            for end in (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/'))) {
                cx.sent.spellings.insert(&path[..end], Usage::Protected);
            }
        }
        Ok(Self {
            inside,
            beside: plan.is_beside_originals.then(|| plan.suffix.clone()),
            keeps_old: plan.keeps_old,
            drops_unsafe_links: cx.plan.update.skips_unsafe_links,
            tree: cx.plan.naming.backs_up.then(|| BackupTree::open(cx, plan, resources)).transpose()?,
            failed: None,
        })
    }

    pub(crate) fn are_beside_originals(&self) -> bool {
        self.beside.is_some()
    }

    /// Whether a name in a directory is a backup beside its original that must not be deleted.
    pub(crate) fn is_kept_backup(&self, path: &[u8]) -> bool {
        let Some(original) = self.beside.as_ref().and_then(|suffix| path.strip_suffix(&suffix[..])) else {
            return false;
        };
        let is_of_this_job = |tree: &BackupTree| {
            tree.journal.contains(original)
                || tree.journal.contains(&Taken::Backup.record(path))
                || tree.journal.check().is_err()
        };
        self.keeps_old || self.tree.as_ref().is_some_and(is_of_this_job)
    }

    /// Reserves the name of a received entry if a backup could get it.
    pub(crate) fn note_received(&mut self, path: &[u8]) {
        let Some(tree) = &mut self.tree else { return };
        let name = match (&self.beside, &self.inside) {
            (Some(suffix), _) => Some(path).filter(|path| fold(path).ends_with(&fold(suffix))),
            (None, Some(inside)) => path.strip_prefix(&inside[..]).and_then(|rest| rest.strip_prefix(b"/")),
            (None, None) => None,
        };
        if let Some(record) = name.map(|name| Taken::Entry.record(name))
            && !tree.journal.contains(&record)
        {
            tree.journal.insert(&record);
        }
    }

    /// Whether a path below the destination is the backup directory or lies in it.
    pub(crate) fn protects(&self, path: &[u8]) -> bool {
        let rest = self.inside.as_ref().and_then(|inside| path.strip_prefix(&inside[..]));
        rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'/')))
    }

    /// Whether a path below the destination is the backup directory or one of its ancestors.
    pub(crate) fn leads_through(&self, path: &[u8]) -> bool {
        let rest = self.inside.as_ref().and_then(|inside| inside.strip_prefix(path));
        rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'/')))
    }

    /// Backs up an entry, if it exists, that the file `replacement` of the same directory is about to replace.
    /// [`Backups::commit`] must succeed before the rename.
    pub(crate) fn before_replace(
        &mut self,
        old: Existing<'_>,
        replacement: Option<&[u8]>,
    ) -> Result<(), EntryError> {
        let Some(tree) = &mut self.tree else { return Ok(()) };
        let is_repeated = tree.journal.contains(old.path);
        if is_repeated && !tree.is_retry {
            return Ok(());
        }
        match fstatat(old.directory, old.leaf, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Err(Errno::ENOENT) => {}
            Err(errno) => return Err(old.not_backed_up(errno)),
            // The contents of a directory are backed up when they are deleted.
            Ok(stat) if kind_of(&stat) == Some(Type::Directory) => {}
            Ok(_) if self.drops_unsafe_links && is_unsafe_at(old.directory, old.leaf, old.path) => {}
            Ok(stat) if is_repeated && tree.knows_version(old.path, &stat) => {}
            Ok(stat)
                if tree.compares && replacement.is_some_and(|new| copy::is_identical(old, &stat, new)) =>
            {
                return Ok(());
            }
            Ok(stat)
                if tree.meets_bursts
                    && tree.compares
                    && replacement.is_some_and(|new| bursts::is_continued(old, &stat, new)) => {}
            Ok(stat) => tree.duplicate(old, &stat, Duplicate::Link)?,
        }
        if let Some(new) = replacement
            && let Ok(stat) = fstatat(old.directory, new, AtFlags::AT_SYMLINK_NOFOLLOW)
        {
            tree.note_version(old.path, &stat);
        }
        if !is_repeated {
            tree.journal.insert(old.path);
        }
        Ok(())
    }

    /// Makes a durable copy of a regular file that is about to be overwritten in place. A later attempt makes none,
    /// because it cannot tell the writes of the earlier one from those of another program.
    pub(crate) fn before_overwrite(&mut self, old: Existing<'_>, stat: &FileStat) -> Result<(), EntryError> {
        let Some(tree) = &mut self.tree else { return Ok(()) };
        if !tree.journal.contains(old.path) {
            tree.duplicate(old, stat, Duplicate::Copy)?;
            tree.journal.insert(old.path);
        }
        tree.commit(old.path)
    }

    /// Makes the backups so far durable, then their journal records. `path` is the entry that waits for this.
    pub(crate) fn commit(&mut self, path: &[u8]) -> Result<(), EntryError> {
        self.tree.as_mut().map_or(Ok(()), |tree| tree.commit(path))
    }

    /// Backs up the file or link at `path` below `root`, which a directory is about to replace. Returns whether it may
    /// be removed.
    pub(crate) fn before_directory(&mut self, root: &Directory, path: &[u8]) -> bool {
        if self.tree.is_none() {
            return true;
        }
        let (parent, leaf) = split(path);
        let parent = open_inside(root, parent).map_err(|errno| EntryError::system(errno, BACK_UP, path));
        let kept = parent
            .and_then(|parent| self.before_replace(Existing { directory: parent.as_fd(), leaf, path }, None))
            .and_then(|()| self.commit(path));
        self.failed = kept.err();
        self.failed.is_none()
    }

    /// Backs up an entry that is about to be deleted. It may be gone afterwards: a rename is the cheapest backup.
    pub(crate) fn before_delete(&mut self, old: Existing<'_>, stat: &FileStat) -> Result<(), EntryError> {
        let rest = self.inside.as_ref().and_then(|inside| inside.strip_prefix(old.path));
        let is_directory = kind_of(stat) == Some(Type::Directory);
        let holds_backups = is_directory && rest.is_some_and(|rest| rest.starts_with(b"/"));
        let needs_none =
            self.beside.as_ref().is_some_and(|suffix| is_directory || old.leaf.ends_with(suffix))
                || self.drops_unsafe_links && is_unsafe_at(old.directory, old.leaf, old.path);
        let Some(tree) = self.tree.as_mut().filter(|_| !holds_backups && !needs_none) else { return Ok(()) };
        if is_directory {
            // The backup that this job made of a file must not be overwritten by the directory that replaced the file.
            if tree.journal.contains(old.path) && tree.has_file(old.path) {
                return Ok(());
            }
            return tree.directory(old, &[old.leaf, b"/"].concat(), old.path).map(drop);
        }
        if tree.journal.contains(old.path) && (!tree.is_retry || tree.knows_version(old.path, stat)) {
            return Ok(());
        }
        let to = tree.directory(old, b"", split(old.path).0)?;
        let suffix = tree.free_suffix(&to, old)?;
        tree.protect_earlier(&to, old, &suffix, stat)?;
        if renameat(old.directory, old.leaf, &*to, &[old.leaf, &suffix].concat()[..]).is_ok() {
            tree.note_backup(&to, old.path, &suffix);
            tree.journal.insert(old.path);
            return Ok(());
        }
        tree.duplicate(old, stat, Duplicate::Link)?;
        tree.journal.insert(old.path);
        tree.commit(old.path)
    }
}

impl BackupTree {
    fn open(cx: &Context, plan: BackupPlan, resources: &mut Resources) -> Result<Self, TreeError> {
        let directory = resources.backup_dir.take();
        let journal =
            directory.as_ref().map_or(&resources.backup_journal, |directory| &directory.journal).clone();
        let (root, expected_path) = directory.map(|directory| (directory.root, directory.canonical)).unzip();
        let mut directories = Directories::new(resources.limits.directories_max);
        directories.volumes.own_files = cx.tree.destination.own_files.clone();
        let place = root.map(|root| Destination::find(root, &mut directories)).transpose();
        let place = place.map_err(|error| refused(error.code(), b"--backup-dir", &error.to_string()))?;
        let journal = Journal::open(&journal).map_err(|error| {
            let text = format!("cannot open its journal in the receiver's state directory: {error}");
            refused(ErrorCode::Io, b"--backup-dir", &text)
        })?;
        Ok(Self {
            place,
            suffix: plan.suffix,
            meets_bursts: plan.meets_bursts,
            expected_path,
            directories,
            is_retry: journal.count() > 0,
            journal,
            temporary: temporary_name(&cx.names),
            compares: !cx.plan.hides_destination,
            is_dirty: false,
            broken: None,
        })
    }

    /// Whether the job has written this version of `path`, or has backed it up.
    fn knows_version(&self, path: &[u8], stat: &FileStat) -> bool {
        self.journal.contains(&version_record(path, stat))
    }

    fn note_version(&mut self, path: &[u8], stat: &FileStat) {
        if !self.knows_version(path, stat) {
            self.journal.insert(&version_record(path, stat));
        }
    }

    /// The suffix that gives the backup of `old` a name that is neither [`Taken`] nor that of an own file.
    fn free_suffix(&self, to: &Directory, old: Existing<'_>) -> Result<Vec<u8>, EntryError> {
        // The only entry of a job may have another name at the destination than in its path.
        let Existing { leaf, path, .. } = old;
        let is_taken = |suffix: &[u8]| {
            let name = [path, suffix].concat();
            let is = |taken: Taken| self.journal.contains(&taken.record(&name));
            // A directory is never backed up beside itself, so one with that name is the user's.
            let is_directory = || {
                let found = fstatat(to, split(&name).1, AtFlags::AT_SYMLINK_NOFOLLOW);
                found.is_ok_and(|stat| kind_of(&stat) == Some(Type::Directory))
            };
            is(Taken::Entry)
                || self.directories.volumes.own_files.reserves(to, &[leaf, suffix].concat()).is_some()
                || self.place.is_none() && is_directory()
                || is(Taken::Backup)
                || is(Taken::SimilarBackup) && ignores_case(to.as_fd()) != Ok(false)
        };
        let mut suffix = self.suffix.clone();
        // An earlier attempt may have given the ordinary name to the first backup of this path.
        if self.journal.contains(path) {
            suffix.extend_from_slice(self.further_suffix());
        }
        while is_taken(&suffix) {
            suffix.extend_from_slice(self.further_suffix());
        }
        // An incomplete journal could let this backup replace an earlier one of the same job.
        self.journal.check().map_err(|error| {
            EntryError::new(ErrorCode::Io, path, &format!("cannot {BACK_UP}: {error}"))
                .with_errno(error.raw_os_error())
        })?;
        Ok(suffix)
    }

    /// A suffix that folds to nothing, such as none or a dot, would not lead to another name if it were repeated.
    fn further_suffix(&self) -> &[u8] {
        if fold(&self.suffix).is_empty() { b"~" } else { &self.suffix }
    }

    /// Reserves the name of a backup if another backup could get it.
    fn note_backup(&mut self, to: &Directory, path: &[u8], suffix: &[u8]) {
        // A backup directory on another file system may fold two names that the destination tells apart.
        if self.place.is_some() && !to.is_exact() {
            self.journal.insert(&Taken::SimilarBackup.record(&[path, suffix].concat()));
        }
        // Otherwise only a repeated suffix lets the backups of two paths meet.
        if suffix != self.suffix || path.ends_with(self.further_suffix()) {
            self.journal.insert(&Taken::Backup.record(&[path, suffix].concat()));
        }
    }

    /// Call this before the backup of `old`, whose status is `stat`, replaces an earlier one.
    fn protect_earlier(
        &self,
        to: &Directory,
        old: Existing<'_>,
        suffix: &[u8],
        stat: &FileStat,
    ) -> Result<(), EntryError> {
        if !self.meets_bursts {
            return Ok(());
        }
        bursts::set_aside(to, old.leaf, suffix, stat).map_err(|errno| old.not_backed_up(errno))
    }

    /// Gives an entry a second name, or a copy, in the backup tree. That atomically replaces an older backup.
    fn duplicate(&mut self, old: Existing<'_>, stat: &FileStat, how: Duplicate) -> Result<(), EntryError> {
        let to = self.directory(old, b"", split(old.path).0)?;
        let suffix = self.free_suffix(&to, old)?;
        self.protect_earlier(&to, old, &suffix, stat)?;
        let leaf = &[old.leaf, &suffix].concat()[..];
        // A link is atomic, so a name without an older backup needs no temporary one.
        if how == Duplicate::Copy || linkat(old.directory, old.leaf, &*to, leaf, AtFlags::empty()).is_err() {
            self.replace_older(old, stat, how, &to, leaf).map_err(|errno| old.not_backed_up(errno))?;
        }
        self.note_backup(&to, old.path, &suffix);
        self.note_version(old.path, stat);
        Ok(())
    }

    /// Makes the backup under a temporary name, and renames it to `leaf` in `to`.
    fn replace_older(
        &self,
        old: Existing<'_>,
        stat: &FileStat,
        how: Duplicate,
        to: &Directory,
        leaf: &[u8],
    ) -> Result<(), Errno> {
        let temporary = &self.temporary[..];
        remove(to, temporary);
        // A link fails across mounts, on FAT and SMB, and for another user's file (fs.protected_hardlinks).
        let is_linked = how == Duplicate::Link
            && linkat(old.directory, old.leaf, to, temporary, AtFlags::empty()).is_ok();
        let made = if is_linked { Ok(()) } else { copy::copy(old, stat, to, temporary) };
        let rename = || renameat(to, temporary, to, leaf);
        let named = made.and_then(|()| match rename() {
            Err(Errno::EISDIR) => give_way(to, leaf).and_then(|()| rename()),
            renamed => renamed,
        });
        // rename(2) leaves both names if they are links to one file.
        remove(to, temporary);
        named
    }

    /// Opens the directory of the backup tree that corresponds to the destination's directory `path`. `relative` is the
    /// same directory as seen from the directory of `old`; it is empty or ends with a slash. New directories get the
    /// owner and mode of their originals, so backups are as private as the originals.
    fn directory(
        &mut self,
        old: Existing<'_>,
        relative: &[u8],
        path: &[u8],
    ) -> Result<Arc<Directory>, EntryError> {
        let failed = |origin: Cause| EntryError::following(&origin, old.path, &format!("cannot {BACK_UP}"));
        let Some(place) = &mut self.place else {
            let own = open_directory(old.directory, b".", Links::Refuse)
                .and_then(|own| self.directories.adopt(own));
            let own = own.map_err(|errno| old.not_backed_up(errno))?;
            self.directories.volumes.mark(&own);
            self.is_dirty = true;
            return Ok(own);
        };
        let mut ends = vec![0];
        ends.extend((1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/'))));
        let original = |depth: usize| {
            let ancestor = [relative, &b"../".repeat(ends.len() - 1 - depth), b"."].concat();
            open_leaf(old.directory, &ancestor).or_else(|_| open_node(old.directory, &ancestor)).ok()
        };
        let is_first = place.opened().is_none();
        let root = place.inside(&mut self.directories, mode(0o700));
        let root = Arc::clone(root.map_err(|error| failed(error.into()))?);
        // The directory is opened at the first backup. Another job may have put a symbolic link in its path by then.
        if let Some(expected) = &self.expected_path {
            if !directory_path(&root.descriptor, Some(expected)).is_ok_and(|found| found == *expected) {
                return Err(failed(Cause::new(
                    ErrorCode::Forbidden,
                    "the path of --backup-dir has changed since the transfer began",
                )));
            }
            self.expected_path = None;
        }
        if is_first && place.is_created() {
            copy::adopt_directory(&root, original(0));
        }
        let mut opened = self.directories.open(&root, path, MkdirPolicy::Refuse);
        if opened.is_err() {
            for (depth, end) in ends.iter().enumerate().skip(1) {
                let part = &path[..*end];
                if self.directories.open(&root, part, MkdirPolicy::Refuse).is_err() {
                    // As in rsync, a directory replaces an older backup of a file with the same name.
                    let made = self.directories.open_replacing(
                        &root,
                        part,
                        MkdirPolicy::Create(mode(0o700)),
                        |file| !self.journal.contains(&Taken::SimilarBackup.record(file)),
                    );
                    let made = made.map_err(|entry_error| failed(entry_error.cause))?;
                    copy::adopt_directory(&made, original(depth));
                    self.directories.volumes.mark(&made);
                }
            }
            opened = self.directories.open(&root, path, MkdirPolicy::Refuse);
        }
        let directory = opened.map_err(|entry_error| failed(entry_error.cause))?;
        self.directories.volumes.mark(&directory);
        self.is_dirty = true;
        Ok(directory)
    }

    fn has_file(&self, path: &[u8]) -> bool {
        let (parent, leaf) = split(path);
        let parent = self
            .place
            .as_ref()
            .and_then(Destination::opened)
            .and_then(|root| open_inside(&**root, parent).ok());
        let found = parent.and_then(|parent| {
            fstatat(parent, &[leaf, &self.suffix].concat()[..], AtFlags::AT_SYMLINK_NOFOLLOW).ok()
        });
        found.is_some_and(|stat| kind_of(&stat) != Some(Type::Directory))
    }

    fn commit(&mut self, path: &[u8]) -> Result<(), EntryError> {
        if self.broken.is_none() {
            self.broken = self.flush().err().map(|error| error.to_string());
        }
        self.broken.as_ref().map_or(Ok(()), |why| {
            Err(EntryError::new(
                ErrorCode::Io,
                path,
                &format!("cannot flush the backups or their journal to disk: {why}"),
            ))
        })
    }

    fn flush(&mut self) -> std::io::Result<()> {
        // Records of paths that had nothing to back up need no sync.
        if !std::mem::take(&mut self.is_dirty) {
            return self.journal.write();
        }
        self.directories.volumes.flush()?;
        self.journal.write()?;
        self.journal.sync()
    }
}

impl Existing<'_> {
    fn not_backed_up(&self, errno: Errno) -> EntryError {
        let mut entry_error = EntryError::system(errno, BACK_UP, self.path);
        if errno == Errno::ENOSPC {
            // Report an I/O error. A lack of space would make the sender resend the entry, which would not help here.
            entry_error.cause.kind = CauseKind::Io;
            entry_error.cause.reason = format!("cannot {BACK_UP}: its disk is full; free space there");
        }
        entry_error
    }
}

/// The journal record of one version of a path. It omits the inode number, which FAT and FUSE do not keep, and the ctime,
/// which a rename changes.
fn version_record(path: &[u8], stat: &FileStat) -> Vec<u8> {
    let words = [stat.st_size, stat.st_mtime, stat.st_mtime_nsec].map(i64::to_le_bytes);
    [b"\0v", words.as_flattened(), path].concat()
}

/// Frees the name of a directory with older backups, whose original has since become a file. They may be last copies, so a
/// directory that is not empty gets a numbered name, as with `cp --backup=numbered`.
fn give_way(parent: &Directory, leaf: &[u8]) -> Result<(), Errno> {
    match unlinkat(parent, leaf, UnlinkatFlags::RemoveDir) {
        Err(Errno::ENOTEMPTY | Errno::EEXIST) => {}
        removed => return removed,
    }
    let stem = if leaf.len() <= STEM_BYTES_MAX { leaf } else { b"long name" };
    let mut number = 1_u32;
    loop {
        let aside = [stem, format!(".~{number}~").as_bytes()].concat();
        match fstatat(parent, &aside[..], AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(_) => number += 1,
            Err(Errno::ENOENT) => return renameat(parent, leaf, parent, &aside[..]),
            Err(errno) => return Err(errno),
        }
    }
}

/// The temporary name of a backup. It uses an object number that no job assigns.
fn temporary_name(names: &TemporaryNames) -> Vec<u8> {
    names.object(u64::MAX, &mut NameBuffer::new()).to_vec()
}

/// A longer name leaves no room for a number.
const STEM_BYTES_MAX: usize = 240;
const BACK_UP: &str = "keep its old version in --backup-dir";
