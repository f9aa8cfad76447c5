//! The set of names that a job has received. It decides what `--delete` removes, and whether an entry may replace one
//! of another type.
//!
//! Each name takes 16 bytes: keyed hashes of its directory and its leaf. A collision can only keep a name that
//! should be deleted. The receiver records the names, instead of having the sender list them again, for three reasons:
//! nothing extra is sent, several sources can fill one directory, and the set reflects what was really sent even if the
//! source has changed since.
use super::spellings::Spellings;
use crate::destination::listing::{Listing, TYPE_BITS};
use crate::spill::{Key, SpillMap, name_hash, path_key};
use dwcp_abi::wire::EntryKind;
use nix::sys::stat::FileStat;
use std::ops::{ControlFlow, RangeInclusive};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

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

/// A set of names. Once it has lost a name, it claims to have all names, so that nothing is deleted.
#[derive(Debug)]
pub(crate) struct SeenNames {
    names: SpillMap<0>,
    /// The fields of each directory's [`Listing`].
    listings: SpillMap<3>,
    /// A name could not be stored or read back. Relaxed is enough, because the flag guards no data.
    is_incomplete: AtomicBool,
    /// The destination directory itself was sent.
    pub(crate) root: bool,
    /// A listing has shown small temporary files, which a killed run of the same command may have left.
    pub(super) may_have_orphans: bool,
    /// The names in directories that may fold them.
    pub(crate) spellings: Spellings,
}

impl SeenNames {
    /// Holds at most `names_max` names in memory.
    pub(crate) fn new(names_max: usize) -> Self {
        Self {
            names: SpillMap::new(names_max),
            listings: SpillMap::default(),
            is_incomplete: AtomicBool::new(false),
            root: false,
            may_have_orphans: false,
            spellings: Spellings::default(),
        }
    }

    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.names.spill_to(state);
        self.listings.spill_to(state);
        self.spellings.spill_to(state);
    }

    pub(super) fn state_directory(&self) -> Option<&Path> {
        self.names.state_directory()
    }

    /// Adds a name, which may be a duplicate.
    pub(crate) fn insert(&mut self, path: &[u8], sent_as: SeenAs) {
        *self.is_incomplete.get_mut() |=
            !self.names.insert(path_key(path).with(TYPE_BITS, sent_as as u64), []);
    }

    /// Whether a name may have been received with this type.
    pub(crate) fn may_have(&self, path: &[u8], sent_as: SeenAs) -> bool {
        let key = path_key(path).with(TYPE_BITS, sent_as as u64);
        self.may_have_any(key..=key)
    }

    /// Whether the sender may have reported a failure for a name, or have skipped it.
    pub(crate) fn has_failure(&self, path: &[u8]) -> bool {
        self.may_have(path, SeenAs::Failure)
    }

    /// Whether a name may have been received with any type.
    pub(crate) fn contains(&self, path: &[u8]) -> bool {
        self.may_have_any(path_key(path).with_any(TYPE_BITS))
    }

    /// Prepares the set for many lookups. Returns whether it is complete.
    pub(crate) fn close(&mut self) -> bool {
        self.names.compact();
        self.is_complete()
    }

    pub(crate) fn is_complete(&self) -> bool {
        !self.is_incomplete.load(Ordering::Relaxed)
    }

    /// Remembers the listing of a directory. Without space for it, the directory is listed again.
    pub(crate) fn note_listing(&mut self, path: &[u8], listing: Listing) {
        self.may_have_orphans |= listing.has_inline;
        self.listings.insert(path_key(path), [listing.version, listing.names, listing.has_temporary.into()]);
    }

    pub(super) fn has_listings(&self) -> bool {
        !self.listings.is_empty()
    }

    /// Whether a directory with the status `now` is known to have no temporary files.
    pub(crate) fn lacks_temporary_files(&self, path: &[u8], now: &FileStat) -> bool {
        self.listed_names(path, now).is_some()
    }

    /// Whether a directory with the status `now` is known to have only received names.
    pub(crate) fn has_all_entries(&self, path: &[u8], now: &FileStat) -> bool {
        let Some(listed) = self.listed_names(path, now) else { return false };
        // The empty name of the destination itself is in the group of its entries.
        let own = Key { group: name_hash(path), member: name_hash(b"") & !TYPE_BITS };
        let mut sum = 0_u64;
        let mut previous = None;
        let scanned = self.names.scan(own.with_any(u64::MAX), |key, []| {
            let hash = key.member & !TYPE_BITS;
            // A name with several types has adjacent keys.
            if previous.replace(hash) != Some(hash) && hash != own.member {
                sum = sum.wrapping_add(hash);
            }
            ControlFlow::<()>::Continue(())
        });
        scanned.is_ok() && sum == listed
    }

    /// The sum of the names in a directory, if its listing is still valid and has no temporary files.
    fn listed_names(&self, path: &[u8], now: &FileStat) -> Option<u64> {
        let [version, names, has_temporary] = self.listings.get(path_key(path)).ok()??;
        (version == Listing::new(now).version && has_temporary == 0).then_some(names)
    }

    fn may_have_any(&self, keys: RangeInclusive<Key>) -> bool {
        if !self.is_complete() {
            return true;
        }
        match self.names.scan(keys, |_, []| ControlFlow::Break(())) {
            Ok(found) => found.is_some(),
            Err(error) => {
                tracing::warn!(%error, "cannot read the spilled names of a job");
                self.is_incomplete.store(true, Ordering::Relaxed);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_beyond_the_bound_are_noticed_and_repeated_ones_are_not() {
        let mut sent = SeenNames::new(3);
        for name in ["a", "b", "a", "b", "a", "c"] {
            sent.insert(name.as_bytes(), SeenAs::Other);
        }
        assert!(sent.close() && sent.contains(b"c"));
        assert!(!sent.may_have(b"d", SeenAs::Other));
        sent.insert(b"d", SeenAs::Other);
        assert!(!sent.close() && sent.contains(b"d"));
    }

    #[test]
    fn spilled_names_keep_their_types_and_unreadable_ones_count_as_received() {
        let state = tempfile::tempdir().unwrap();
        let mut sent = SeenNames::new(10);
        sent.spill_to(state.path());
        sent.insert(b"a", SeenAs::Directory);
        (0..100).for_each(|number| sent.insert(format!("a/{number}").as_bytes(), SeenAs::Other));
        assert!(sent.may_have(b"a", SeenAs::Directory) && !sent.may_have(b"a", SeenAs::Other));
        assert!(sent.contains(b"a/7") && !sent.contains(b"7") && sent.close());
        sent.names.damage();
        assert!(sent.contains(b"a/7") && !sent.is_complete());
    }

    #[test]
    fn listing_counts_only_with_equal_names_and_an_unchanged_directory() {
        let mut status = nix::sys::stat::stat(".").unwrap();
        let mut listing = Listing::new(&status);
        for name in [".", "..", "a", "b"] {
            listing.add(name.as_bytes());
        }
        let mut sent = SeenNames::new(10);
        sent.note_listing(b"", listing);
        sent.insert(b"", SeenAs::Directory);
        sent.insert(b"a", SeenAs::Other);
        sent.insert(b"a", SeenAs::Replacement);
        assert!(!sent.has_all_entries(b"", &status));
        sent.insert(b"b", SeenAs::Directory);
        assert!(sent.has_all_entries(b"", &status) && !sent.has_all_entries(b"b", &status));
        status.st_ctime += 1;
        assert!(!sent.has_all_entries(b"", &status) && !sent.lacks_temporary_files(b"", &status));
    }
}
