//! The state of each directory before the job wrote into it. Writing changes a directory's mtime, and a child can arrive
//! before its directory's entry, so the state is recorded when the path is first seen.
use std::fmt::Debug;
use std::path::Path;

use dwcp_abi::wire::Change;

use crate::spill::{SpillMap, path_key};

/// The states of one job. If the disk has no space for them, further directories are compared in their current state, so a
/// real run can report them as changed only because it wrote into them.
#[derive(Debug, Default)]
pub(crate) struct DirectoriesBefore {
    states: SpillMap<2>,
    /// Consecutive entries mostly have the same directory.
    last: Option<(Vec<u8>, DirectoryBefore)>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum DirectoryBefore {
    /// There was no directory. The change is taken from here when it is counted, so that it counts once.
    Absent(Option<Change>),
    Present {
        mode: u16,
        mtime_s: i64,
        mtime_ns: u32,
    },
    /// The directory is unreadable, or an earlier attempt has modified it.
    Unknown,
}

impl DirectoriesBefore {
    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.states.spill_to(state);
    }

    pub(crate) fn get(&mut self, path: &[u8]) -> Option<DirectoryBefore> {
        if self.last.as_ref().is_none_or(|(last, _)| last != path) {
            self.last =
                Some((path.to_vec(), DirectoryBefore::decode(self.states.get(path_key(path)).ok()??)));
        }
        self.last.as_ref().map(|(_, state)| *state)
    }

    pub(crate) fn set(&mut self, path: &[u8], state: DirectoryBefore) {
        self.states.insert(path_key(path), state.encode());
        self.last = Some((path.to_vec(), state));
    }
}

impl DirectoryBefore {
    /// The lowest byte of the first word selects the variant.
    fn encode(self) -> [u64; 2] {
        match self {
            Self::Absent(change) => [0, change.map_or(u64::MAX, |change| change as u64)],
            Self::Present { mode, mtime_s, mtime_ns } => {
                [1 | (u64::from(mode) << 16) | (u64::from(mtime_ns) << 32), mtime_s as u64]
            }
            Self::Unknown => [2, 0],
        }
    }

    fn decode([first, second]: [u64; 2]) -> Self {
        match first as u8 {
            0 => Self::Absent(Change::ALL.iter().copied().find(|change| *change as u64 == second)),
            1 => Self::Present {
                mode: (first >> 16) as u16,
                mtime_s: second as i64,
                mtime_ns: (first >> 32) as u32,
            },
            _ => Self::Unknown,
        }
    }
}
