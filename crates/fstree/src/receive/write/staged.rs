//! A batch of complete small files and links under temporary names. They are flushed together and then renamed.
use super::rename_into_place::RenameContext;
use crate::destination::dir_cache::Directory;
use crate::destination::files::remove;
use crate::destination::filesystems::Volumes;
use crate::error::{EntryError, Failure};
use crate::paths::temp_name::{NameBuffer, TemporaryNames};
use crate::receive::deletion::backups::Existing;
use crate::storage::durable::{concurrently, sync_and_close};
use dwcp_abi::wire::checksum;
use nix::errno::Errno;
use nix::unistd::close;
use std::collections::HashSet;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

/// Files that wait for one common flush.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    files: Vec<StagedFile>,
    /// The path and the final name of each file, concatenated.
    names: Vec<u8>,
    /// The number of times that the directory changed between consecutive files.
    directories: usize,
    /// The total size of the files.
    bytes: u64,
    /// Files that are still open because they need their own `fsync`.
    unsynced: usize,
    /// The checksums of the paths of the symlinks and special files.
    node_paths: HashSet<u32>,
}

/// A complete file, link or special file under its temporary name.
pub(crate) struct Written<'a> {
    pub(crate) directory: Arc<Directory>,
    /// The number in its temporary name.
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    /// The path of its entry.
    pub(crate) path: &'a [u8],
    /// Its final name in `directory`.
    pub(crate) leaf: &'a [u8],
    /// The descriptor through which a regular file was written.
    pub(crate) file: Option<OwnedFd>,
}

#[derive(Debug)]
struct StagedFile {
    directory: Arc<Directory>,
    number: u64,
    path: (u32, u32),
    leaf_end: u32,
    /// Stays open if the file may need its own `fsync`.
    file: Option<OwnedFd>,
    /// The error from `fsync` or `close`. Such a file never gets its final name.
    error: Option<Errno>,
}

impl Staged {
    /// Adds a file to the batch.
    pub(crate) fn push(&mut self, written: Written<'_>, volumes: &Volumes) {
        let Written { directory, number, bytes, path, leaf, file } = written;
        if !self.files.last().is_some_and(|last| Arc::ptr_eq(&last.directory, &directory)) {
            self.directories += 1;
        }
        self.bytes += bytes;
        let start = self.names.len() as u32;
        self.names.extend_from_slice(path);
        let end = self.names.len() as u32;
        self.names.extend_from_slice(leaf);
        let leaf_end = self.names.len() as u32;
        let needs_fsync = file.is_some() && volumes.syncs_per_file(directory.volume);
        self.unsynced += usize::from(needs_fsync);
        let (file, error) = match file {
            Some(file) if !needs_fsync && self.files.len() >= FLUSHED_ONE_BY_ONE_MAX => {
                (None, close(file).err())
            }
            file => (file, None),
        };
        self.files.push(StagedFile { directory, number, path: (start, end), leaf_end, file, error });
    }

    /// Adds a symlink or special file to the batch.
    pub(crate) fn push_node(&mut self, written: Written<'_>, volumes: &Volumes) {
        self.node_paths.insert(checksum(written.path));
        self.push(written, volumes);
    }

    /// Whether a symlink or special file of the batch may be renamed to `path`. False positives are possible.
    pub(crate) fn may_have_node(&self, path: &[u8]) -> bool {
        !self.node_paths.is_empty() && self.node_paths.contains(&checksum(path))
    }

    /// Whether the batch should be published. Each directory and each unsynced file holds a descriptor, and a pack of
    /// patches can produce many times its own size.
    pub(crate) fn is_full(&self) -> bool {
        self.directories >= DIRECTORIES_MAX
            || self.files.len() >= FILES_MAX
            || self.unsynced >= UNSYNCED_MAX
            || self.bytes >= BYTES_PER_FLUSH_MAX
    }

    /// Makes every file durable, then renames it. A file whose `fsync` or `close` failed is removed and added to
    /// `failures`.
    ///
    /// An error means that the job must stop: either `syncfs` failed and nothing was renamed, or a file's late error
    /// shows that the destination is full or read-only.
    pub(crate) fn publish(
        &mut self,
        replacing: &mut RenameContext<'_>,
        failures: &mut Vec<Failure>,
    ) -> Result<(), Errno> {
        if self.files.is_empty() {
            return Ok(());
        }
        self.flush(&mut replacing.directories.volumes)?;
        let mut space = NameBuffer::new();
        if replacing.options.backs_up {
            // Make all backups first, so that one flush covers them. If a backup fails, the rename below retries it and
            // reports the error.
            for file in self.files.iter().filter(|file| file.error.is_none()) {
                let temporary = replacing.names.inline(file.number, &mut space);
                let leaf = &self.names[file.path.1 as usize..file.leaf_end as usize];
                let path = &self.names[file.path.0 as usize..file.path.1 as usize];
                let old = Existing { directory: file.directory.as_fd(), leaf, path };
                drop(replacing.backups.before_replace(old, Some(temporary)));
            }
        }
        let mut result = Ok(());
        for file in &self.files {
            let temporary = replacing.names.inline(file.number, &mut space);
            let leaf = &self.names[file.path.1 as usize..file.leaf_end as usize];
            let path = &self.names[file.path.0 as usize..file.path.1 as usize];
            let placed = match file.error {
                None => replacing.rename(&file.directory, temporary, leaf, path),
                Some(errno) => {
                    let entry_error =
                        EntryError::storage(errno, "flush it to disk", path, file.directory.volume);
                    if entry_error.stops_job {
                        result = Err(errno);
                    }
                    Err(entry_error)
                }
            };
            if let Err(entry_error) = placed {
                remove(&file.directory, temporary);
                failures.push(entry_error.of(path, None));
            }
            replacing.directories.volumes.mark(&file.directory);
        }
        self.clear();
        result
    }

    /// Removes every file.
    pub(crate) fn discard(&mut self, names: &TemporaryNames) {
        let mut space = NameBuffer::new();
        for file in &mut self.files {
            // Some file systems refuse to remove an open file, or keep it under another name.
            file.file = None;
            remove(&file.directory, names.inline(file.number, &mut space));
        }
        self.clear();
    }

    /// Syncs and closes all files, and records the error of each.
    fn flush(&mut self, volumes: &mut Volumes) -> Result<(), Errno> {
        let few = self.files.len() <= FLUSHED_ONE_BY_ONE_MAX;
        let (mut one_by_one, mut needs_syncfs) = (Vec::new(), false);
        for (index, staged) in self.files.iter_mut().enumerate() {
            let volume = staged.directory.volume;
            let (keeps, per_file) = (volumes.is_persistent(volume), volumes.syncs_per_file(volume));
            match staged.file.take() {
                Some(file) if per_file || few && keeps => one_by_one.push((index, file)),
                file => {
                    staged.error = staged.error.or(file.and_then(|file| close(file).err()));
                    if keeps && !per_file && !few {
                        volumes.mark(&staged.directory);
                        needs_syncfs = true;
                    }
                }
            }
        }
        for (index, result) in concurrently(one_by_one, |(index, file)| (index, sync_and_close(file))) {
            self.files[index].error = result.err();
        }
        if needs_syncfs { volumes.flush() } else { Ok(()) }
    }

    fn clear(&mut self) {
        self.files.clear();
        self.names.clear();
        self.node_paths.clear();
        (self.directories, self.bytes, self.unsynced) = (0, 0, 0);
    }
}

/// Measured on ext4: for 5000 files of 400 bytes, one syncfs takes a fifteenth of the time of one fdatasync each; for 4
/// files of 120 KB, a third. But syncfs also waits for other writers' data, so one or two files are synced
/// individually.
const FLUSHED_ONE_BY_ONE_MAX: usize = 2;
const DIRECTORIES_MAX: usize = 128;
const FILES_MAX: usize = 8192;
const UNSYNCED_MAX: usize = 64;
/// The limit on staged bytes that wait for a flush.
pub const BYTES_PER_FLUSH_MAX: u64 = 16 << 20;
