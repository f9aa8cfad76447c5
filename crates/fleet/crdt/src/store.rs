//! The replicated map, with observed-remove (add-wins) semantics. Each write has a unique dot and lists the earlier
//! writes of its key that it replaces. A removal is a write without a value (a tombstone). A concurrent write therefore
//! survives a removal, and a removed write never reappears unless every node that has dropped it loses its state.
//!
//! - A **register** is one key. [`Store::get`] returns the latest of its concurrent values.
//! - A **map** or **set** is all keys [`Store::under`] a prefix. A set's values are empty.
//! - A **counter** is a PN-counter with one part per incarnation of each node ([`Store::count`]).
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Included, Unbounded};

use crate::{Dot, NodeId, Spans, Stamp, mutant};

/// One write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The HLC timestamp. Among concurrent writes the latest wins, and the higher node ID breaks ties.
    pub time: Stamp,
    /// At most [`KEY_BYTES_MAX`].
    pub key: Vec<u8>,
    /// `None` is a tombstone. At most [`VALUE_BYTES_MAX`].
    pub value: Option<Vec<u8>>,
    /// For each other writer of the key, the timestamp up to which its writes are replaced. A write always replaces its
    /// own writer's earlier ones.
    pub replaces: Vec<(NodeId, Stamp)>,
}

/// A delta: all current entries of one node in a timestamp range. Any other write in the range has been replaced or
/// removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    /// The node.
    pub node: NodeId,
    /// Start of the range, exclusive.
    pub from: Stamp,
    /// End of the range, inclusive.
    pub to: Stamp,
    /// The entries, sorted by timestamp.
    pub entries: Vec<(Stamp, Entry)>,
}

/// Per-writer limits, so that one node cannot exhaust the others' memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of keys.
    pub entries: usize,
    /// Maximum total size of keys and values.
    pub bytes: usize,
    /// Maximum number of tombstones. If a tombstone is deleted before a replica has received it, that replica detects
    /// the removal through a checksum mismatch.
    pub tombstones: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { entries: 512, bytes: 64 << 10, tombstones: 256 }
    }
}

/// A write would exceed this node's [`Limits`], or a key or value is too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Full;

impl core::fmt::Display for Full {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("the write exceeds this node's limit on replicated state")
    }
}

impl core::error::Error for Full {}

/// Maximum key length.
pub const KEY_BYTES_MAX: usize = 160;
/// Maximum value length.
pub const VALUE_BYTES_MAX: usize = 2048;

/// One node's copy of the replicated map.
#[derive(Debug, Clone, Default)]
pub struct Store {
    writers: BTreeMap<NodeId, Writer>,
    /// The current writes of each key, including tombstones.
    keys: BTreeMap<Vec<u8>, Vec<Dot>>,
    /// The nodes that may write. After a restart, `writers` lacks those whose writes have not arrived yet.
    members: BTreeSet<NodeId>,
    limits: Limits,
    #[cfg(feature = "mutations")]
    pub(crate) mutation: Option<crate::Mutation>,
}

#[derive(Debug, Clone, Default)]
struct Writer {
    seen: Spans,
    entries: BTreeMap<Stamp, Entry>,
    tombstones: usize,
    bytes: usize,
}

impl Store {
    /// Creates an empty store.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// The latest value of a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<(Dot, &[u8])> {
        self.latest(self.keys.get(key)?)
    }

    /// The live keys that start with `prefix`, each with its latest value.
    pub fn under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a [u8], Dot, &'a [u8])> + 'a {
        let range = self.keys.range::<[u8], _>((Included(prefix), Unbounded));
        let range = range.take_while(move |(key, _)| key.starts_with(prefix));
        range.filter_map(|(key, dots)| {
            let (dot, value) = self.latest(dots)?;
            Some((key.as_slice(), dot, value))
        })
    }

    /// A counter's value: its increments minus its decrements.
    #[must_use]
    pub fn count(&self, name: &[u8]) -> i128 {
        let parts = counter_prefix(name);
        let both = self
            .under(&parts)
            .map(|(_, _, value)| read_part(value).map_or(0, |[up, down]| i128::from(up) - i128::from(down)));
        both.sum()
    }

    /// The number of live entries, the number of tombstones, and their total size in bytes.
    #[must_use]
    pub fn size(&self) -> (usize, usize, usize) {
        let sum = |of: fn(&Writer) -> usize| self.writers.values().map(of).sum::<usize>();
        let tombstones = sum(|writer| writer.tombstones);
        (sum(|writer| writer.entries.len()) - tombstones, tombstones, sum(|writer| writer.bytes))
    }

    /// Every write that has a value.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.writers.iter().flat_map(|(node, writer)| {
            let live = writer.entries.iter().filter(|(_, entry)| entry.value.is_some());
            live.map(|(stamp, _)| Dot { stamp: *stamp, node: *node })
        })
    }

    /// The causal context: the ranges seen of each writer.
    pub fn seen(&self) -> impl Iterator<Item = (NodeId, &Spans)> {
        self.writers.iter().map(|(node, writer)| (*node, &writer.seen))
    }

    /// The ranges seen of one writer.
    #[must_use]
    pub fn seen_of(&self, node: NodeId) -> Spans {
        self.writers.get(&node).map_or_else(Spans::default, |writer| writer.seen.clone())
    }

    /// A checksum of one node's live writes, for comparing stores. Each timestamp is mixed with the SplitMix64
    /// finalizer (Steele, Lea, Flood 2014). It is not cryptographic and does not protect against Byzantine members.
    #[must_use]
    pub fn sum(&self, node: NodeId) -> u64 {
        let entries = self.writers.get(&node).into_iter().flat_map(|writer| &writer.entries);
        let live = entries.filter(|(_, entry)| entry.value.is_some());
        live.fold(0, |sum, (stamp, _)| {
            let mixed = (stamp.0 ^ (stamp.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            sum.wrapping_add(mixed ^ (mixed >> 31))
        })
    }

    /// Applies a local write in the incarnation that started at `incarnation`.
    pub(crate) fn write(
        &mut self,
        dot: Dot,
        time: Stamp,
        incarnation: Stamp,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), Full> {
        let writer = self.writers.entry(dot.node).or_default();
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        let previous = self.keys.get(key).into_iter().flatten().find(|known| known.node == dot.node);
        let is_more = previous
            .is_none_or(|known| writer.entries.get(&known.stamp).is_none_or(|entry| entry.value.is_none()));
        let is_beyond = writer.entries.len() - writer.tombstones + usize::from(is_more) > self.limits.entries
            || writer.bytes + bytes > self.limits.bytes;
        let is_long = key.len() > KEY_BYTES_MAX || value.is_some_and(|value| value.len() > VALUE_BYTES_MAX);
        if is_long || (value.is_some() && is_beyond) {
            return Err(Full);
        }
        let over = self.replaced(dot, key);
        let from = if mutant!(self.mutation, RemembersAll) { Stamp(0) } else { incarnation };
        writer_of(&mut self.writers, dot.node).seen.insert(from, dot.stamp);
        self.take(dot, Entry { time, key: key.to_vec(), value: value.map(<[u8]>::to_vec), replaces: over });
        self.trim(dot.node);
        Ok(())
    }

    /// Computes [`Entry::replaces`] for a new write: the key's current writes, and those that they replaced.
    fn replaced(&self, dot: Dot, key: &[u8]) -> Vec<(NodeId, Stamp)> {
        let mut over = BTreeMap::<NodeId, Stamp>::new();
        for known in self.keys.get(key).into_iter().flatten() {
            let before = self.entry(*known).map_or(&[][..], |entry| &entry.replaces);
            for (node, stamp) in before.iter().chain([&(known.node, known.stamp)]) {
                let last = over.entry(*node).or_default();
                *last = (*last).max(*stamp);
            }
        }
        if mutant!(self.mutation, ReplacesUnseen) {
            over = self.writers.keys().map(|node| (*node, dot.stamp)).collect();
        }
        over.remove(&dot.node);
        over.into_iter().filter(|(node, _)| self.members.contains(node)).collect()
    }

    /// Merges a delta. Live entries in its range that it does not contain are removed.
    ///
    /// # Errors
    /// [`Full`] if the writer would exceed its limits. The remaining entries are then not marked as seen.
    pub(crate) fn merge(&mut self, section: Section) -> Result<(), Full> {
        let Section { node, from, to, entries } = section;
        let writer = self.writers.entry(node).or_default();
        let local = writer.entries.range((Excluded(from), Included(to)));
        let gone = local.filter(|(stamp, entry)| {
            entry.value.is_some() && entries.binary_search_by_key(*stamp, |(stamp, _)| *stamp).is_err()
        });
        let gone: Vec<Stamp> = gone.map(|(stamp, _)| *stamp).collect();
        if !mutant!(self.mutation, KeepsRemoved) {
            gone.into_iter().for_each(|stamp| self.forget(Dot { stamp, node }));
        }
        let mut begin = from;
        for (stamp, entry) in entries {
            let writer = writer_of(&mut self.writers, node);
            if !writer.seen.contains(stamp) || mutant!(self.mutation, TakesAgain) {
                // Allow twice the limit, because the writer's removals may not have arrived yet.
                if writer.entries.len() - writer.tombstones >= 2 * self.limits.entries
                    || writer.bytes >= 2 * self.limits.bytes
                {
                    return Err(Full);
                }
                self.take(Dot { stamp, node }, entry);
            }
            writer_of(&mut self.writers, node).seen.insert(begin, stamp);
            begin = stamp;
        }
        writer_of(&mut self.writers, node).seen.insert(begin, to);
        self.trim(node);
        Ok(())
    }

    /// Builds a delta of one node's entries in a range. It is truncated to `bytes`, but always includes the first
    /// entry.
    pub(crate) fn section(&self, node: NodeId, from: Stamp, to: Stamp, bytes: usize) -> Section {
        let mut section = Section { node, from, to, entries: Vec::new() };
        let Some(writer) = self.writers.get(&node) else { return section };
        let mut left = bytes;
        for (stamp, entry) in writer.entries.range((Excluded(from), Included(to))) {
            let length = entry.encoded_bytes();
            if let Some((last, _)) = section.entries.last()
                && length > left
            {
                if !mutant!(self.mutation, CutUnsaid) {
                    section.to = *last;
                }
                break;
            }
            left = left.saturating_sub(length);
            section.entries.push((*stamp, entry.clone()));
        }
        section
    }

    /// Sets the members, and discards the writes of all other nodes.
    pub(crate) fn set_members(&mut self, members: BTreeSet<NodeId>) {
        self.writers.retain(|node, _| members.contains(node));
        self.keys.retain(|_, dots| {
            dots.retain(|dot| members.contains(&dot.node));
            !dots.is_empty()
        });
        self.members = members;
    }

    fn latest(&self, dots: &[Dot]) -> Option<(Dot, &[u8])> {
        let entries = dots.iter().filter_map(|dot| Some((*dot, self.entry(*dot)?)));
        let live = entries.filter(|(_, entry)| entry.value.is_some());
        let (dot, entry) = live.max_by_key(|(dot, entry)| (entry.time, dot.node))?;
        Some((dot, entry.value.as_deref()?))
    }

    pub(crate) fn entry(&self, dot: Dot) -> Option<&Entry> {
        self.writers.get(&dot.node)?.entries.get(&dot.stamp)
    }

    /// Inserts a write and removes the writes that it replaces, unless an existing write has already replaced it.
    fn take(&mut self, dot: Dot, entry: Entry) {
        let existing = self.keys.get(&entry.key).cloned().unwrap_or_default();
        let replaces = |new: Dot, over: &[(NodeId, Stamp)], old: Dot| {
            new.node == old.node && new.stamp >= old.stamp
                || over.iter().any(|(node, last)| *node == old.node && *last >= old.stamp)
        };
        let is_replaced = existing
            .iter()
            .any(|known| self.entry(*known).is_some_and(|entry| replaces(*known, &entry.replaces, dot)));
        if is_replaced {
            return;
        }
        existing
            .into_iter()
            .filter(|known| replaces(dot, &entry.replaces, *known))
            .for_each(|known| self.forget(known));
        let writer = writer_of(&mut self.writers, dot.node);
        writer.bytes += entry.bytes();
        writer.tombstones += usize::from(entry.value.is_none());
        self.keys.entry(entry.key.clone()).or_default().push(dot);
        writer.entries.insert(dot.stamp, entry);
    }

    fn forget(&mut self, dot: Dot) {
        let Some(writer) = self.writers.get_mut(&dot.node) else { return };
        let Some(entry) = writer.entries.remove(&dot.stamp) else { return };
        writer.bytes -= entry.bytes();
        writer.tombstones -= usize::from(entry.value.is_none());
        if let Some(dots) = self.keys.get_mut(&entry.key) {
            dots.retain(|known| *known != dot);
            if dots.is_empty() {
                self.keys.remove(&entry.key);
            }
        }
    }

    /// Deletes the oldest tombstones above the limit. It prefers tombstones whose deletion cannot let the removed
    /// writes be accepted again.
    fn trim(&mut self, node: NodeId) {
        while let Some(writer) = self.writers.get(&node)
            && writer.tombstones > self.limits.tombstones
            && !mutant!(self.mutation, KeepsTombstones)
        {
            let tombstones = writer.entries.iter().filter(|(_, entry)| entry.value.is_none());
            let is_safe = |entry: &Entry| {
                entry.replaces.iter().all(|(node, stamp)| {
                    let whole = |(from, to): &(Stamp, Stamp)| *from == Stamp(0) && to >= stamp;
                    let first_seen = self.writers.get(node).and_then(|writer| writer.seen.pairs().first());
                    !self.members.contains(node) || first_seen.is_some_and(whole)
                })
            };
            let safe = tombstones.clone().find(|(_, entry)| is_safe(entry));
            let Some((stamp, _)) = safe.or_else(|| tombstones.clone().next()) else { return };
            let stamp = *stamp;
            self.forget(Dot { stamp, node });
        }
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

fn writer_of(writers: &mut BTreeMap<NodeId, Writer>, node: NodeId) -> &mut Writer {
    writers.entry(node).or_default()
}

/// The key prefix of a counter's parts. Each incarnation of each node has its own part, so increments never overwrite
/// each other.
fn counter_prefix(name: &[u8]) -> Vec<u8> {
    let mut key = name.to_vec();
    key.push(0);
    key
}

/// The key of the counter part for one incarnation of a node.
pub(crate) fn counter_key(name: &[u8], node: NodeId, incarnation: Stamp) -> Vec<u8> {
    let mut key = counter_prefix(name);
    key.extend(node.0.to_be_bytes());
    key.extend(incarnation.0.to_be_bytes());
    key
}

/// Decodes a counter part into its increment and decrement totals.
pub(crate) fn read_part(value: &[u8]) -> Option<[u64; 2]> {
    let (up, down) = value.split_first_chunk::<8>()?;
    Some([u64::from_le_bytes(*up), u64::from_le_bytes(down.try_into().ok()?)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_covers_a_replaced_write_that_has_not_arrived_yet() {
        let [first, second, remover] = [1, 2, 3].map(NodeId);
        let delta = |node, stamp, replaces: &[(NodeId, Stamp)]| {
            let entry = Entry {
                time: stamp,
                key: b"key".to_vec(),
                value: Some(Vec::new()),
                replaces: replaces.to_vec(),
            };
            Section { node, from: Stamp(0), to: stamp, entries: alloc::vec![(stamp, entry)] }
        };
        let mut store = Store::default();
        store.set_members([first, second, remover].into());
        store.merge(delta(second, Stamp(2), &[(first, Stamp(1))])).unwrap();
        store.write(Dot { stamp: Stamp(3), node: remover }, Stamp(3), Stamp(0), b"key", None).unwrap();
        store.merge(delta(first, Stamp(1), &[])).unwrap();
        assert_eq!(store.get(b"key"), None);
    }
}
