//! Small files and links that are flushed together and then get their names. [`Batch::run`] needs nothing else from
//! the receiver, so it can run on another thread. It leaves every entry that needs a decision to [`Batch::conclude`].
use std::collections::HashMap;
use std::fmt::Debug;
use std::os::fd::AsFd;
use std::sync::Arc;

use dwcp_engine::Files;
use nix::errno::Errno;
use nix::unistd::close;

use super::entry_bytes::Field;
use super::rename_into_place::RenameContext;
use super::replace::{ReplaceError, replace};
use super::unwritten::{Flush, NewKind, State, Unwritten};
use super::write_queue::WriteQueue;
use crate::destination::descriptors::Permit;
use crate::destination::dir_cache::Directory;
use crate::destination::files::remove;
use crate::destination::filesystems::{SyncHandle, Volumes};
use crate::error::{EntryError, Failure};
use crate::metadata::refused::UnappliedMetadata;
use crate::paths::temp_name::{NameBuffer, TemporaryNames, split};
use crate::receive::deletion::backups::Existing;
use crate::storage::durable::sync_and_close;
use crate::volume_index::VolumeIndex;
use crate::window::{Operation, Window};

/// Entries that wait for one common flush, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct Batch {
    files: Vec<StagedFile>,
    /// Writes the entries of `files`.
    pub(super) queue: WriteQueue,
    /// The path and the final name of each file, concatenated.
    names: Vec<u8>,
    /// The file systems that need `syncfs`.
    file_systems: Vec<(VolumeIndex, SyncHandle)>,
    /// The error from `syncfs`. No file of the batch gets its final name after it.
    failure: Option<Errno>,
    permits: Vec<Permit>,
    /// The directory that the latest hard link keeps open.
    last_basis: Option<Arc<Directory>>,
    pub(super) usage: Usage,
}

/// The resources that a batch holds.
#[derive(Debug, Default)]
pub(super) struct Usage {
    pub(super) files: usize,
    pub(super) bytes: u64,

    /// Descriptors of files and directories that are held without a [`Permit`].
    pub(super) descriptors: usize,
}

#[derive(Debug)]
struct StagedFile {
    directory: Arc<Directory>,
    number: u64,
    path: (usize, usize),
    leaf_end: usize,
    state: State,
    unapplied: UnappliedMetadata,
    /// The size of its content, if it counts as a stored entry.
    bytes: Option<u64>,
    /// It is a hard link with a temporary name.
    is_renamed_link: bool,
}

/// What the receiver must know about the entries that could not be written.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// They were counted as stored.
    pub(crate) files: Files,
    /// The first error that shows that the destination is full or read-only.
    pub(crate) fatal: Option<Failure>,
}

impl Batch {
    /// Adds an entry, which the caller then adds to `queue`.
    pub(super) fn push(&mut self, new: &Unwritten, volumes: &Volumes) {
        let directory = Arc::clone(&new.directory);
        let path = new.bytes.field(Field::Path);
        let bytes = match &new.steps.kind {
            NewKind::File { .. } => Some(new.header.size),
            NewKind::Symlink | NewKind::Special(_) => Some(0),
            NewKind::Kept(_) => None,
            NewKind::Link(basis, _) => {
                if self.last_basis.replace(Arc::clone(basis)).is_none_or(|last| !Arc::ptr_eq(&last, basis)) {
                    self.count_descriptor();
                }
                None
            }
        };
        if !self.files.last().is_some_and(|last| Arc::ptr_eq(&last.directory, &directory)) {
            self.count_descriptor();
        }
        let volume = directory.volume;
        if new.steps.flush == Flush::Undecided {
            self.count_descriptor();
        } else if new.steps.flush == Flush::Shared && !self.has_syncfs(volume) {
            self.file_systems.extend(volumes.file_system(volume).map(|found| (volume, found)));
        }
        self.usage.files += 1;
        self.usage.bytes += bytes.unwrap_or(0);
        let path_at = (self.names.len(), self.names.len() + path.len());
        self.names.extend_from_slice(path);
        self.names.extend_from_slice(new.leaf());
        let leaf_end = self.names.len();
        self.files.push(StagedFile {
            directory,
            number: new.number,
            path: path_at,
            leaf_end,
            state: State::Pending,
            unapplied: UnappliedMetadata::default(),
            is_renamed_link: false,
            bytes,
        });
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

    /// Waits until every entry is written, and makes it durable. If `names` is given, it then [places](Self::place)
    /// the entries.
    pub(super) fn run(&mut self, names: Option<&TemporaryNames>) {
        for (file, written) in self.files.iter_mut().zip(self.queue.finish()) {
            (file.state, file.unapplied) = written;
            file.is_renamed_link = file.bytes.is_none() && matches!(file.state, State::Named);
        }
        self.flush();
        if let Some(names) = names
            && self.failure.is_none()
        {
            self.place(names);
        }
    }

    /// Gives the flushed entries their final names, in each directory up to the first one for which that fails.
    fn place(&mut self, names: &TemporaryNames) {
        // The kernel locks a directory for each rename, so one thread takes all of its entries.
        let mut directories: Vec<Vec<&mut StagedFile>> = Vec::new();
        let mut indexes = HashMap::new();
        for file in
            self.files.iter_mut().filter(|file| matches!(file.state, State::Named | State::Unnamed { .. }))
        {
            let parent = split(&self.names[file.path.0..file.path.1]).0;
            let index = *indexes.entry(parent).or_insert(directories.len());
            directories.resize_with(indexes.len(), Vec::new);
            directories[index].push(file);
        }
        let place_all = |files: Vec<&mut StagedFile>| {
            let mut space = NameBuffer::new();
            for file in files {
                let leaf = &self.names[file.path.1..file.leaf_end];
                // A later entry may have the same name, so the order must be kept.
                if file.place(names.inline(file.number, &mut space), leaf).is_err() {
                    return;
                }
            }
        };
        Window::map_each(Operation::Name, directories, |files| &files[0].directory.window, place_all);
    }

    /// Whether [`Batch::run`] has flushed the file systems without an error.
    pub(super) const fn is_flushed(&self) -> bool {
        self.failure.is_none()
    }

    fn flush(&mut self) {
        let mut one_by_one = Vec::new();
        for staged in &mut self.files {
            let is_covered = self.file_systems.iter().any(|(volume, _)| *volume == staged.directory.volume);
            match std::mem::replace(&mut staged.state, State::Named) {
                State::Open(file, _) if is_covered => staged.state = State::after(close(file)),
                State::Open(file, times) => one_by_one.push((staged, file, times)),
                other => staged.state = other,
            }
        }
        Window::map_each(
            Operation::Flush,
            one_by_one,
            |(staged, ..)| &staged.directory.window,
            |(staged, file, times)| {
                staged.state = State::after(sync_and_close(file, times, staged.directory.capabilities.kind));
            },
        );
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
        losses: &mut Losses,
    ) -> Result<(), Errno> {
        if let Some(errno) = self.failure {
            self.discard(replacing.names);
            return Err(errno);
        }
        let naming = replacing.plan.naming;
        if naming.backs_up && !replacing.waiting.is_delaying && !naming.in_order && self.back_up(replacing) {
            self.place(replacing.names);
        }
        let (mut result, mut space) = (Ok(()), NameBuffer::new());
        for file in &mut self.files {
            let temporary = replacing.names.inline(file.number, &mut space);
            let (path, leaf) =
                (&self.names[file.path.0..file.path.1], &self.names[file.path.1..file.leaf_end]);
            let (directory, volume) = (&file.directory, file.directory.volume);
            let placed = match std::mem::replace(&mut file.state, State::Placed) {
                State::Placed => {
                    replacing.receipts.note_placed(path);
                    Ok(())
                }
                State::Pending | State::Open(..) => unreachable!("`run` has written and closed every file"),
                State::NotWritten(entry_error) => {
                    file.bytes.into_iter().for_each(|bytes| losses.files.add(bytes));
                    replacing.waiting.settle(path, Some(&entry_error));
                    if entry_error.stops_job {
                        losses.fatal.get_or_insert_with(|| entry_error.clone().of(path, None));
                    }
                    failures.push(entry_error.of(path, None));
                    continue;
                }
                State::Unplaced(error) => Err(replacing.failure(error, directory, path)),
                State::Named if file.is_renamed_link && !replacing.waiting.is_delaying => {
                    replacing.rename_now(directory, temporary, leaf, path)
                }
                // No name may pass a file that lacks space, and these files have no turns left to wait for.
                State::Named
                    if losses.fatal.is_some()
                        && replacing.plan.naming.in_order
                        && replacing.waiting.order.is_none() =>
                {
                    remove(directory, temporary);
                    continue;
                }
                State::Named => replacing.rename(directory, temporary, leaf, path),
                State::Unnamed { file: unnamed, .. } => unnamed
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
            replacing.waiting.settle(path, placed.as_ref().err());
            // If a pack has arrived twice, both names of a link are one file, and rename(2) leaves both.
            if placed.is_err() || file.is_renamed_link && !replacing.waiting.is_delaying {
                remove(directory, temporary);
            }
            if let Err(entry_error) = placed {
                failures.push(entry_error.of(path, None));
            }
            let volumes = &mut replacing.directories.volumes;
            volumes.refused.add(file.unapplied, path);
            // Linking an unnamed file changes its inode too, which an `fsync` of the directory may not cover.
            if self.file_systems.iter().any(|(synced, _)| *synced == volume) {
                volumes.mark(directory);
            } else {
                volumes.mark_directory(directory);
            }
        }
        result
    }

    /// Makes all backups before the first rename, so that one flush covers them. If a backup fails, the rename retries
    /// it and reports the error. Returns whether all entries have durable backups, so that only their renames are left.
    fn back_up(&self, replacing: &mut RenameContext<'_>) -> bool {
        let (mut space, mut is_complete) = (NameBuffer::new(), true);
        for file in &self.files {
            is_complete &= !file.is_renamed_link && !matches!(file.state, State::Unnamed { .. });
            if matches!(file.state, State::Named) {
                let temporary = replacing.names.inline(file.number, &mut space);
                let (path, leaf) =
                    (&self.names[file.path.0..file.path.1], &self.names[file.path.1..file.leaf_end]);
                let old = Existing { directory: file.directory.as_fd(), leaf, path };
                is_complete &= replacing.backups.before_replace(old, Some(temporary)).is_ok();
            }
        }
        // A failed commit fails every later one too, so each rename then reports it.
        is_complete && replacing.backups.commit(b"").is_ok()
    }

    /// Removes every entry that does not have its final name.
    pub(super) fn discard(mut self, names: &TemporaryNames) {
        for (file, (state, _)) in self.files.iter_mut().zip(self.queue.cancel()) {
            file.state = state;
        }
        Window::map_each(
            Operation::Delete,
            self.files,
            |file| &file.directory.window,
            |file| {
                let StagedFile { directory, number, state, .. } = file;
                let is_named =
                    matches!(state, State::Open(..) | State::Named | State::Failed(_) | State::Unplaced(_));
                // Some file systems refuse to remove an open file, or keep it under another name.
                drop(state);
                if is_named {
                    remove(&directory, names.inline(number, &mut NameBuffer::new()));
                }
            },
        );
    }
}

impl StagedFile {
    fn place(&mut self, temporary: &[u8], leaf: &[u8]) -> Result<(), Errno> {
        let directory = &*self.directory;
        if let State::Unnamed { file: unnamed, .. } = &self.state {
            match unnamed.link(directory, leaf) {
                Err(Errno::EEXIST) => unnamed.link(directory, temporary)?,
                other => return other.map(|()| self.state = State::Placed),
            }
            self.state = State::Named;
        }
        self.state = match replace(directory, temporary, leaf) {
            Ok(()) => State::Placed,
            Err(ReplaceError::Failed(errno)) => return Err(errno),
            Err(error @ (ReplaceError::Rescued(..) | ReplaceError::ShortName)) => State::Unplaced(error),
        };
        Ok(())
    }
}
