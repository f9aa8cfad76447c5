//! One large file that is being written: its completion, its flush and its rename, or its removal.
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::EntryHeader;
use nix::errno::Errno;
use nix::fcntl::renameat;
use nix::sys::stat::{Mode, fstat};
use nix::unistd::{dup, ftruncate};

use super::partial_file::{OpenPartial, Temporary};
use super::rename_into_place::RenameContext;
use super::replace::{ReplaceError, replace};
use super::superseded::succeeding;
use crate::destination::assembly::Upload;
use crate::destination::dir_cache::Directory;
use crate::destination::files::{remove, times_of};
use crate::destination::orphans::unlock;
use crate::error::EntryError;
use crate::metadata::refused::UnappliedMetadata;
use crate::metadata::xattr::Attributes;
use crate::metadata::{Policy, atime};
use crate::paths::temp_name::{NameBuffer, TemporaryNames};
use crate::storage::durable::sync_and_close;
use crate::storage::extents::Zeros;
use crate::storage::resume_map;

/// An object that is being written.
#[derive(Debug)]
pub(crate) struct OpenObject {
    pub(super) directory: Arc<Directory>,
    pub(super) spool: Option<Arc<Directory>>,
    pub(super) mode: Mode,
    pub(super) open_partial: OpenPartial,
    pub(super) temporary: Temporary,
    /// The caller tracks the written ranges, so the file can be resumed without a map.
    pub(super) is_unmapped: bool,
    pub(super) header: EntryHeader,
    pub(crate) path: Vec<u8>,
    pub(super) leaf: Vec<u8>,
    /// The optional records of its entry.
    pub(super) extra: Vec<u8>,
    /// The file has the data of an earlier read of its source; see [`OpenObject::restart`].
    pub(super) is_reread: bool,
    /// The result of [`OpenObject::flush`].
    pub(super) flushed: Option<Result<UnappliedMetadata, EntryError>>,
    /// The result of [`OpenObject::place`], if the rename must not be repeated.
    pub(super) placed: Option<Result<(), ReplaceError>>,
}

impl OpenObject {
    /// Prepares the file to be overwritten with another version. It loses its resume map, which describes the old one.
    pub(super) fn restart(&mut self, header: &EntryHeader, names: &TemporaryNames) -> Result<(), EntryError> {
        self.cut()?;
        self.remove_separate_map(names);
        self.open_partial.partial = None;
        self.open_partial.held.clear();
        self.open_partial.zeros = Zeros::Overwritten;
        let size = i64::try_from(header.size).map_err(|_| Errno::EFBIG);
        size.and_then(|size| ftruncate(&self.open_partial.file, size)).map_err(self.failed("resize it"))?;
        self.is_reread = true;
        self.header = succeeding(&self.header, header);
        Ok(())
    }

    /// Sets the metadata and makes the file durable, ahead of [`OpenObject::commit`].
    pub(super) fn flush(
        &mut self,
        policy: Policy,
        attributes: &Attributes,
        names: &TemporaryNames,
        is_persistent: bool,
    ) {
        let sync = || if is_persistent { self.sync(policy, names) } else { Ok(()) };
        self.flushed =
            Some(self.complete(policy, attributes).and_then(|unapplied| sync().map(|()| unapplied)));
    }

    /// Renames the flushed file, ahead of [`OpenObject::commit`].
    pub(super) fn place(&mut self, names: &TemporaryNames) {
        let renamed =
            replace(&self.directory, self.temporary.name(names, &mut NameBuffer::new()), &self.leaf);
        self.placed = Some(renamed).filter(|renamed| !matches!(renamed, Err(ReplaceError::Failed(_))));
        // The caller records the file's new ctime. It then finds that in the cache of a network file system.
        if let Err(errno) = fstat(&self.open_partial.file) {
            tracing::debug!(%errno, "cannot read the status of a renamed file");
        }
    }

    /// Sets the file's metadata, makes it durable and gives it its final name. Returns its size.
    pub(crate) fn commit(&self, replacing: &mut RenameContext<'_>) -> Result<u64, EntryError> {
        let RenameContext { policy, attributes, .. } = *replacing;
        let mut space = NameBuffer::new();
        let temporary = self.temporary.name(replacing.names, &mut space);
        let (file, size) = (&self.open_partial.file, self.header.size);
        let is_moved = self.spool.as_deref().is_some_and(|spool| self.move_from(spool, temporary));
        let unset = if self.spool.is_some() && !is_moved {
            self.cut()?;
            let times = times_of(policy, &self.header, &self.extra);
            let upload = Upload { directory: &self.directory, name: temporary, mode: self.mode, size, times };
            let set_metadata = |file: &OwnedFd| self.set_metadata(file, policy, attributes);
            upload.run(file, set_metadata).map_err(self.failed("copy it from the spool"))?
        } else {
            let unset = self.flushed.clone().unwrap_or_else(|| self.complete(policy, attributes))?;
            if self.flushed.is_none() && replacing.directories.volumes.is_persistent(self.directory.volume) {
                self.sync(policy, replacing.names)?;
            }
            if let Temporary::Numbered(_) = self.temporary {
                unlock(file);
            }
            unset
        };
        let renamed = match self.placed.clone() {
            Some(Ok(())) => {
                replacing.receipts.note_placed(&self.path);
                Ok(())
            }
            Some(Err(error)) => Err(replacing.failure(error, &self.directory, &self.path)),
            None => replacing.rename(&self.directory, temporary, &self.leaf, &self.path),
        };
        match (&self.spool, &renamed) {
            (Some(spool), Ok(())) => remove(spool, temporary),
            (Some(_), Err(_)) => remove(&self.directory, temporary),
            (None, _) => {}
        }
        renamed?;
        self.remove_separate_map(replacing.names);
        replacing.directories.volumes.refused.add(unset, &self.path);
        replacing.directories.volumes.mark_directory(&self.directory);
        Ok(size)
    }

    /// Moves the file next to its final name if the spool is on the same mount, which saves the copy.
    fn move_from(&self, spool: &Directory, temporary: &[u8]) -> bool {
        spool.volume == self.directory.volume
            && renameat(spool, temporary, &*self.directory, temporary).is_ok()
    }

    /// Removes the resume map and sets the metadata.
    fn complete(&self, policy: Policy, attributes: &Attributes) -> Result<UnappliedMetadata, EntryError> {
        self.cut()?;
        self.set_metadata(&self.open_partial.file, policy, attributes)
            .map_err(self.failed("set its mode and time"))
    }

    fn cut(&self) -> Result<(), EntryError> {
        let partial = self.open_partial.partial.as_ref();
        partial.map_or(Ok(()), |partial| partial.cut(self.header.size)).map_err(self.failed("complete it"))
    }

    fn set_metadata(
        &self,
        file: &OwnedFd,
        policy: Policy,
        attributes: &Attributes,
    ) -> Result<UnappliedMetadata, Errno> {
        attributes.apply(file, &self.extra, &self.path);
        policy
            .finish_private(file, &self.header)
            .inspect(|_| attributes.restore_capability(file, &self.extra))
            .inspect(|_| atime::set(file, &self.extra))
    }

    fn sync(&self, policy: Policy, names: &TemporaryNames) -> Result<(), EntryError> {
        let times = times_of(policy, &self.header, &self.extra);
        // The page cache may still serve data that failed to be written, so no later attempt may find the file.
        let synced = dup(&self.open_partial.file)
            .and_then(|file| sync_and_close(file, times, self.directory.capabilities.kind))
            .inspect_err(|_| self.discard(names));
        synced.map_err(self.failed("flush it to disk"))
    }

    fn failed(&self, action: &'static str) -> impl Fn(Errno) -> EntryError {
        move |errno| EntryError::storage(errno, action, &self.path, self.directory.volume)
    }

    /// Stops using the partial file. If the next attempt can resume it, it is kept once all writes have finished.
    pub(crate) fn leave(&self, names: &TemporaryNames) {
        match &self.open_partial.partial {
            Some(partial) if matches!(self.temporary, Temporary::Keyed(_)) && partial.leave() => {}
            None if matches!(self.temporary, Temporary::Keyed(_)) && self.is_unmapped => {}
            Some(_) | None => self.discard(names),
        }
    }

    /// Keeps a complete file that could not be renamed for lack of space. After a failed flush, its map decides which
    /// chunks are valid.
    pub(crate) fn leave_whole(&self, names: &TemporaryNames) {
        if self.open_partial.partial.as_ref().is_some_and(|partial| !partial.has_failed_flush()) {
            resume_map::mark_complete(&self.open_partial.file, &self.header);
        }
        self.leave(names);
    }

    /// Removes the temporary file.
    pub(crate) fn discard(&self, names: &TemporaryNames) {
        let holder = self.spool.as_ref().unwrap_or(&self.directory);
        remove(holder, self.temporary.name(names, &mut NameBuffer::new()));
        if self.spool.is_some() {
            // A commit that failed may have moved the file already.
            remove(&self.directory, self.temporary.name(names, &mut NameBuffer::new()));
        }
        self.remove_separate_map(names);
    }

    /// Removes a temporary file that was never committed. NFS would keep an open one under a hidden name, which the deletion
    /// would then find.
    pub(crate) fn close_and_discard(self, names: &TemporaryNames) {
        self.remove_separate_map(names);
        drop(self.open_partial);
        remove(
            self.spool.as_ref().unwrap_or(&self.directory),
            self.temporary.name(names, &mut NameBuffer::new()),
        );
    }

    fn remove_separate_map(&self, names: &TemporaryNames) {
        let mut space = NameBuffer::new();
        if let Some(partial) = self.open_partial.partial.as_ref().filter(|partial| partial.has_separate_map())
            && let Some(name) = self.temporary.map_name(names, &mut space)
        {
            partial.close_separate_map();
            remove(self.spool.as_ref().unwrap_or(&self.directory), name);
        }
    }
}
