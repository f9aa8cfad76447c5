//! Admitted entries that are staged later: objects that wait for [room](super::write::room) or for descriptors, and
//! offered copies whose originals are in packs that have not arrived. The sender waits for their replies meanwhile.
use std::collections::BTreeMap;

use dwcp_abi::wire::{Entry, EntryHeader, EntryKind};

use super::compare::offer_reply::Offered;

/// The postponed entries of one job.
#[derive(Debug, Default)]
pub(crate) struct Postponed {
    objects: BTreeMap<u64, OwnedEntry>,
    /// The number of objects that were open when the first of `objects` was last found not to fit.
    open_objects: usize,
    /// The copies in the current pack, with their places in its offer.
    copies: Vec<(usize, OwnedEntry)>,
    /// The incomplete replies, by the number of their pack.
    offers: BTreeMap<u64, Due>,
}

/// Entries that can be staged now, with the reply that they complete.
#[derive(Debug, Default)]
pub(crate) struct Due {
    pub(crate) entries: Vec<(usize, OwnedEntry)>,
    pub(crate) reply: Offered,
}

/// An entry without content.
#[derive(Debug)]
pub(crate) struct OwnedEntry {
    header: EntryHeader,
    name: Vec<u8>,
    extra: Vec<u8>,
}

impl OwnedEntry {
    pub(crate) fn entry(&self) -> Entry<'_> {
        Entry { header: self.header, name: &self.name, extra: &self.extra, content: &[] }
    }
}

impl Postponed {
    /// Adds an entry. `place` is the index of an offered file in its pack.
    pub(crate) fn push(&mut self, entry: &Entry<'_>, place: usize, open_objects: usize) {
        let owned =
            OwnedEntry { header: entry.header, name: entry.name.to_vec(), extra: entry.extra.to_vec() };
        if entry.header.kind != EntryKind::Object {
            return self.copies.push((place, owned));
        }
        if !self.precedes(entry.header.object) {
            self.open_objects = open_objects;
        }
        self.objects.insert(entry.header.object, owned);
    }

    /// Whether an earlier object waits. Smaller ones must not keep taking the room that it needs.
    pub(crate) fn precedes(&self, object: u64) -> bool {
        self.objects.first_key_value().is_some_and(|(first, _)| *first < object)
    }

    pub(crate) fn object_count(&self) -> usize {
        self.objects.len()
    }

    pub(crate) fn has_offers(&self) -> bool {
        !self.offers.is_empty()
    }

    pub(crate) fn takes_offers(&self) -> bool {
        self.offers.len() < OFFERS_MAX
    }

    /// Forgets an object, and returns its path.
    pub(crate) fn remove(&mut self, object: u64) -> Option<Vec<u8>> {
        self.objects.remove(&object).map(|entry| entry.name)
    }

    /// Takes the reply of a staged pack if it is incomplete.
    pub(crate) fn end_pack(&mut self, number: u64, reply: &mut Offered) {
        if !self.copies.is_empty() {
            let entries = std::mem::take(&mut self.copies);
            self.offers.insert(number, Due { entries, reply: std::mem::take(reply) });
        }
    }

    /// Takes the copies of a pack whose predecessors have all arrived, or else an object that may fit by now.
    pub(crate) fn next(&mut self, first_missing_pack: u64, open_objects: usize) -> Option<Due> {
        if let Some(offer) = self.offers.first_entry().filter(|offer| *offer.key() < first_missing_pack) {
            return Some(offer.remove());
        }
        let first =
            self.objects.first_entry().filter(|_| open_objects == 0 || open_objects < self.open_objects)?;
        // If this object fits, the next one is tried too.
        self.open_objects = usize::MAX;
        Some(Due { entries: vec![(0, first.remove())], reply: Offered::default() })
    }
}

/// A sender has no more offers in flight.
const OFFERS_MAX: usize = 64;
