//! With `--in-order`: small files that are not written before their turn. Either they are written in place, or they would
//! use up the space that the files before them need.
use std::path::Path;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{ENTRY_HEADER_BYTES, Entry, EntryHeader, FLAG_EXTENSIONS, FLAG_ONLY_ENTRY};

use super::name_order::NameOrder;
use super::staged::Staged;
use crate::spill::{Spill, SpillMap, path_key};

/// The entries, with their content.
#[derive(Debug, Default)]
pub(crate) struct HeldWrites {
    records: Spill,
    /// The offset of each path's record.
    offsets: SpillMap<1>,
    count: u64,
    /// The space of the replacements that were written ahead of their turns, since no entry last waited.
    pub(super) early_bytes: u64,
    /// The files whose turns have come. The job's other batches must not be published with them.
    pub(super) due: Staged,
}

impl HeldWrites {
    pub(super) fn spill_to(&mut self, state: &Path) {
        self.records.spill_to(state);
        self.offsets.spill_to(state);
    }

    /// Keeps an entry until its turn. Returns false if it has none, or if there is no space.
    pub(super) fn hold(&mut self, order: &mut NameOrder, entry: &Entry<'_>) -> bool {
        let may_wait = entry.header.flags & FLAG_ONLY_ENTRY == 0 && order.has_turn(entry.name);
        // A pack can arrive twice.
        self.offset(entry.name).is_some() || may_wait && self.push(entry) && order.complete(entry.name)
    }

    fn offset(&self, path: &[u8]) -> Option<u64> {
        self.offsets.get(path_key(path)).ok()?.map(|[start]| start).filter(|start| *start != TAKEN)
    }

    fn push(&mut self, entry: &Entry<'_>) -> bool {
        let flags = if entry.extra.is_empty() { 0 } else { FLAG_EXTENSIONS };
        let entry = Entry { header: EntryHeader { flags, ..entry.header }, ..*entry };
        let variable_bytes = entry.name.len() + entry.extra.len() + entry.content.len();
        let mut record = vec![0; ENTRY_HEADER_BYTES + size_of::<u32>() + variable_bytes];
        let start = entry.encode(&mut record).ok().and_then(|length| self.records.push(&[&record[..length]]));
        let is_stored = start.is_some_and(|start| self.offsets.insert(path_key(entry.name), [start]));
        self.count += u64::from(is_stored);
        is_stored
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Removes the entry of a path, and returns it in its encoded form.
    pub(super) fn take(&mut self, path: &[u8]) -> Option<Vec<u8>> {
        let start = self.offset(path)?;
        let mut record = Vec::new();
        self.records.read(start, &mut record).ok()?;
        self.offsets.remove(path_key(path), [TAKEN]);
        self.count = self.count.saturating_sub(1);
        if self.is_empty() {
            self.records.clear();
            self.offsets.clear();
        }
        Some(record)
    }
}

const TAKEN: u64 = u64::MAX;
