//! Compares an entry with the destination before the receiver touches it. Dry runs and real runs share this code, so
//! they classify every entry in the same way. It changes nothing on disk.
use super::directories_before::DirectoryBefore;
use crate::destination::dir_cache::{Ahead, Directory, MkdirPolicy};
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, TreeError};
use crate::metadata::kind_of;
use crate::paths::regular::{is_regular, is_same};
use crate::paths::temp_name::split;
use crate::receive::compare::quick_check::{Examined, Known, needs_metadata, status};
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::receiver::Receiver;
use crate::receive::write::special;
use dwcp_abi::wire::{Change, Entry, EntryHeader, EntryKind, ErrorCode};
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::readlinkat;
use nix::sys::stat::{FileStat, fstat};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// The change that an entry causes.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    /// The change if the entry is written.
    pub(crate) if_written: Option<Change>,
    /// The change if the existing file is kept.
    pub(crate) if_kept: Option<Change>,
    pub(crate) existing: Option<Existing>,
}

impl Forecast {
    /// A change that does not depend on a comparison of content.
    pub(crate) fn certain(change: Option<Change>) -> Self {
        Self { if_written: change, if_kept: change, existing: None }
    }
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
        Ok(Self { parent, path: path.to_vec(), stat, is_new: false, known })
    }

    /// Its status and comparisons, in the form that the quick check takes.
    pub(crate) fn as_examined(&self) -> Examined {
        Examined { parent: self.parent.serial, status: Ok(self.stat), known: self.known, old_version: None }
    }

    pub(crate) fn leaf(&self) -> &[u8] {
        split(&self.path).1
    }
}

enum Lookup {
    Missing,
    /// A parent directory denies access. A real run gives itself the permission and writes the entry again.
    Denied,
    Found(Box<Existing>),
}

impl Receiver {
    /// Classifies any entry but a hard link, which [`Receiver::link_change`] classifies when the job ends.
    pub(crate) fn forecast(
        &mut self,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<Forecast, EntryError>, TreeError> {
        let kind = entry.header.kind;
        if self.options.write_only {
            // The result must not reveal anything about the destination.
            let is_counted = !matches!(kind, EntryKind::DirectoryFinal | EntryKind::HardLink);
            return Ok(Ok(Forecast::certain(is_counted.then_some(Change::Created))));
        }
        if kind == EntryKind::Directory {
            return Ok(Ok(Forecast::certain(self.take_directory_change(entry.name))));
        }
        if kind == EntryKind::DirectoryFinal {
            let differs = self.directory_differs(entry.name, &entry.header, entry.extra);
            return Ok(Ok(Forecast::certain(differs.then_some(Change::Metadata))));
        }
        let is_parent_new = sole == IsOnlyEntry::No
            && matches!(self.directory_before(split(entry.name).0), DirectoryBefore::Absent(_));
        let lookup =
            if is_parent_new { Ok(Lookup::Missing) } else { self.look_up_current(entry.name, sole)? };
        Ok(lookup.map(|lookup| match lookup {
            Lookup::Missing if kind != EntryKind::HardLink => Forecast::certain(Some(Change::Created)),
            Lookup::Denied if kind != EntryKind::HardLink => Forecast::certain(Some(Change::Replaced)),
            Lookup::Missing | Lookup::Denied => Forecast::default(),
            Lookup::Found(existing) => self.compare(entry, *existing),
        }))
    }

    fn compare(&mut self, entry: &Entry<'_>, existing: Existing) -> Forecast {
        let (parent, leaf, stat) = (&*existing.parent, existing.leaf(), &existing.stat);
        if self.options.checksum && is_regular(stat) {
            // The link count must be seen before this entry replaces one of the names.
            self.shared_inodes.is_shared(stat);
        }
        let node = |is_same: bool| match is_same {
            true => self
                .policy
                .would_change(&parent.as_stored(&entry.header, stat), stat)
                .then_some(Change::Metadata),
            false => Some(Change::Replaced),
        };
        let forecast =
            match entry.header.kind {
                EntryKind::Symlink => Forecast::certain(node(existing.known.content.unwrap_or_else(|| {
                    readlinkat(parent, leaf).is_ok_and(|to| to.as_bytes() == entry.content)
                }))),
                EntryKind::Special => Forecast::certain(node(
                    special::node(entry.extra).is_some_and(|new| special::matches_node(stat, new)),
                )),
                EntryKind::InlineFile | EntryKind::Patched | EntryKind::Object | EntryKind::Offered => {
                    let differs = is_regular(stat)
                        && u64::try_from(stat.st_size) == Ok(entry.header.size)
                        && !self.shared_inodes.is_claimed_by_other(stat, entry)
                        && needs_metadata(&self.options, self.policy, &self.attributes, &existing, entry);
                    let if_kept = differs.then_some(Change::Metadata);
                    Forecast { if_written: Some(Change::Replaced), if_kept, existing: None }
                }
                EntryKind::HardLink
                | EntryKind::Directory
                | EntryKind::DirectoryFinal
                | EntryKind::Failed
                | EntryKind::StreamEnd => Forecast::default(),
            };
        Forecast { existing: Some(existing), ..forecast }
    }

    /// Classifies a hard link after all files are in place. A name counts as replaced if its first name was written.
    pub(crate) fn link_change(&mut self, name: &[u8], target: &[u8]) -> Forecast {
        if self.options.write_only {
            return Forecast::certain(Some(Change::Created));
        }
        let existing = match self.look_up(name, IsOnlyEntry::No) {
            Ok(Ok(Lookup::Found(existing))) => *existing,
            Ok(Ok(Lookup::Missing)) => return Forecast::certain(Some(Change::Created)),
            Ok(Ok(Lookup::Denied) | Err(_)) | Err(_) => return Forecast::certain(Some(Change::Replaced)),
        };
        let is_linked = !self.sent.may_have(target, SeenAs::Replacement)
            && self.stat_of(target).is_some_and(|first| is_same(&first, &existing.stat));
        Forecast { existing: Some(existing), ..Forecast::certain((!is_linked).then_some(Change::Replaced)) }
    }

    /// Whether a directory that existed before the job gets other metadata.
    pub(crate) fn directory_differs(&mut self, path: &[u8], header: &EntryHeader, extra: &[u8]) -> bool {
        if !matches!(self.directory_before(path), DirectoryBefore::Present { .. }) {
            return false;
        }
        let Some(Existing { parent: directory, stat: before, known, .. }) = self.existing_directory(path)
        else {
            return false;
        };
        let header = EntryHeader { kind: EntryKind::DirectoryFinal, ..*header };
        self.policy.would_change(&directory.as_stored(&header, &before), &before)
            || !known.attributes && self.attributes.differ(&*directory, extra)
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
    fn take_directory_change(&mut self, path: &[u8]) -> Option<Change> {
        let DirectoryBefore::Absent(change) = self.directory_before(path) else { return None };
        self.directories_before.set(path, DirectoryBefore::Absent(None));
        change
    }

    /// Records the state of a directory and its ancestors before the job creates it.
    pub(crate) fn record_directory(&mut self, path: &[u8]) {
        self.directory_before(path);
    }

    /// Records the directory and its ancestors if they are seen for the first time.
    fn directory_before(&mut self, path: &[u8]) -> DirectoryBefore {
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
        let since = self.options.placed_since.filter(|_| !self.options.dry_run);
        if kind_of(stat) != Some(Type::Directory) {
            DirectoryBefore::Absent(Some(Change::Replaced))
        } else if since.is_some_and(|since| (stat.st_ctime, stat.st_ctime_nsec) >= since) {
            DirectoryBefore::Unknown
        } else {
            let (mode, mtime_ns) = (stat.st_mode as u16, stat.st_mtime_nsec as u32);
            DirectoryBefore::Present { mode, mtime_s: stat.st_mtime, mtime_ns }
        }
    }

    fn look_up(&mut self, name: &[u8], sole: IsOnlyEntry) -> Result<Result<Lookup, EntryError>, TreeError> {
        let examined = self.examined.take();
        let lookup = self.look_up_current(name, sole);
        self.examined = examined;
        lookup
    }

    /// Looks up the name of the entry that is being processed.
    fn look_up_current(
        &mut self,
        name: &[u8],
        sole: IsOnlyEntry,
    ) -> Result<Result<Lookup, EntryError>, TreeError> {
        // A real run flushes a file system through the first descriptor opened on it, and `stat_of` may open an O_PATH
        // descriptor, which cannot be flushed.
        let target = match sole == IsOnlyEntry::Yes && !self.options.dry_run {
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
}
