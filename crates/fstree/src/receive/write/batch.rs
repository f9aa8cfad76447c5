//! Small files and links that are flushed together and then get their names. [`Batch::run`] needs nothing else from
//! the receiver, so it can run on another thread. It leaves every entry that needs a decision to [`Batch::conclude`].
use super::rename_into_place::RenameContext;
use super::replace::{ReplaceError, replace};
use crate::destination::descriptors::Permit;
use crate::destination::dir_cache::Directory;
use crate::destination::files::remove;
use crate::destination::filesystems::{FileSystem, Volumes};
use crate::destination::unnamed::UnnamedFile;
use crate::error::{EntryError, Failure};
use crate::paths::temp_name::{NameBuffer, TemporaryNames};
use crate::receive::deletion::backups::Existing;
use crate::storage::durable::{Times, concurrently, sync_and_close};
use crate::volume_index::VolumeIndex;
use nix::errno::Errno;
use nix::unistd::close;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

/// Entries that wait for one common flush, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct Batch {
    files: Vec<StagedFile>,
    /// The path and the final name of each file, concatenated.
    names: Vec<u8>,
    /// The file systems that need `syncfs`.
    file_systems: Vec<(VolumeIndex, FileSystem)>,
    /// The error from `syncfs`. No file of the batch gets its final name after it.
    failure: Option<Errno>,
    permits: Vec<Permit>,
    pub(super) usage: Usage,
}

/// The resources that a batch holds.
#[derive(Debug, Default)]
pub(super) struct Usage {
    pub(super) files: usize,
    pub(super) bytes: u64,
    /// Files that are open because they need their own `fsync`.
    pub(super) unsynced: usize,
    /// Descriptors of those files and of directories that are held without a [`Permit`].
    pub(super) descriptors: usize,
}

/// A complete file, link or special file that does not have its final name.
pub(crate) struct Written<'a> {
    pub(crate) directory: Arc<Directory>,
    /// The number in its temporary name.
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    /// The path of its entry.
    pub(crate) path: &'a [u8],
    /// Its final name in `directory`.
    pub(crate) leaf: &'a [u8],
    /// The descriptor through which a regular file was written under its temporary name, and the times that it got.
    pub(crate) file: Option<(OwnedFd, Option<Times>)>,
}

/// The progress of an entry.
#[derive(Debug)]
pub(super) enum State {
    /// It has its temporary name, and is open for its own `fsync`.
    Open(OwnedFd, Option<Times>),
    /// It has its temporary name.
    Named,
    Unnamed(UnnamedFile),
    /// `fsync` or `close` has failed, so it never gets its final name.
    Failed(Errno),
    /// Its rename has failed, and must not be repeated.
    Unplaced(ReplaceError),
    Placed,
}

#[derive(Debug)]
struct StagedFile {
    directory: Arc<Directory>,
    number: u64,
    path: (usize, usize),
    leaf_end: usize,
    state: State,
    /// It has had its own `fsync`.
    is_synced: bool,
}

impl Batch {
    /// Adds an entry. `written.file` is ignored; `state` holds any descriptor.
    pub(super) fn push(&mut self, written: Written<'_>, state: State, volumes: &Volumes) {
        let Written { directory, number, bytes, path, leaf, .. } = written;
        if !self.files.last().is_some_and(|last| Arc::ptr_eq(&last.directory, &directory)) {
            self.count_descriptor();
        }
        let volume = directory.volume;
        if matches!(state, State::Open(..)) {
            self.usage.unsynced += 1;
            self.count_descriptor();
        } else if volumes.uses_syncfs(volume) && !self.has_syncfs(volume) {
            self.file_systems.extend(volumes.file_system(volume).map(|found| (volume, found)));
        }
        (self.usage.files, self.usage.bytes) = (self.usage.files + 1, self.usage.bytes + bytes);
        let path_at = (self.names.len(), self.names.len() + path.len());
        self.names.extend_from_slice(path);
        self.names.extend_from_slice(leaf);
        let leaf_end = self.names.len();
        self.files.push(StagedFile { directory, number, path: path_at, leaf_end, state, is_synced: false });
    }

    fn count_descriptor(&mut self) {
        match Permit::take() {
            Some(permit) => self.permits.push(permit),
            None => self.usage.descriptors += 1,
        }
    }

    fn has_syncfs(&self, volume: VolumeIndex) -> bool {
        self.file_systems.iter().any(|(known, _)| *known == volume)
    }

    /// Makes every entry durable. If `names` is given, it then gives the entries their final names, up to the first
    /// one for which that fails.
    pub(super) fn run(&mut self, names: Option<&TemporaryNames>) {
        self.flush();
        let Some(names) = names.filter(|_| self.failure.is_none()) else { return };
        let mut space = NameBuffer::new();
        for file in self.files.iter_mut().filter(|file| !matches!(file.state, State::Failed(_))) {
            let leaf = &self.names[file.path.1..file.leaf_end];
            // A later entry may have the same name, so the order must be kept.
            if file.place(names.inline(file.number, &mut space), leaf).is_err() {
                return;
            }
        }
    }

    fn flush(&mut self) {
        let mut one_by_one = Vec::new();
        for index in 0..self.files.len() {
            let is_covered = self.has_syncfs(self.files[index].directory.volume);
            let state = &mut self.files[index].state;
            match std::mem::replace(state, State::Named) {
                State::Open(file, _) if is_covered => *state = State::after(close(file)),
                State::Open(file, times) => one_by_one.push((index, file, times)),
                other => *state = other,
            }
        }
        for (index, result) in
            concurrently(one_by_one, |(index, file, times)| (index, sync_and_close(file, times)))
        {
            (self.files[index].state, self.files[index].is_synced) = (State::after(result), true);
        }
        self.failure = self.file_systems.iter().find_map(|(_, file_system)| file_system.sync().err());
    }

    /// Renames the entries that [`Batch::run`] has left. An entry that cannot get its name is removed and added to
    /// `failures`.
    ///
    /// An error means that the job must stop: either `syncfs` failed and nothing was renamed, or a file's late error
    /// shows that the destination is full or read-only.
    pub(super) fn conclude(
        mut self,
        replacing: &mut RenameContext<'_>,
        failures: &mut Vec<Failure>,
    ) -> Result<(), Errno> {
        if let Some(errno) = self.failure {
            self.discard(replacing.names);
            return Err(errno);
        }
        if replacing.options.backs_up && !replacing.options.delays_updates {
            self.back_up(replacing);
        }
        let (mut result, mut space) = (Ok(()), NameBuffer::new());
        for file in &mut self.files {
            let temporary = replacing.names.inline(file.number, &mut space);
            let (path, leaf) =
                (&self.names[file.path.0..file.path.1], &self.names[file.path.1..file.leaf_end]);
            let (directory, volume) = (&file.directory, file.directory.volume);
            let placed = match std::mem::replace(&mut file.state, State::Placed) {
                State::Placed => Ok(()),
                State::Open(..) => unreachable!("the flush has closed every file"),
                State::Unplaced(error) => Err(replacing.failure(error, directory, path)),
                State::Named => replacing.rename(directory, temporary, leaf, path),
                State::Unnamed(unnamed) => unnamed
                    .link_temporary(directory, temporary)
                    .map_err(|errno| EntryError::storage(errno, "put it in place", path, volume))
                    .and_then(|()| replacing.rename(directory, temporary, leaf, path)),
                State::Failed(errno) => {
                    let entry_error = EntryError::storage(errno, "flush it to disk", path, volume);
                    if entry_error.stops_job {
                        result = Err(errno);
                    }
                    Err(entry_error)
                }
            };
            if let Err(entry_error) = placed {
                remove(directory, temporary);
                failures.push(entry_error.of(path, None));
            }
            if file.is_synced {
                replacing.directories.volumes.mark_directory(directory);
            } else {
                replacing.directories.volumes.mark(directory);
            }
        }
        result
    }

    /// Makes all backups before the first rename, so that one flush covers them. If a backup fails, the rename retries
    /// it and reports the error.
    fn back_up(&self, replacing: &mut RenameContext<'_>) {
        let mut space = NameBuffer::new();
        for file in self.files.iter().filter(|file| matches!(file.state, State::Named)) {
            let temporary = replacing.names.inline(file.number, &mut space);
            let (path, leaf) =
                (&self.names[file.path.0..file.path.1], &self.names[file.path.1..file.leaf_end]);
            let old = Existing { directory: file.directory.as_fd(), leaf, path };
            drop(replacing.backups.before_replace(old, Some(temporary)));
        }
    }

    /// Removes every entry that does not have its final name.
    pub(super) fn discard(self, names: &TemporaryNames) {
        let mut space = NameBuffer::new();
        for StagedFile { directory, number, state, .. } in self.files {
            let is_named = !matches!(state, State::Unnamed(_) | State::Placed);
            // Some file systems refuse to remove an open file, or keep it under another name.
            drop(state);
            if is_named {
                remove(&directory, names.inline(number, &mut space));
            }
        }
    }
}

impl State {
    /// The state of a file with a temporary name after it was closed.
    pub(super) fn after(closing: Result<(), Errno>) -> Self {
        closing.map_or_else(Self::Failed, |()| Self::Named)
    }
}

impl StagedFile {
    fn place(&mut self, temporary: &[u8], leaf: &[u8]) -> Result<(), Errno> {
        let directory = &*self.directory;
        if let State::Unnamed(unnamed) = &self.state {
            match unnamed.link(directory, leaf) {
                Err(Errno::EEXIST) => unnamed.link(directory, temporary)?,
                other => return other.map(|()| self.state = State::Placed),
            }
            self.state = State::Named;
        }
        self.state = match replace(directory, temporary, leaf) {
            Ok(()) => State::Placed,
            Err(ReplaceError::Failed(errno)) => return Err(errno),
            Err(error @ ReplaceError::Rescued(..)) => State::Unplaced(error),
        };
        Ok(())
    }
}
