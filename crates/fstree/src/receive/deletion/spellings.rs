//! The spellings of the names that a job has received for directories that may fold names. They show that an entry
//! would replace another entry of the job, or that a name in a listing is a received name in another spelling.
use crate::destination::folding::{are_aliases, are_listed_as_one, fold, ignores_case};
use crate::paths::temp_name::split;
use nix::errno::Errno;
use nix::sys::stat::fstat;
use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::os::fd::BorrowedFd;

/// The spellings of one job.
#[derive(Debug, Default)]
pub(crate) struct Spellings {
    /// The index of the newest spelling, by a hash of a directory's path and of a folded name in it.
    newest: HashMap<u64, u32>,
    spellings: Vec<Spelling>,
    /// The bytes of all spellings, concatenated.
    leaves: Vec<u8>,
    hasher: RandomState,
    /// Names were forgotten because of a limit.
    pub(crate) is_incomplete: bool,
    /// Whether each device ignores ASCII case. Most pairs differ only in that, so one probe decides them all.
    ignores_ascii_case: RefCell<HashMap<u64, bool>>,
    /// A dry run must leave no trace, so it only inspects existing names.
    is_dry_run: bool,
}

#[derive(Debug)]
struct Spelling {
    /// The index of the previous spelling with the same key.
    previous: Option<u32>,
    leaf: Range<u32>,
    usage: Usage,
}

/// What a job does with a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Usage {
    /// The job does not write the name, and must not delete it.
    Protected,
    /// The job stores an entry under the name.
    Stored,
}

impl Spellings {
    pub(crate) fn for_dry_run() -> Self {
        Self { is_dry_run: true, ..Self::default() }
    }

    /// Records the last component of a path, which may be a duplicate.
    pub(crate) fn insert(&mut self, path: &[u8], usage: Usage) {
        if self.leaves.len() + self.spellings.len() * OVERHEAD_BYTES > BYTES_MAX {
            // The entries of one directory arrive close together, so recent names are the useful ones.
            self.newest.clear();
            self.spellings.clear();
            self.leaves.clear();
            self.is_incomplete = true;
        }
        let leaf = split(path).1;
        let key = self.key(path);
        let known = self.with_key(key).find(|index| self.leaf(*index) == leaf);
        if let Some(index) = known {
            self.spellings[index].usage = self.spellings[index].usage.max(usage);
        } else if self.with_key(key).count() < SPELLINGS_MAX {
            let previous = self.newest.insert(key, self.spellings.len() as u32);
            let start = self.leaves.len() as u32;
            self.leaves.extend_from_slice(leaf);
            self.spellings.push(Spelling { previous, leaf: start..self.leaves.len() as u32, usage });
        } else {
            self.is_incomplete = true;
        }
    }

    /// Whether a name may have an alias, judging without the file system.
    pub(crate) fn has_candidate(&self, path: &[u8]) -> bool {
        self.is_incomplete || !self.newest.is_empty() && self.newest.contains_key(&self.key(path))
    }

    /// Finds another recorded name, with at least this usage, that `directory` treats as the last component of `path`.
    ///
    /// # Errors
    /// There is a candidate, and the file system cannot be asked about it.
    pub(crate) fn find_alias(
        &self,
        directory: BorrowedFd<'_>,
        path: &[u8],
        usage: Usage,
    ) -> Result<Option<&[u8]>, Errno> {
        let leaf = split(path).1;
        let candidates = self.with_key(self.key(path)).filter(|index| self.spellings[*index].usage >= usage);
        for candidate in candidates.map(|index| self.leaf(index)).filter(|candidate| *candidate != leaf) {
            if self.are_aliases(directory, candidate, leaf)? {
                return Ok(Some(candidate));
            }
        }
        Ok(None)
    }

    /// Whether a name in `directory` may be an alias of a name that was forgotten.
    pub(crate) fn may_miss_alias(&self, directory: BorrowedFd<'_>) -> bool {
        self.is_incomplete && !self.is_dry_run && self.ignores_ascii_case(directory) != Ok(false)
    }

    fn are_aliases(&self, directory: BorrowedFd<'_>, one: &[u8], other: &[u8]) -> Result<bool, Errno> {
        if self.is_dry_run {
            return Ok(are_listed_as_one(directory, one, other)?.unwrap_or(false));
        }
        let probed = match one.eq_ignore_ascii_case(other) {
            true => self.ignores_ascii_case(directory),
            false => are_aliases(directory, one, other),
        };
        // The probe fails on a full disk and in a read-only directory, in which existing names may still decide.
        probed.or_else(|errno| are_listed_as_one(directory, one, other)?.ok_or(errno))
    }

    fn ignores_ascii_case(&self, directory: BorrowedFd<'_>) -> Result<bool, Errno> {
        let device = fstat(directory)?.st_dev;
        if let Some(known) = self.ignores_ascii_case.borrow().get(&device) {
            return Ok(*known);
        }
        let is_ignored = ignores_case(directory)?;
        self.ignores_ascii_case.borrow_mut().insert(device, is_ignored);
        Ok(is_ignored)
    }

    /// The indexes of the spellings with this key.
    fn with_key(&self, key: u64) -> impl Iterator<Item = usize> {
        let previous = |index: &u32| self.spellings[*index as usize].previous;
        std::iter::successors(self.newest.get(&key).copied(), previous).map(|index| index as usize)
    }

    fn leaf(&self, index: usize) -> &[u8] {
        let Range { start, end } = self.spellings[index].leaf;
        &self.leaves[start as usize..end as usize]
    }

    fn key(&self, path: &[u8]) -> u64 {
        let (parent, leaf) = split(path);
        self.hasher.hash_one((parent, fold(leaf)))
    }
}

/// The memory limit, enough for about a million names.
const BYTES_MAX: usize = 64 << 20;
/// The approximate memory per name, in addition to its bytes.
const OVERHEAD_BYTES: usize = 48;
/// The limit on spellings of one name in one directory, which bounds the probes per entry.
const SPELLINGS_MAX: usize = 64;
