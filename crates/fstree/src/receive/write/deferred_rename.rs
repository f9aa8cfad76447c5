//! Complete files, links and special files that keep temporary names until the job ends. With `--delay-updates`, these
//! are all of them. Otherwise they are those whose names are taken by non-empty directories, so that nothing in those
//! directories is deleted before everything else has arrived.
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::files::remove;
use crate::error::EntryError;
use crate::paths::temp_name::{NameBuffer, TemporaryNames, split};
use dwcp_abi::wire::ErrorCode;
use nix::fcntl::renameat;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The deferred renames of one job.
#[derive(Debug, Default)]
pub(crate) struct DeferredRenames {
    /// Maps each path below the destination to its temporary name in the same directory.
    files: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    /// The number of files that were given a new temporary name while they wait.
    renamed: u64,
}

impl DeferredRenames {
    /// Defers a rename. An earlier file for the same path is removed.
    pub(crate) fn push(
        &mut self,
        names: &TemporaryNames,
        directory: &Directory,
        temporary: &[u8],
        path: &[u8],
    ) -> Result<(), EntryError> {
        let cost = path.len() + FILE_BYTES;
        if self.bytes + cost > BYTES_MAX {
            return Err(EntryError::new(ErrorCode::Busy, path, TOO_MANY));
        }
        let mut space = NameBuffer::new();
        let mut kept = temporary;
        // An object keeps its name, so that the next attempt finds it. Other files get a name that the next attempt
        // will not use.
        if !names.is_object(temporary) {
            self.renamed += 1;
            kept = names.waiting(self.renamed, &mut space);
            renameat(directory, temporary, directory, kept)
                .map_err(|errno| EntryError::storage(errno, "defer its rename", path, directory.volume))?;
        }
        self.bytes += cost;
        if let Some(previous) = self.files.insert(path.to_vec(), kept.to_vec())
            && previous != kept
        {
            remove(directory, &previous);
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The temporary name of the file that waits for this path.
    pub(crate) fn name_of(&self, path: &[u8]) -> Option<&[u8]> {
        self.files.get(path).map(Vec::as_slice)
    }

    pub(crate) fn temporary_names(&self) -> impl Iterator<Item = &[u8]> {
        self.files.values().map(Vec::as_slice)
    }

    /// Removes and returns all entries, so that the caller can rename them.
    pub(crate) fn take(&mut self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        self.bytes = 0;
        std::mem::take(&mut self.files)
    }

    /// Puts back an entry that [`DeferredRenames::take`] has returned.
    pub(crate) fn put_back(&mut self, path: Vec<u8>, temporary: Vec<u8>) {
        self.files.insert(path, temporary);
    }

    /// Forgets all entries, and deletes the files whose temporary names `should_remove` accepts.
    pub(crate) fn discard(
        &mut self,
        root: Option<&Arc<Directory>>,
        directories: &mut Directories,
        should_remove: impl Fn(&[u8]) -> bool,
    ) {
        for (path, temporary) in self.take() {
            if should_remove(&temporary)
                && let Some(root) = root
                && let Ok(directory) = directories.open(root, split(&path).0, MkdirPolicy::Refuse)
            {
                remove(&directory, &temporary);
            }
        }
    }
}

/// The memory limit, enough for about 1.3 million entries.
const BYTES_MAX: usize = 256 << 20;
/// The approximate overhead per entry, in addition to its path.
const FILE_BYTES: usize = 128;
const TOO_MANY: &str =
    "the list of entries that wait for the end of the transfer exceeds 256 MiB; send the tree in parts";
