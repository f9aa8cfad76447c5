//! Complete files, links and special files that keep temporary names until the job ends. With `--delay-updates`, these
//! are all of them. Otherwise they are those whose names are taken by non-empty directories, so that nothing in those
//! directories is deleted before everything else has arrived. With `--in-order`, entries also wait here for their turn.
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

use dwcp_abi::wire::ErrorCode;
use nix::fcntl::renameat;

use super::name_order::NameOrder;
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::files::remove;
use crate::error::EntryError;
use crate::paths::temp_name::{NameBuffer, TemporaryNames, split};
use crate::policies::NamingPolicy;
use crate::spill::{Spill, SpillMap, path_key};

/// The deferred renames of one job.
#[derive(Debug)]
pub(crate) struct DeferredRenames {
    /// Each record has a path below the destination, a slash, and its temporary name in the same directory.
    records: Spill,
    /// The offset of the newest record of each path.
    newest: SpillMap<1>,
    /// The number of files that were given a new temporary name while they wait.
    renamed: u64,
    /// Present while entries take turns.
    pub(crate) order: Option<NameOrder>,
    /// Every entry waits for the end of the job, which has not begun.
    pub(crate) is_delaying: bool,
}

impl Default for DeferredRenames {
    fn default() -> Self {
        Self {
            records: Spill::new(MEMORY_MAX),
            newest: SpillMap::default(),
            renamed: 0,
            order: None,
            is_delaying: false,
        }
    }
}

impl DeferredRenames {
    pub(crate) fn new(naming: NamingPolicy) -> Self {
        Self {
            order: naming.in_order.then(NameOrder::default),
            is_delaying: naming.at_end,
            ..Self::default()
        }
    }

    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.records.spill_to(state);
        self.newest.spill_to(state);
        self.order.iter_mut().for_each(|order| order.spill_to(state));
    }

    /// Sets the pack whose entries get new turns.
    pub(crate) fn set_current_pack(&mut self, number: Option<u64>) {
        self.order.iter_mut().for_each(|order| order.current_pack = number);
    }

    /// Lets all remaining turns wait for the end of the job.
    pub(crate) fn halt_turns(&mut self) {
        self.order.iter_mut().for_each(NameOrder::halt);
    }

    /// Lets a complete entry wait for its turn if it has one. Returns whether it does.
    pub(crate) fn await_turn(
        &mut self,
        directory: &Directory,
        temporary: &[u8],
        path: &[u8],
    ) -> Result<bool, EntryError> {
        if self.order.is_none() {
            return Ok(false);
        }
        let previous = self.name_of(path)?;
        if previous.is_some() {
            // The duplicate of a pack takes the place of the first copy. A new turn would belong to the pack that is
            // being staged, which may be an earlier one.
            self.settle(path, None);
        } else if !self.order.as_mut().is_some_and(|order| order.complete(path)) {
            return Ok(false);
        }
        self.insert(path, temporary)?;
        if let Some(previous) = previous.filter(|previous| previous != temporary) {
            remove(directory, &previous);
        }
        Ok(true)
    }

    /// Lets later entries pass one that is complete or has failed. As in rsync, none passes an entry that lacks space.
    pub(crate) fn settle(&mut self, path: &[u8], failure: Option<&EntryError>) {
        let is_final =
            failure.is_none_or(|failure| !failure.stops_job && failure.cause.code() != ErrorCode::NoSpace);
        if is_final && let Some(order) = self.order.as_mut() {
            order.settle(path);
        }
    }

    /// Forgets the file that waits for a path, because the caller renames it.
    pub(crate) fn forget(&mut self, path: &[u8]) {
        // Without space for the mark, the end of the job reports that the temporary file is missing.
        self.newest.remove(path_key(path), [FORGOTTEN]);
        if self.newest.is_empty() {
            self.records.clear();
        }
    }

    /// Defers a rename. An earlier file for the same path is removed.
    pub(crate) fn push(
        &mut self,
        names: &TemporaryNames,
        directory: &Directory,
        temporary: &[u8],
        path: &[u8],
    ) -> Result<(), EntryError> {
        let previous = self.name_of(path)?;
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
        self.insert(path, kept).inspect_err(|_| remove(directory, kept))?;
        if let Some(previous) = previous.filter(|previous| previous != kept) {
            remove(directory, &previous);
        }
        Ok(())
    }

    /// Records a file that has the name under which it waits.
    pub(crate) fn insert(&mut self, path: &[u8], temporary: &[u8]) -> Result<(), EntryError> {
        let start = self.records.push(&[path, b"/", temporary]);
        let is_stored = start.is_some_and(|start| self.newest.insert(path_key(path), [start]));
        if is_stored { Ok(()) } else { Err(EntryError::new(ErrorCode::Busy, path, NO_SPACE)) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.newest.is_empty()
    }

    /// The temporary name of the file that waits for this path.
    pub(crate) fn name_of(&self, path: &[u8]) -> Result<Option<Vec<u8>>, EntryError> {
        if self.is_empty() {
            return Ok(None);
        }
        let newest = self.newest.get(path_key(path)).map_err(|error| unreadable(&error))?;
        let Some([start]) = newest.filter(|[start]| *start != FORGOTTEN) else {
            return Ok(None);
        };
        let mut record = Vec::new();
        self.records.read(start, &mut record).map_err(|error| unreadable(&error))?;
        Ok(Some(split(&record).1.to_vec()))
    }

    /// Calls `visit` with each path and its temporary name. The paths are sorted within large batches.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&[u8], &[u8])) -> Result<(), EntryError> {
        let mut next = 0;
        while next < self.records.length() {
            let mut batch = self.next_batch(&mut next).map_err(|error| unreadable(&error))?;
            batch.sort_unstable_by(|one, other| split(one).0.cmp(split(other).0));
            batch.iter().map(|record| split(record)).for_each(|(path, temporary)| visit(path, temporary));
        }
        Ok(())
    }

    /// Reads some current records from the offset `next`, and advances it.
    fn next_batch(&self, next: &mut u64) -> io::Result<Vec<Vec<u8>>> {
        let end = self.records.length().min(*next + MEMORY_MAX as u64);
        let mut batch = Vec::new();
        while *next < end {
            let start = *next;
            let mut record = Vec::new();
            *next = self.records.read(start, &mut record)?;
            if self.newest.get(path_key(split(&record).0))? == Some([start]) {
                batch.push(record);
            }
        }
        Ok(batch)
    }

    /// Removes and returns all entries, so that the caller can rename them.
    pub(crate) fn take(&mut self) -> Self {
        let mut empty = Self { renamed: self.renamed, ..Self::default() };
        self.newest.state_directory().into_iter().for_each(|state| empty.spill_to(state));
        std::mem::replace(self, empty)
    }

    /// Forgets all entries, and deletes the files whose temporary names `should_remove` accepts.
    pub(crate) fn discard(
        &mut self,
        root: Option<&Arc<Directory>>,
        directories: &mut Directories,
        should_remove: impl Fn(&[u8]) -> bool,
    ) {
        let discarded = self.take().for_each(|path, temporary| {
            if should_remove(temporary)
                && let Some(root) = root
                && let Ok(directory) = directories.open(root, split(path).0, MkdirPolicy::Refuse)
            {
                remove(&directory, temporary);
            }
        });
        if let Err(entry_error) = discarded {
            tracing::warn!(error = %entry_error.cause, "temporary files stay until they expire");
        }
    }
}

fn unreadable(error: &io::Error) -> EntryError {
    let text = format!("the names that wait for the end of the transfer cannot be read back: {error}");
    EntryError::new(ErrorCode::Io, b"destination", &text).with_errno(error.raw_os_error())
}

/// The offset of a path that no longer waits.
const FORGOTTEN: u64 = u64::MAX;
const MEMORY_MAX: usize = 16 << 20;
const NO_SPACE: &str = "cannot record its delayed rename: free some space in the receiver's state directory";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spilled_paths_are_visited_once_with_their_newest_names() {
        let state = tempfile::tempdir().unwrap();
        let mut waiting = DeferredRenames {
            records: Spill::new(100),
            newest: SpillMap::new(4),
            ..DeferredRenames::default()
        };
        waiting.spill_to(state.path());
        let paths: Vec<_> = (10..40).map(|number| format!("a/{number}").into_bytes()).collect();
        for temporary in [b"old", b"new"] {
            paths.iter().rev().for_each(|path| waiting.insert(path, temporary).unwrap());
        }
        assert_eq!(waiting.name_of(b"a/39").unwrap().unwrap(), b"new");
        let mut visited = Vec::new();
        let visit = |path: &[u8], temporary: &[u8]| {
            assert_eq!(temporary, b"new");
            visited.push(path.to_vec());
        };
        waiting.take().for_each(visit).unwrap();
        assert_eq!(visited, paths);
    }
}
