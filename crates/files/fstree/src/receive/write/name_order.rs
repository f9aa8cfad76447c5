//! `--in-order`: decides when a complete entry may get its final name. Entries travel concurrently, but take turns in
//! the order in which the sender has first listed them. A file that was offered keeps the turn of its offer.
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::path::Path;

use crate::spill::{Spill, name_hash};

/// The turns that have not been taken.
#[derive(Debug, Default)]
pub(crate) struct NameOrder {
    /// Each record has a path, or a NUL and the offset of a hard link.
    turns: Spill,
    /// The records of each pack, by its number.
    packs: BTreeMap<u64, Range<u64>>,
    /// The entries that are not complete, by the hash of their path.
    incomplete: HashMap<u64, Progress>,
    /// The pack that is being staged, unless it is a duplicate.
    pub(crate) current_pack: Option<u64>,
    /// A turn could not be recorded, so all remaining entries wait for the end of the job.
    is_broken: bool,
}

/// Why an entry is not complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Another entry for its path will be staged.
    Awaited,
    Writing,
}

/// What gets its name next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The entry with this path, unless it has failed or needs no rename.
    Path(Vec<u8>),
    /// The stored hard link at this offset.
    Link(u64),
}

impl NameOrder {
    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.turns.spill_to(state);
    }

    /// Lets all later entries wait for this one.
    pub(crate) fn expect(&mut self, path: &[u8], progress: Progress) {
        if let Some(known) = self.incomplete.get_mut(&name_hash(path)) {
            *known = progress;
        } else if self.incomplete.len() >= INCOMPLETE_MAX {
            self.is_broken = true;
        } else if self.push(&[path]) {
            self.incomplete.insert(name_hash(path), progress);
        }
    }

    /// Stops waiting for an offered file that turns out to need no content.
    pub(crate) fn withdraw(&mut self, path: &[u8]) {
        if self.incomplete.get(&name_hash(path)) == Some(&Progress::Awaited) {
            self.settle(path);
        }
    }

    /// Stops waiting for an entry.
    pub(crate) fn settle(&mut self, path: &[u8]) {
        self.incomplete.remove(&name_hash(path));
    }

    /// Whether an entry has a turn, or would get one.
    pub(crate) fn has_turn(&self, path: &[u8]) -> bool {
        self.current_pack.is_some() || self.incomplete.contains_key(&name_hash(path))
    }

    /// Whether no entry waits for its turn.
    pub(crate) fn is_idle(&self) -> bool {
        self.packs.is_empty()
    }

    /// Records that an entry is ready for its rename. Returns false if it has had its turn, as the duplicate of a pack
    /// may have.
    pub(crate) fn complete(&mut self, path: &[u8]) -> bool {
        self.incomplete.remove(&name_hash(path)).is_some() || self.push(&[path]) || self.is_broken
    }

    pub(crate) fn push_link(&mut self, offset: u64) {
        self.push(&[&[0], &offset.to_le_bytes()]);
    }

    /// Lets all remaining entries wait for the end of the job.
    pub(crate) fn halt(&mut self) {
        self.is_broken = true;
    }

    /// Stops waiting for any entry, because the job ends.
    pub(crate) fn settle_all(&mut self) {
        self.incomplete.clear();
        self.is_broken = false;
    }

    /// Takes the next turn, unless it must wait. All packs below `first_missing_pack` have arrived.
    pub(crate) fn next(&mut self, first_missing_pack: u64) -> Option<Turn> {
        // The pack that is being staged may get further turns, so later packs must wait for its end.
        let is_due =
            |pack: u64| pack < first_missing_pack && self.current_pack.is_none_or(|current| pack <= current);
        let mut pack = self.packs.first_entry().filter(|pack| is_due(*pack.key()))?;
        let mut record = Vec::new();
        let next = self.turns.read(pack.get().start, &mut record).ok().filter(|_| !self.is_broken)?;
        let turn = match record.strip_prefix(&[0]).and_then(<[u8]>::first_chunk) {
            Some(offset) => Turn::Link(u64::from_le_bytes(*offset)),
            None if self.incomplete.contains_key(&name_hash(&record)) => return None,
            None => Turn::Path(record),
        };
        pack.get_mut().start = next;
        if pack.get().is_empty() {
            pack.remove();
        }
        if self.packs.is_empty() {
            self.turns.clear();
        }
        Some(turn)
    }

    /// Adds a turn to the current pack. Returns whether it did.
    fn push(&mut self, record: &[&[u8]]) -> bool {
        let Some(pack) = self.current_pack else { return false };
        let Some(start) = self.turns.push(record).filter(|_| self.packs.len() < PACKS_MAX) else {
            self.is_broken = true;
            return false;
        };
        self.packs.entry(pack).or_insert(start..start).end = self.turns.length();
        true
    }
}

/// The capacity of a hash table with 2²⁰ buckets, which takes 17 MB.
const INCOMPLETE_MAX: usize = 7 << 17;
/// These packs hold 500 GB of small files, and their ranges take about 40 MB.
const PACKS_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requested_file_keeps_the_turn_of_its_offer() {
        let mut order = NameOrder { current_pack: Some(1), ..NameOrder::default() };
        assert!(order.complete(b"marker"));
        assert_eq!(order.next(0), None, "the first pack is missing");
        order.current_pack = Some(0);
        order.expect(b"data", Progress::Awaited);
        order.push_link(7);
        order.current_pack = Some(2);
        order.expect(b"data", Progress::Writing);
        order.withdraw(b"data");
        assert_eq!(order.next(3), None, "the data is being written");
        order.current_pack = None;
        assert!(order.complete(b"data"));
        let turns: Vec<_> = std::iter::from_fn(|| order.next(3)).collect();
        assert_eq!(turns, [Turn::Path(b"data".into()), Turn::Link(7), Turn::Path(b"marker".into())]);
        assert!(!order.complete(b"data"));
    }
}
