//! The destination as the receiver finds it: its open directories, and what each name had before the job wrote to it.
use std::fmt::Debug;
use std::sync::Arc;

use dwcp_abi::wire::{Change, Entry, EntryHeader, EntryKind, ErrorCode};
use nix::dir::Type;
use nix::errno::Errno;
use nix::sys::stat::{FileStat, fstat};
use nix::unistd::geteuid;

use super::compare::quick_check::{Examined, Known, status};
use super::preview::directories_before::{DirectoriesBefore, DirectoryBefore};
use super::receiver::{error, stop};
use super::resources::Resources;
use super::sync::implied::ImpliedDirectories;
use crate::destination::dir_cache::{Ahead, Directories, Directory, MkdirPolicy};
use crate::destination::kept_links::KeptLinks;
use crate::destination::target::{Destination, IsOnlyEntry, Root};
use crate::error::{EntryError, TreeError, refused};
use crate::metadata::capabilities::Capability;
use crate::metadata::kind_of;
use crate::paths::temp_name::split;
use crate::plan::PathPlan;
use crate::policies::Policies;

/// The destination of one job.
#[derive(Debug)]
pub(crate) struct Tree {
    plan: Policies,
    pub(super) destination: Destination,
    pub(super) directories: Directories,
    directories_before: DirectoriesBefore,
    /// What the destination has under the name of the entry that is being processed.
    pub(super) examined: Option<Examined>,
    /// The header and records of the source directory, if its contents are sent.
    pub(super) root_entry: Option<(EntryHeader, Vec<u8>)>,
    pub(super) implied: ImpliedDirectories,
    /// The destination only leads to listed paths, so its other entries must not be deleted.
    pub(super) is_root_implied: bool,
}

/// The entry that already exists under the same name at the destination.
#[derive(Debug)]
pub(crate) struct Existing {
    pub(crate) parent: Arc<Directory>,
    /// Relative to the destination; for the sole entry of a job, the destination's own name.
    pub(crate) path: Vec<u8>,
    pub(crate) stat: FileStat,
    /// It is a directory that this job has created.
    pub(crate) is_new: bool,
    /// It is a directory whose time from before the job is unknown, for example because an earlier attempt has written to it.
    pub(crate) has_lost_time: bool,
    /// How it compares with the entry that is being processed.
    pub(crate) known: Known,
}

impl Existing {
    /// Looks up the last component of `path` in `parent`, unless it was examined there.
    pub(crate) fn find(
        parent: Arc<Directory>,
        path: &[u8],
        examined: Option<&Examined>,
    ) -> Result<Self, Errno> {
        let examined = examined.filter(|examined| examined.parent == parent.serial);
        let stat = status(examined, &parent, split(path).1)?;
        let known = examined.map(|examined| examined.known).unwrap_or_default();
        Ok(Self { parent, path: path.to_vec(), stat, is_new: false, has_lost_time: false, known })
    }

    /// Its status and comparisons, in the form that the quick check takes.
    pub(crate) fn as_examined(&self) -> Examined {
        Examined { parent: self.parent.serial, status: Ok(self.stat), known: self.known, old_version: None }
    }

    pub(crate) fn leaf(&self) -> &[u8] {
        split(&self.path).1
    }
}

pub(crate) enum Lookup {
    Missing,
    /// A parent directory denies access. A real run gives itself the permission and writes the entry again.
    Denied,
    Found(Box<Existing>),
}

impl Tree {
    pub(super) fn open(
        root: Root,
        plan: Policies,
        paths: PathPlan,
        resources: &Resources,
    ) -> Result<Self, TreeError> {
        let mut directories = Directories::new(resources.limits.directories_max);
        directories.volumes.is_dry_run = plan.is_dry_run();
        if plan.update.is_only_copy {
            directories.volumes.refused.begin_move();
        }
        directories.volumes.unannounced_tag = Some(u64::from_be_bytes(resources.tag));
        let mut destination =
            Destination::find(if plan.is_blind() { root.whole() } else { root }, &mut directories)?;
        destination.is_irreplaceable = paths.is_irreplaceable;
        if !plan.hides_destination {
            destination.inspect_outside_link();
        }
        if !plan.is_dry_run()
            && let Some(since) = resources.placed_since
        {
            destination.claim_since(since);
        }
        if paths.needs_parent {
            destination.check_parent()?;
        }
        let kept_parents = paths.kept_parents.map(Arc::new);
        if paths.follows_directory_links {
            directories.kept_links = Some(destination.kept_links()?);
        } else if let Some((listed, root)) = kept_parents.as_ref().zip(destination.opened()) {
            let root = root
                .descriptor
                .try_clone()
                .map_err(|error| refused(ErrorCode::Busy, b"destination", &error.to_string()))?;
            directories.kept_links = Some(KeptLinks::on_the_way_to(Arc::clone(listed), root));
        }
        let mut directories_before = DirectoriesBefore::default();
        if let Some(state) = &resources.state {
            directories_before.spill_to(state);
            directories.kept_links.iter_mut().for_each(|kept| kept.spill_to(state));
        }
        Ok(Self {
            plan,
            destination,
            directories,
            directories_before,
            examined: None,
            root_entry: None,
            implied: ImpliedDirectories::new(kept_parents),
            is_root_implied: paths.is_root_implied,
        })
    }

    /// The entry that has an entry's name now. A directory has the mode and time from before the job.
    pub(crate) fn existing(
        &mut self,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Option<Existing>, TreeError> {
        if matches!(entry.header.kind, EntryKind::Directory | EntryKind::DirectoryFinal) {
            let directory = self.existing_directory(entry.name);
            if directory.is_some() || entry.name.is_empty() {
                return Ok(directory);
            }
        } else if sole == IsOnlyEntry::No {
            self.directory_before(split(entry.name).0);
        }
        Ok(match self.look_up_current(entry.name, sole)? {
            Ok(Lookup::Found(existing)) => Some(*existing),
            Ok(Lookup::Missing | Lookup::Denied) | Err(_) => None,
        })
    }

    /// A directory below the destination, as the entry `.` of itself, with the mode and time from before the job.
    pub(crate) fn existing_directory(&mut self, path: &[u8]) -> Option<Existing> {
        let before = self.directory_before(path);
        let parent = self.directories.open(self.destination.opened()?, path, MkdirPolicy::Refuse).ok()?;
        let mut stat = match self.directories.ahead(path) {
            Some(Ahead::Open { status, .. }) => **status,
            Some(Ahead::Missing) | None => fstat(&*parent).ok()?,
        };
        let examined = self.examined.as_ref().filter(|examined| examined.parent == parent.serial);
        if let DirectoryBefore::Present { mode, mtime_s, mtime_ns } = before {
            (stat.st_mode, stat.st_mtime, stat.st_mtime_nsec) = (mode.into(), mtime_s, mtime_ns.into());
        }
        Some(Existing {
            parent,
            path: b".".to_vec(),
            stat,
            is_new: matches!(before, DirectoryBefore::Absent(_)),
            has_lost_time: matches!(before, DirectoryBefore::Unknown),
            known: examined.map(|examined| examined.known).unwrap_or_default(),
        })
    }

    /// The status of the directory that a symbolic link refers to, if the job follows the link.
    fn linked_directory(&mut self, path: &[u8], link: &FileStat) -> Option<FileStat> {
        if self.directories.kept_links.is_none() || kind_of(link) != Some(Type::Symlink) {
            return None;
        }
        fstat(&*self.directories.open(self.destination.opened()?, path, MkdirPolicy::Refuse).ok()?).ok()
    }

    /// The status of a path below the destination.
    pub(crate) fn stat_of(&mut self, path: &[u8]) -> Option<FileStat> {
        match self.look_up(path, IsOnlyEntry::No) {
            Ok(Ok(Lookup::Found(existing))) => Some(existing.stat),
            Ok(Ok(Lookup::Missing | Lookup::Denied) | Err(_)) | Err(_) => None,
        }
    }

    /// Returns the change of a new directory only once, however many sources and packs contain it.
    pub(crate) fn take_directory_change(&mut self, path: &[u8]) -> Option<Change> {
        let DirectoryBefore::Absent(change) = self.directory_before(path) else { return None };
        self.directories_before.set(path, DirectoryBefore::Absent(None));
        change
    }

    /// Whether a directory is known to have been missing before the job.
    pub(crate) fn has_created(&mut self, path: &[u8]) -> bool {
        matches!(self.directories_before.get(path), Some(DirectoryBefore::Absent(_)))
    }

    /// Records the state of a directory and its ancestors before the job creates it.
    pub(crate) fn record_directory(&mut self, path: &[u8]) {
        self.directory_before(path);
    }

    /// Records the directory and its ancestors if they are seen for the first time.
    pub(crate) fn directory_before(&mut self, path: &[u8]) -> DirectoryBefore {
        if let Some(known) = self.directories_before.get(path) {
            return known;
        }
        let missing = DirectoryBefore::Absent(Some(Change::Created));
        let state = if path.is_empty() {
            let root = self.destination.opened().map(|root| fstat(&**root));
            root.map_or(missing, |stat| stat.map_or(DirectoryBefore::Unknown, |stat| self.state_of(&stat)))
        } else if matches!(self.directory_before(split(path).0), DirectoryBefore::Absent(_)) {
            missing
        } else if let Some(ahead) = self.directories.ahead(path) {
            match ahead {
                Ahead::Open { status, is_new: false, .. } => self.state_of(status),
                Ahead::Open { .. } | Ahead::Missing => missing,
            }
        } else {
            match self.look_up(path, IsOnlyEntry::No) {
                Ok(Ok(Lookup::Missing)) => missing,
                Ok(Ok(Lookup::Found(existing))) => {
                    let stat = self.linked_directory(path, &existing.stat).unwrap_or(existing.stat);
                    self.state_of(&stat)
                }
                Ok(Ok(Lookup::Denied) | Err(_)) | Err(_) => DirectoryBefore::Unknown,
            }
        };
        self.directories_before.set(path, state);
        state
    }

    fn state_of(&self, stat: &FileStat) -> DirectoryBefore {
        let since = if self.plan.is_dry_run() { None } else { self.plan.quick_check.placed_since };
        if kind_of(stat) != Some(Type::Directory) {
            DirectoryBefore::Absent(Some(Change::Replaced))
        } else if since.is_some_and(|since| (stat.st_ctime, stat.st_ctime_nsec) >= since) {
            DirectoryBefore::Unknown
        } else {
            let (mode, mtime_ns) = (stat.st_mode as u16, stat.st_mtime_nsec as u32);
            DirectoryBefore::Present { mode, mtime_s: stat.st_mtime, mtime_ns }
        }
    }

    pub(crate) fn look_up(
        &mut self,
        name: &[u8],
        sole: IsOnlyEntry,
    ) -> Result<Result<Lookup, EntryError>, TreeError> {
        let examined = self.examined.take();
        let lookup = self.look_up_current(name, sole);
        self.examined = examined;
        lookup
    }

    /// Looks up the name of the entry that is being processed.
    pub(crate) fn look_up_current(
        &mut self,
        name: &[u8],
        sole: IsOnlyEntry,
    ) -> Result<Result<Lookup, EntryError>, TreeError> {
        // A real run flushes a file system through the first descriptor opened on it, and `stat_of` may open an O_PATH
        // descriptor, which cannot be flushed.
        let target = match sole == IsOnlyEntry::Yes && !self.plan.is_dry_run() {
            true => Some(self.destination.target(&mut self.directories, name, sole)?),
            false => self.destination.existing_target(&mut self.directories, name, sole)?,
        };
        let Some(target) = target else { return Ok(Ok(Lookup::Missing)) };
        let parent = split(target.path).0;
        let parent = match self.directories.open(&target.root, parent, MkdirPolicy::Refuse) {
            Ok(parent) => parent,
            Err(entry_error) if entry_error.cause.code() == ErrorCode::NotFound => {
                return Ok(Ok(Lookup::Missing));
            }
            Err(entry_error) if entry_error.cause.code() == ErrorCode::Forbidden => {
                return Ok(Ok(Lookup::Denied));
            }
            Err(entry_error) => return Ok(Err(entry_error)),
        };
        Ok(match Existing::find(parent, target.path, self.examined.as_ref()) {
            Ok(existing) => Ok(Lookup::Found(Box::new(existing))),
            Err(Errno::ENOENT) => Ok(Lookup::Missing),
            Err(Errno::EACCES) => Ok(Lookup::Denied),
            Err(errno) => Err(EntryError::system(errno, "inspect the existing entry", name)),
        })
    }

    /// Opens a directory below the destination. If it is missing, this opens its nearest ancestor, from which it will
    /// inherit its rules for names and its default ACL.
    pub(crate) fn open_existing(&mut self, mut path: &[u8]) -> Option<Arc<Directory>> {
        let root = self.destination.opened()?;
        loop {
            // The empty path is the destination, so the loop ends there at the latest.
            if let Ok(directory) = self.directories.open(root, path, MkdirPolicy::Refuse) {
                return Some(directory);
            }
            path = split(path).0;
        }
    }

    pub(crate) fn may_change_root(&self) -> bool {
        let root = self.destination.opened().and_then(|root| fstat(&**root).ok());
        root.is_some_and(|root| root.st_uid == geteuid().as_raw()) || Capability::Fowner.is_held()
    }

    /// Whether the destination gets its final metadata like the directories inside it.
    pub(crate) fn applies_root_metadata(&self) -> bool {
        let may_follow =
            self.destination.is_created() || self.plan.metadata.of_destination && self.destination.has_name();
        may_follow && self.root_entry.is_some()
    }

    /// Makes everything durable that has been written so far.
    pub(crate) fn flush(&mut self) -> Result<(), TreeError> {
        self.directories.volumes.flush().map_err(flush_error)
    }

    /// Completes [`Tree::flush`] for the directories that this process may not read. Returns false if that is impossible.
    pub(crate) fn flush_unreadable(&mut self) -> Result<bool, TreeError> {
        self.directories.volumes.flush_unreadable().map_err(flush_error)
    }
}

fn flush_error(errno: Errno) -> TreeError {
    error(stop(EntryError::system(errno, "flush to disk", b"destination")), b"", None)
}
