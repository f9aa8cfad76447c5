//! Complete files, links and special files whose names full directories have. They keep temporary names until the job
//! ends, so that nothing of those directories goes before everything else has arrived.
use super::directories::{Directories, Directory, Making};
use super::failure::Problem;
use super::name::{NameSpace, TemporaryNames, split};
use super::staged::remove;
use dwcp_abi::wire::Code;
use nix::fcntl::renameat;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What one job has of them.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// Paths below the destination, and the temporary names beside those.
    files: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    /// So many got another temporary name for this.
    renamed: u64,
}

impl Waiting {
    /// Takes one in. A former one of the same path goes.
    pub(super) fn push(
        &mut self,
        names: &TemporaryNames,
        directory: &Directory,
        temporary: &[u8],
        path: &[u8],
    ) -> Result<(), Problem> {
        let cost = path.len() + FILE_BYTES;
        if self.bytes + cost > BYTES_MAX {
            return Err(Problem::new(Code::Busy, path, TOO_MANY));
        }
        let mut space = NameSpace::new();
        let mut kept = temporary;
        // The next attempt finds an object by its name, and must find nothing else by one that it would use itself.
        if !names.is_object(temporary) {
            self.renamed += 1;
            kept = names.waiting(self.renamed, &mut space);
            renameat(directory, temporary, directory, kept)
                .map_err(|errno| Problem::storage(errno, "keep it for the end", path, directory.volume))?;
        }
        self.bytes += cost;
        if let Some(former) = self.files.insert(path.to_vec(), kept.to_vec())
            && former != kept
        {
            remove(directory, &former);
        }
        Ok(())
    }

    /// The temporary name of what waits for this path.
    pub(super) fn name_of(&self, path: &[u8]) -> Option<&[u8]> {
        self.files.get(path).map(Vec::as_slice)
    }

    /// All of them, for whoever gives them their names.
    pub(super) fn take(&mut self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        std::mem::take(&mut self.files)
    }

    /// Returns one that [`Waiting::take`] has handed out.
    pub(super) fn put_back(&mut self, path: Vec<u8>, temporary: Vec<u8>) {
        self.files.insert(path, temporary);
    }

    /// Forgets all, and removes those that `goes` says so of by their temporary names.
    pub(super) fn discard(
        &mut self,
        root: Option<&Arc<Directory>>,
        directories: &mut Directories,
        goes: impl Fn(&[u8]) -> bool,
    ) {
        for (path, temporary) in self.take() {
            if goes(&temporary)
                && let Some(root) = root
                && let Ok(directory) = directories.open(root, split(&path).0, Making::Refuse)
            {
                remove(&directory, &temporary);
            }
        }
    }
}

/// Memory for them: about a hundred thousand.
const BYTES_MAX: usize = 16 << 20;
/// About what one takes beside its path.
const FILE_BYTES: usize = 128;
const TOO_MANY: &str =
    "the list of non-empty directories to replace exceeds its limit of 16 MiB; send the tree in parts";
