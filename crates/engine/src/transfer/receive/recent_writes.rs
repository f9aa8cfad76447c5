//! Remembers the hashes of the latest chunks. A second copy with the same hash leaves the file as it was, so the file
//! need not be read back. The end of a job on several paths has such copies regularly.
use alloc::collections::VecDeque;

use crate::io::{AttemptId, FileRange, Hash};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) range: FileRange,
    pub(super) object: u64,
    pub(super) id: AttemptId,
    pub(super) hash: Hash,
}

#[derive(Debug)]
pub(super) struct RecentWrites(VecDeque<Write>);

impl RecentWrites {
    pub(super) fn new() -> Self {
        Self(VecDeque::with_capacity(WRITES_MAX))
    }

    pub(super) fn add(&mut self, write: Write) {
        self.0.truncate(WRITES_MAX - 1);
        self.0.push_front(write);
    }

    /// Whether the latest write at this place had the same content. A restarted peer may reuse the IDs of earlier ones.
    pub(super) fn repeats(&self, write: &Write) -> bool {
        let overlaps =
            |other: &&Write| other.range.offset < write.range.end() && write.range.offset < other.range.end();
        self.0.iter().filter(|other| other.id == write.id && other.object == write.object).find(overlaps)
            == Some(write)
    }
}

const WRITES_MAX: usize = 1024;
