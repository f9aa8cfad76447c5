//! The content of the latest small files that a later entry may be built from. Those files may not have their names yet,
//! and another program may take them away.
use std::collections::{HashMap, VecDeque};

use crate::spill::name_hash;

/// Contents by the hash of their path. The user verifies the result, so a collision is harmless.
#[derive(Debug, Default)]
pub(crate) struct RecentFiles {
    contents: HashMap<u64, Vec<u8>>,
    /// The key and the size of each insertion, oldest first.
    insertions: VecDeque<(u64, usize)>,
    memory_bytes: usize,
}

impl RecentFiles {
    pub(crate) fn insert(&mut self, path: &[u8], content: Vec<u8>) {
        self.memory_bytes += content.len();
        self.insertions.push_back((name_hash(path), content.len()));
        self.contents.insert(name_hash(path), content);
        while self.memory_bytes > MEMORY_MAX
            && let Some((oldest, size)) = self.insertions.pop_front()
        {
            self.contents.remove(&oldest);
            self.memory_bytes -= size;
        }
    }

    pub(crate) fn get(&self, path: &[u8]) -> Option<&[u8]> {
        self.contents.get(&name_hash(path)).map(Vec::as_slice)
    }
}

/// On a path that is slow enough for deltas, a file has its name before this much has followed it.
const MEMORY_MAX: usize = 16 << 20;
