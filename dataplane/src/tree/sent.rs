//! Which names a job has brought, so that others can be told from them when it deletes, or when something of another kind
//! is in the way.
//!
//! Eight bytes for each name, a keyed hash of its path: two names with the same hash would only let a name stay that
//! should go, once in 2⁶² pairs. What the source has is remembered here and not listed by the sender once more, because
//! nothing more than that crosses the wire, several sources may fill one directory, and the names are those that were
//! really sent, whatever happened at the source since.
use dwcp_abi::wire::EntryKind;
use std::hash::{BuildHasher, RandomState};

/// What a name was brought as: the last bits of its hash.
#[derive(Debug, Clone, Copy)]
pub(super) enum SentAs {
    /// The sender could not read it.
    Failure = 0,
    Directory = 1,
    /// A file, a link or the like.
    Other = 2,
    /// A file that was created or replaced, in a job that counts changes; its other names change with it.
    Replacement = 3,
}

impl SentAs {
    /// What entries of this kind bring.
    pub(super) fn of(kind: EntryKind) -> Self {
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
pub(super) struct Sent {
    hasher: RandomState,
    hashes: Vec<u64>,
    /// So many of them are in order.
    sorted: usize,
    names_max: usize,
    /// Names have found no room: nothing may be deleted.
    is_full: bool,
    /// The destination's own directory is one that was sent.
    pub(super) root: bool,
}

impl Sent {
    /// Holds at most so many names.
    pub(super) fn new(names_max: usize) -> Self {
        let (hasher, hashes) = (RandomState::new(), Vec::new());
        Self { hasher, hashes, sorted: 0, names_max, is_full: false, root: false }
    }

    /// Takes a name in, perhaps again.
    pub(super) fn insert(&mut self, path: &[u8], sent_as: SentAs) {
        if self.is_full {
            return;
        }
        if self.hashes.len() >= self.names_max {
            // A pack that came twice has brought its names twice.
            self.sort();
            self.is_full = self.hashes.len() >= self.names_max;
        }
        if !self.is_full {
            self.hashes.push(self.hash(path) | sent_as as u64);
        }
    }

    /// Whether a name was brought as this, as far as is known: it may have been where names have found no room.
    pub(super) fn may_have(&mut self, path: &[u8], sent_as: SentAs) -> bool {
        if self.hashes.len() - self.sorted > UNSORTED_MAX {
            self.sort();
        }
        let hash = self.hash(path) | sent_as as u64;
        let (sorted, others) = self.hashes.split_at(self.sorted);
        self.is_full || sorted.binary_search(&hash).is_ok() || others.contains(&hash)
    }

    /// Makes [`Sent::contains`] fast; says whether all names are in it.
    pub(super) fn close(&mut self) -> bool {
        self.sort();
        !self.is_full
    }

    /// Whether a name was brought, as whatever.
    pub(super) fn contains(&self, path: &[u8]) -> bool {
        let hash = self.hash(path);
        let (sorted, others) = self.hashes.split_at(self.sorted);
        let next = sorted.get(sorted.partition_point(|known| *known < hash));
        next.into_iter().chain(others).any(|known| known & !SENT_AS == hash)
    }

    fn hash(&self, path: &[u8]) -> u64 {
        self.hasher.hash_one(path) & !SENT_AS
    }

    /// The stable sort only merges what is new into what is in order.
    fn sort(&mut self) {
        self.hashes.sort();
        self.hashes.dedup();
        self.sorted = self.hashes.len();
    }
}

/// The bits that a [`SentAs`] takes.
const SENT_AS: u64 = 3;
/// Names that are looked through one by one: about a microsecond's work.
const UNSORTED_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_million_names_cost_eight_bytes_each() {
        let mut sent = Sent::new(1 << 20);
        for number in 0..1_000_000 {
            sent.insert(format!("directory/{}/{number}", number % 1000).as_bytes(), SentAs::Other);
        }
        assert!(sent.close());
        assert!(sent.hashes.capacity() * size_of::<u64>() <= 8 << 20);
        assert!(sent.contains(b"directory/7/7") && !sent.contains(b"directory/7/8"));
    }

    #[test]
    fn names_beyond_the_bound_are_noticed_and_repeated_ones_are_not() {
        let mut sent = Sent::new(3);
        for name in ["a", "b", "a", "b", "a", "c"] {
            sent.insert(name.as_bytes(), SentAs::Other);
        }
        assert!(sent.close() && sent.contains(b"c"));
        assert!(!sent.may_have(b"d", SentAs::Other));
        sent.insert(b"d", SentAs::Other);
        assert!(!sent.close() && sent.may_have(b"d", SentAs::Other));
    }

    #[test]
    fn what_a_name_was_brought_as_is_known_at_once_and_later() {
        let mut sent = Sent::new(1 << 20);
        sent.insert(b"a", SentAs::Directory);
        for count in [1, UNSORTED_MAX, 1] {
            (0..count).for_each(|number| sent.insert(&number.to_le_bytes(), SentAs::Other));
            assert!(sent.may_have(b"a", SentAs::Directory) && !sent.may_have(b"a", SentAs::Other));
            assert!(sent.may_have(&[0; 8], SentAs::Other) && !sent.may_have(&[0; 8], SentAs::Directory));
            assert!(sent.contains(b"a") && sent.contains(&[0; 8]) && !sent.contains(b"b"));
        }
        assert!(sent.sorted > 0, "most of them were put in order");
    }
}
