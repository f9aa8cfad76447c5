//! Writes one small file, link or special file. The job's thread has made all decisions, so this can run on any
//! thread.
use std::fmt::Debug;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::{Arc, LazyLock};

use dwcp_abi::wire::{Entry, EntryHeader, ErrorCode, Node};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstat, fstatat};
use nix::unistd::{Whence, close, ftruncate, linkat, lseek, symlinkat};

use super::entry_bytes::{EntryBytes, Field};
use super::replace::ReplaceError;
use super::special;
use crate::destination::descriptors::Permit;
use crate::destination::dir_cache::Directory;
use crate::destination::files::{Access, create_exclusive, remove, times_of, write_all};
use crate::destination::unnamed::UnnamedFile;
use crate::error::EntryError;
use crate::metadata::capabilities::Capability;
use crate::metadata::refused::UnappliedMetadata;
use crate::metadata::xattr::Attributes;
use crate::metadata::{Policy, atime, open_up};
use crate::paths::regular::open_leaf;
use crate::paths::temp_name::{NameBuffer, TemporaryNames};
use crate::receive::compare::identical::IdenticalFiles;
use crate::receive::compare::quick_check::Same;
use crate::receive::deletion::backups::Existing;
use crate::receive::deletion::backups::copy::copy;
use crate::storage::durable::{Times, sync_and_close, sync_directory};
use crate::storage::extents::Zeros;
use crate::storage::stamp::FileStamp;
use crate::storage::zero_pages::next_data;

/// An entry that is still to be written.
#[derive(Debug)]
pub(super) struct Unwritten {
    pub(super) directory: Arc<Directory>,
    /// The number in its temporary name.
    pub(super) number: u64,
    pub(super) steps: Steps,
    pub(super) header: EntryHeader,
    pub(super) bytes: EntryBytes,
}

/// How an entry is written.
#[derive(Debug)]
pub(super) struct Steps {
    pub(super) kind: NewKind,
    pub(super) flush: Flush,
    /// The entry needs no backup and no delay, and no earlier entry waits for the same name.
    pub(super) may_skip_rename: bool,
    /// An [identical](IdenticalFiles) file may stay.
    pub(super) may_keep: bool,
}

#[derive(Debug)]
pub(crate) enum NewKind {
    File {
        /// The name did not exist when the entry was examined.
        was_missing: bool,
    },
    Symlink,
    Special(Node),
    /// A hard link to the file of the same name in this directory of `--link-dest`, which has this status.
    Link(Arc<Directory>, Box<FileStat>),
    /// New metadata for an existing file.
    Kept(Box<Same>),
}

/// How an entry becomes durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flush {
    /// It is in memory, it has no data of its own, or its server creates it synchronously.
    Needless,
    /// By the `syncfs` of its batch.
    Shared,
    /// By its own `fsync`, as soon as it is written.
    Immediate,
    /// It stays open, and gets its own `fsync` if its batch has no `syncfs`.
    Undecided,
}

/// The progress of an entry.
#[derive(Debug)]
pub(super) enum State {
    /// It is being written, or waits for that.
    Pending,
    /// It could not be written, and nothing of it is left.
    NotWritten(Box<EntryError>),
    /// It has its temporary name, and is open for its own `fsync`.
    Open(OwnedFd, Option<Times>),
    /// It has its temporary name.
    Named,
    Unnamed {
        file: UnnamedFile,
        _permit: Permit,
    },
    /// `fsync` or `close` has failed, so it never gets its final name.
    Failed(Errno),
    /// Its rename has failed, and must not be repeated.
    Unplaced(ReplaceError),
    Placed,
}

/// The state of an entry after it was written, and the metadata that it lacks.
pub(super) type Written = (State, UnappliedMetadata);

/// The settings of a job that writing needs.
#[derive(Debug)]
pub(super) struct EntryWriter {
    pub(super) names: TemporaryNames,
    pub(super) policy: Policy,
    pub(super) attributes: Attributes,
    pub(super) identical: IdenticalFiles,
}

impl State {
    /// The state of a file with a temporary name after it was closed.
    pub(super) fn after(closing: Result<(), Errno>) -> Self {
        closing.map_or_else(Self::Failed, |()| Self::Named)
    }
}

impl Unwritten {
    pub(super) fn leaf(&self) -> &[u8] {
        self.bytes.field(Field::Leaf)
    }

    pub(super) fn entry(&self) -> Entry<'_> {
        Entry {
            header: self.header,
            name: self.bytes.field(Field::Path),
            extra: self.bytes.field(Field::Records),
            content: self.bytes.field(Field::Content),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.memory_bytes()
    }
}

impl EntryWriter {
    pub(super) fn write(&mut self, new: &Unwritten) -> Written {
        let mut space = NameBuffer::new();
        let temporary = self.names.inline(new.number, &mut space);
        let directory = &*new.directory;
        let named = |unapplied| self.finish_node(new, temporary, unapplied);
        let (action, written) = match &new.steps.kind {
            NewKind::File { .. } => ("write it", self.file(new, temporary)),
            NewKind::Kept(same) => {
                let entry = new.entry();
                let Some(unapplied) =
                    same.finish(self.policy, &self.attributes, directory, new.leaf(), &entry)
                else {
                    let entry_error = EntryError::new(ErrorCode::Io, entry.name, NOT_UPDATED);
                    return (State::NotWritten(Box::new(entry_error)), UnappliedMetadata::default());
                };
                atime::set_by_name(directory, new.leaf(), entry.extra);
                return (State::Placed, unapplied);
            }
            NewKind::Symlink => ("create the link", self.symlink(new, temporary).map(named)),
            NewKind::Special(node) => {
                let made = special::make(directory, temporary, *node, self.policy, &new.header);
                ("create the special file", made.map(named))
            }
            NewKind::Link(basis, stat) => {
                let linked = link_or_copy(new, temporary, basis, stat);
                (
                    "link or copy it from --link-dest",
                    linked.map(|state| (state, UnappliedMetadata::default())),
                )
            }
        };
        written.unwrap_or_else(|errno| {
            // The file is closed by now. Some file systems refuse to remove an open one.
            remove(directory, temporary);
            let entry_error = EntryError::storage(errno, action, new.entry().name, directory.volume);
            (State::NotWritten(Box::new(entry_error)), UnappliedMetadata::default())
        })
    }

    fn file(&mut self, new: &Unwritten, temporary: &[u8]) -> Result<Written, Errno> {
        let Unwritten { directory, steps, .. } = new;
        let entry = &new.entry();
        let mode = self.policy.creation_mode(&entry.header);
        let may_link = steps.may_skip_rename && (!self.policy.owns() || *LINKS_ANY_FILE);
        // On tmpfs, linking a complete file is 10% cheaper than a rename.
        if may_link
            && steps.flush == Flush::Needless
            && let Some(file) = UnnamedFile::create(directory, mode, temporary)
        {
            let unapplied = self.fill(directory, &file.descriptor, entry)?;
            if file.link(directory, new.leaf()).is_ok() {
                return Ok((State::Placed, unapplied));
            }
            return file.link_temporary(directory, temporary).map(|()| (State::Named, unapplied));
        }
        let may_be_unnamed = may_link && steps.flush == Flush::Shared;
        if steps.may_keep || may_be_unnamed {
            // If the name has appeared since, the link fails and a rename follows.
            let existing = if matches!(steps.kind, NewKind::File { was_missing: true }) {
                Err(Errno::ENOENT)
            } else {
                fstatat(&**directory, new.leaf(), AtFlags::AT_SYMLINK_NOFOLLOW)
            };
            if existing.is_ok_and(|stat| self.keeps_identical(new, &stat)) {
                return Ok((State::Placed, UnappliedMetadata::default()));
            }
            // A file that replaces another one needs a temporary name anyway.
            if may_be_unnamed
                && matches!(existing, Err(Errno::ENOENT))
                && let Some(permit) = Permit::take()
                && let Some(file) = UnnamedFile::create(directory, mode, temporary)
            {
                let unapplied = self.fill(directory, &file.descriptor, entry)?;
                return Ok((State::Unnamed { file, _permit: permit }, unapplied));
            }
        }
        let file = create_exclusive(directory, temporary, mode, Access::Write)?;
        let unapplied = self.fill(directory, &file, entry)?;
        let times = times_of(self.policy, &entry.header, entry.extra);
        let state = match steps.flush {
            Flush::Needless | Flush::Shared => State::after(close(file)),
            Flush::Immediate => State::after(sync_and_close(file, times, directory.capabilities.kind)),
            Flush::Undecided => State::Open(file, times),
        };
        Ok((state, unapplied))
    }

    /// Whether the existing file stays, because writing the entry would change nothing.
    fn keeps_identical(&mut self, new: &Unwritten, stat: &FileStat) -> bool {
        let entry = &new.entry();
        let directory = &*new.directory;
        let sync = |file| sync_and_close(file, None, directory.capabilities.kind);
        new.steps.may_keep
            && self.attributes.wanted(entry.extra).next().is_none()
            && atime::of(entry.extra).is_none()
            && self.identical.matches(directory, new.leaf(), stat, entry, self.policy)
            && (new.steps.flush == Flush::Shared || open_leaf(directory, new.leaf()).and_then(sync).is_ok())
    }

    /// Writes the content and the metadata of a new small file.
    fn fill(
        &self,
        parent: &Directory,
        file: &OwnedFd,
        entry: &Entry<'_>,
    ) -> Result<UnappliedMetadata, Errno> {
        // A network file system has the status from the creation, but would have to ask for it after a write.
        let created = self.policy.owns().then(|| fstat(file)).transpose()?;
        match Zeros::of(entry.content.len() as u64, entry.extra) {
            Zeros::Skipped if parent.writes().random => write_data(file, entry.content)?,
            Zeros::Skipped | Zeros::Written | Zeros::Overwritten => write_all(file, entry.content)?,
        }
        let unapplied = if self.attributes.any() {
            // An inherited ACL may have given the file another mode than the one it was created with.
            self.attributes.apply(file, entry.extra, entry.name);
            let unapplied = self.policy.finish_private(file, &entry.header)?;
            self.attributes.restore_capability(file, entry.extra);
            unapplied
        } else {
            self.policy.finish_created(file, &entry.header, created.as_ref())?
        };
        atime::set(file, entry.extra);
        Ok(unapplied)
    }

    fn symlink(&self, new: &Unwritten, temporary: &[u8]) -> Result<UnappliedMetadata, Errno> {
        let directory = &*new.directory;
        create_name(directory, temporary, || symlinkat(new.entry().content, directory, temporary))?;
        self.policy.finish_named(directory, temporary, &new.header)
    }

    fn finish_node(&self, new: &Unwritten, temporary: &[u8], unapplied: UnappliedMetadata) -> Written {
        self.attributes.apply_to_node(&*new.directory, temporary, &new.entry());
        // A node cannot be opened for `fsync`. The journal commits it together with its directory.
        let synced = if new.steps.flush == Flush::Immediate {
            sync_directory(&new.directory.descriptor).map(drop)
        } else {
            Ok(())
        };
        (State::after(synced), unapplied)
    }
}

/// Calls `create`, and again if a killed run has left the temporary name or the directory is read-only.
fn create_name(
    directory: &Directory,
    temporary: &[u8],
    create: impl Fn() -> Result<(), Errno>,
) -> Result<(), Errno> {
    match create() {
        Err(Errno::EEXIST) => remove(directory, temporary),
        Err(Errno::EACCES) => open_up(directory)?,
        other => return other,
    }
    create()
}

/// The sender has been told that the file is not needed, so it is copied if the link fails.
fn link_or_copy(
    new: &Unwritten,
    temporary: &[u8],
    basis: &Directory,
    stat: &FileStat,
) -> Result<State, Errno> {
    let directory = &*new.directory;
    let leaf = new.leaf();
    let link = |name: &[u8]| linkat(basis, leaf, directory, name, AtFlags::empty());
    if new.steps.may_skip_rename && link(leaf).is_ok() {
        return Ok(State::Placed);
    }
    if create_name(directory, temporary, || link(temporary)).is_err() {
        copy(Existing { directory: basis.as_fd(), leaf, path: leaf }, stat, directory, temporary)?;
        // Links to the basis change its ctime, so that does not count.
        let now = fstatat(basis, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)?;
        if now.st_size != stat.st_size || FileStamp::of(&now).mtime != FileStamp::of(stat).mtime {
            return Err(Errno::ESTALE);
        }
    }
    Ok(State::Named)
}

const NOT_UPDATED: &str = "cannot update the metadata of the existing file; check the destination, or replace the file \
    with --ignore-times";
/// With `fs.protected_hardlinks`, a file that was given to another user can be linked only with this capability.
static LINKS_ANY_FILE: LazyLock<bool> = LazyLock::new(|| Capability::Fowner.is_held());

/// Writes a new sparse file, skipping its pages of zeros.
fn write_data(file: &OwnedFd, content: &[u8]) -> Result<(), Errno> {
    ftruncate(file, content.len() as i64)?;
    let (mut from, mut to) = next_data(content, 0);
    while from < to {
        lseek(file, i64::from(from), Whence::SeekSet)?;
        write_all(file, &content[from as usize..to as usize])?;
        (from, to) = next_data(content, to);
    }
    Ok(())
}
