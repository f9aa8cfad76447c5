//! The set of names that a job has received. It decides what `--delete` removes, and whether an entry may replace one
//! of another type.
//!
//! Each name takes eight bytes, a keyed hash of its path. A collision, once in 2⁶² pairs, can only keep a name that
//! should be deleted. The receiver records the names, instead of having the sender list them again, for three reasons:
//! nothing extra is sent, several sources can fill one directory, and the set reflects what was really sent even if the
//! source has changed since.
use super::spellings::Spellings;
use dwcp_abi::wire::EntryKind;
use std::hash::{BuildHasher, RandomState};

/// The type under which a name was received. It is stored in the low bits of the hash.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SeenAs {
    /// The sender could not read it.
    Failure = 0,
    Directory = 1,
    /// A file, link or special file.
    Other = 2,
    /// A file that was created or replaced, in a job that counts changes. Its other hard links count as changed too.
    Replacement = 3,
}

impl SeenAs {
    /// The type for entries of this kind.
    pub(crate) fn of(kind: EntryKind) -> Self {
        match kind {
            EntryKind::Directory | EntryKind::DirectoryFinal => Self::Directory,
            EntryKind::Failed => Self::Failure,
            EntryKind::InlineFile
            | EntryKind::Patched
            | EntryKind::Offered
            | EntryKind::Symlink
            | EntryKind::Object
            | EntryKind::HardLink
            | EntryKind::Special
            | EntryKind::StreamEnd => Self::Other,
        }
    }
}

/// A set of names.
#[derive(Debug)]
pub(crate) struct SeenNames {
    hasher: RandomState,
    hashes: Vec<u64>,
    /// The length of the sorted prefix of `hashes`.
    sorted: usize,
    names_max: usize,
    /// The set has overflowed, so nothing may be deleted.
    is_full: bool,
    /// The destination directory itself was sent.
    pub(crate) root: bool,
    /// The names in directories that may fold them.
    pub(crate) spellings: Spellings,
}

impl SeenNames {
    /// Holds at most `names_max` names.
    pub(crate) fn new(names_max: usize) -> Self {
        let (hasher, hashes) = (RandomState::new(), Vec::new());
        Self {
            hasher,
            hashes,
            sorted: 0,
            names_max,
            is_full: false,
            root: false,
            spellings: Spellings::default(),
        }
    }

    /// Adds a name, which may be a duplicate.
    pub(crate) fn insert(&mut self, path: &[u8], sent_as: SeenAs) {
        if self.is_full {
            return;
        }
        if self.hashes.len() >= self.names_max {
            // Duplicate packs add duplicate names; sorting removes them.
            self.sort();
            self.is_full = self.hashes.len() >= self.names_max;
        }
        if !self.is_full {
            self.hashes.push(self.hash(path) | sent_as as u64);
        }
    }

    /// Whether a name may have been received with this type. Always true after an overflow.
    pub(crate) fn may_have(&mut self, path: &[u8], sent_as: SeenAs) -> bool {
        if self.hashes.len() - self.sorted > UNSORTED_MAX {
            self.sort();
        }
        self.is_full || self.has(path, sent_as)
    }

    /// Whether the sender has reported a failure for a name, or has skipped it.
    pub(crate) fn has_failure(&self, path: &[u8]) -> bool {
        self.has(path, SeenAs::Failure)
    }

    fn has(&self, path: &[u8], sent_as: SeenAs) -> bool {
        let hash = self.hash(path) | sent_as as u64;
        let (sorted, others) = self.hashes.split_at(self.sorted);
        sorted.binary_search(&hash).is_ok() || others.contains(&hash)
    }

    /// Sorts the set, which makes [`SeenNames::contains`] fast. Returns false if it has overflowed.
    pub(crate) fn close(&mut self) -> bool {
        self.sort();
        !self.is_full
    }

    /// Whether a name was received with any type.
    pub(crate) fn contains(&self, path: &[u8]) -> bool {
        let hash = self.hash(path);
        let (sorted, others) = self.hashes.split_at(self.sorted);
        let next = sorted.get(sorted.partition_point(|known| *known < hash));
        next.into_iter().chain(others).any(|known| known & !SENT_AS == hash)
    }

    fn hash(&self, path: &[u8]) -> u64 {
        self.hasher.hash_one(path) & !SENT_AS
    }

    /// The stable sort detects the sorted prefix and only merges the new names into it.
    fn sort(&mut self) {
        self.hashes.sort();
        self.hashes.dedup();
        self.sorted = self.hashes.len();
    }
}

/// The bits that a [`SeenAs`] takes.
const SENT_AS: u64 = 3;
/// The limit on names that are searched linearly, which takes about a microsecond.
const UNSORTED_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_million_names_cost_eight_bytes_each() {
        let mut sent = SeenNames::new(1 << 20);
        for number in 0..1_000_000 {
            sent.insert(format!("directory/{}/{number}", number % 1000).as_bytes(), SeenAs::Other);
        }
        assert!(sent.close());
        assert!(sent.hashes.capacity() * size_of::<u64>() <= 8 << 20);
        assert!(sent.contains(b"directory/7/7") && !sent.contains(b"directory/7/8"));
    }

    #[test]
    fn names_beyond_the_bound_are_noticed_and_repeated_ones_are_not() {
        let mut sent = SeenNames::new(3);
        for name in ["a", "b", "a", "b", "a", "c"] {
            sent.insert(name.as_bytes(), SeenAs::Other);
        }
        assert!(sent.close() && sent.contains(b"c"));
        assert!(!sent.may_have(b"d", SeenAs::Other));
        sent.insert(b"d", SeenAs::Other);
        assert!(!sent.close() && sent.may_have(b"d", SeenAs::Other));
    }

    #[test]
    fn type_of_a_name_is_found_before_and_after_sorting() {
        let mut sent = SeenNames::new(1 << 20);
        sent.insert(b"a", SeenAs::Directory);
        for count in [1, UNSORTED_MAX, 1] {
            (0..count).for_each(|number| sent.insert(&number.to_le_bytes(), SeenAs::Other));
            assert!(sent.may_have(b"a", SeenAs::Directory) && !sent.may_have(b"a", SeenAs::Other));
            assert!(sent.may_have(&[0; 8], SeenAs::Other) && !sent.may_have(&[0; 8], SeenAs::Directory));
            assert!(sent.contains(b"a") && sent.contains(&[0; 8]) && !sent.contains(b"b"));
        }
        assert!(sent.sorted > 0, "the set was sorted");
    }
}
