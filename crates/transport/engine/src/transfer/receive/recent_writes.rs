//! Remembers the hashes of the latest chunks. A second copy with the same hash leaves the file as it was, so the file
//! need not be read back. The end of a job on several paths has such copies regularly.
use alloc::collections::VecDeque;

use crate::io::{Hash, ObjectRange};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) part: ObjectRange,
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
        let new = write.part;
        let overlaps = |old: ObjectRange| {
            (old.job, old.attempt, old.object) == (new.job, new.attempt, new.object)
                && old.offset < new.end()
                && new.offset < old.end()
        };
        self.0.iter().find(|other| overlaps(other.part)) == Some(write)
    }
}

const WRITES_MAX: usize = 1024;
