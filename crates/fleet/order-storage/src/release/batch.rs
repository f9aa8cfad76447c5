//! Collects the entries that a walk visits, so that the threads of their file system's window can work on them.
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_fstree::{FileSystem, Operation, Window};
use nix::sys::stat::FileStat;

use super::layout::Position;
use super::walk::Visited;
use crate::runs::run_length;

/// Visited entries, in the order of their walk.
pub(super) struct Batch {
    window: Window,
    /// While the file system stays known, its files need no statfs(2).
    _system: Arc<FileSystem>,
    /// One descriptor for each run of entries that have the same directory.
    parents: Vec<OwnedFd>,
    entries: Vec<Collected>,
}

struct Collected {
    /// An index into [`Batch::parents`].
    parent: usize,
    leaf: Vec<u8>,
    path: Vec<u8>,
    stat: FileStat,
}

impl Batch {
    pub(super) fn new(tree: &Position) -> Self {
        let system = FileSystem::of(&tree.parent);
        Self { window: Window::of(system.device), _system: system, parents: Vec::new(), entries: Vec::new() }
    }

    pub(super) fn push(&mut self, visited: &Visited<'_>) -> io::Result<()> {
        let Visited { parent, leaf, path, stat } = *visited;
        if self.entries.last().is_none_or(|last| directory_of(&last.path) != directory_of(path)) {
            self.parents.push(parent.try_clone()?);
        }
        let parent = self.parents.len() - 1;
        self.entries.push(Collected { parent, leaf: leaf.to_vec(), path: path.to_vec(), stat });
        Ok(())
    }

    pub(super) const fn is_full(&self) -> bool {
        self.entries.len() >= ENTRIES_MAX || self.parents.len() >= PARENTS_MAX
    }

    /// Calls `call` for all entries concurrently, and returns the results in their order. The batch is then empty.
    pub(super) fn drain<R: Send>(
        &mut self,
        operation: Operation,
        call: impl Fn(&Visited<'_>) -> R + Sync,
    ) -> Vec<R> {
        let visit = |entry: &Collected| {
            let Collected { parent, leaf, path, stat } = entry;
            call(&Visited { parent: &self.parents[*parent], leaf, path, stat: *stat })
        };
        let runs = self.entries.chunks(run_length(&self.window)).collect();
        let results = self.window.map(operation, runs, |run| run.iter().map(visit).collect::<Vec<R>>());
        self.entries.clear();
        self.parents.clear();
        results.into_iter().flatten().collect()
    }
}

/// The top of the tree has no directory.
fn directory_of(path: &[u8]) -> Option<&[u8]> {
    path.iter().rposition(|byte| *byte == b'/').map(|slash| &path[..slash])
}

const ENTRIES_MAX: usize = 1024;
const PARENTS_MAX: usize = 16;
