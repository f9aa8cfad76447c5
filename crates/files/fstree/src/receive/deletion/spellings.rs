//! The spellings of the names that a job has received for directories that may fold names. They show that an entry
//! would replace another entry of the job, or that a name in a listing is a received name in another spelling.
use crate::destination::folding::{are_aliases, are_listed_as_one, ignores_case};
use crate::folded_names::fold;
use crate::paths::temp_name::split;
use crate::spill::{Key, Spill, SpillMap, name_hash};
use nix::errno::Errno;
use nix::sys::stat::fstat;
use std::collections::HashMap;
use std::io;
use std::ops::ControlFlow;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// The spellings of one job.
#[derive(Debug, Default)]
pub(crate) struct Spellings {
    /// The offset of each record, by a directory's path, a folded name in it, and the number of the spelling.
    index: SpillMap<1>,
    /// Each record has a [`Usage`] and a leaf.
    records: Spill,
    /// Names were forgotten because of a limit.
    pub(crate) is_incomplete: bool,
    /// Whether each device ignores ASCII case. Most pairs differ only in that, so one probe decides them all.
    ignores_ascii_case: Mutex<HashMap<u64, bool>>,
    /// A dry run must leave no trace, so it only inspects existing names.
    is_dry_run: bool,
}

#[derive(Debug)]
struct Spelling {
    key: Key,
    leaf: Vec<u8>,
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

    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.index.spill_to(state);
        self.records.spill_to(state);
    }

    /// Records the last component of a path, which may be a duplicate.
    pub(crate) fn insert(&mut self, path: &[u8], usage: Usage) {
        if self.try_insert(path, usage).is_none() {
            // The entries of one directory arrive close together, so recent names are the useful ones.
            self.index.clear();
            self.records.clear();
            self.is_incomplete = true;
            self.try_insert(path, usage);
        }
    }

    /// Returns `None` if the disk is full or has failed.
    fn try_insert(&mut self, path: &[u8], usage: Usage) -> Option<()> {
        let leaf = split(path).1;
        let folded = key(path);
        let known = self.with_key(folded).ok()?;
        let numbered = match known.iter().find(|spelling| spelling.leaf == leaf) {
            Some(same) if same.usage >= usage => return Some(()),
            Some(same) => same.key,
            None if known.len() as u64 > NUMBER_BITS => {
                self.is_incomplete = true;
                return Some(());
            }
            None => folded.with(NUMBER_BITS, known.len() as u64),
        };
        let start = self.records.push(&[&[usage as u8], leaf])?;
        self.index.insert(numbered, [start]).then_some(())
    }

    /// Whether a name may have an alias, judging without the file system.
    pub(crate) fn has_candidate(&self, path: &[u8]) -> bool {
        self.is_incomplete
            || !self.index.is_empty() && !self.with_key(key(path)).is_ok_and(|known| known.is_empty())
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
    ) -> Result<Option<Vec<u8>>, Errno> {
        let leaf = split(path).1;
        for candidate in self.with_key(key(path)).map_err(|_| Errno::EIO)? {
            if candidate.usage >= usage
                && candidate.leaf != leaf
                && self.are_aliases(directory, &candidate.leaf, leaf)?
            {
                return Ok(Some(candidate.leaf));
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
        let mut devices = self.ignores_ascii_case.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = devices.get(&device) {
            return Ok(*known);
        }
        let is_ignored = ignores_case(directory)?;
        devices.insert(device, is_ignored);
        Ok(is_ignored)
    }

    /// The spellings of one folded name.
    fn with_key(&self, folded: Key) -> io::Result<Vec<Spelling>> {
        let mut known: Vec<Spelling> = Vec::new();
        let error = self.index.scan(folded.with_any(NUMBER_BITS), |key, [start]| {
            let mut record = Vec::new();
            if let Err(error) = self.records.read(start, &mut record) {
                return ControlFlow::Break(error);
            }
            // An older run may have the same spelling with a lower usage.
            if let Some((usage, leaf)) = record.split_first()
                && known.iter().all(|newer| newer.key != key)
            {
                let usage = if *usage == Usage::Stored as u8 { Usage::Stored } else { Usage::Protected };
                known.push(Spelling { key, leaf: leaf.to_vec(), usage });
            }
            ControlFlow::Continue(())
        })?;
        error.map_or(Ok(known), Err)
    }
}

fn key(path: &[u8]) -> Key {
    let (parent, leaf) = split(path);
    Key { group: name_hash(parent), member: name_hash(&fold(leaf)) }
}

/// The bits of a key that number the spellings of one name. Their limit of 64 bounds the probes per entry.
const NUMBER_BITS: u64 = 63;

#[cfg(test)]
mod tests {
    use super::{Spellings, Usage, key};

    /// Only a stored name keeps another spelling from overwriting its file.
    #[test]
    fn a_protected_name_that_is_also_stored_counts_as_stored() {
        for usages in [[Usage::Protected, Usage::Stored], [Usage::Stored, Usage::Protected]] {
            let mut spellings = Spellings::default();
            for usage in usages {
                spellings.insert(b"docs/Readme", usage);
            }
            let known = spellings.with_key(key(b"docs/README")).unwrap();
            assert_eq!(Vec::from_iter(known.iter().map(|spelling| spelling.usage)), [Usage::Stored]);
        }
    }
}
