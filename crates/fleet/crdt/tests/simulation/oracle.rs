//! The reference model: records every write, and the writes that its writer had seen.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_crdt::{Dot, Store};

/// All writes of a history.
#[derive(Default)]
pub(crate) struct Oracle {
    writes: BTreeMap<Dot, Write>,
    /// The replaced writes that, after every state loss, at least one node still knew to be replaced.
    certainly_replaced: BTreeSet<Dot>,
}

struct Write {
    key: Vec<u8>,
    /// The key's live writes on the writer's node at the time of this write.
    replaced: Vec<Dot>,
    is_removal: bool,
    /// Whether at least one node still had the write after every state loss.
    is_certain: bool,
}

impl Oracle {
    /// The dots of a key's live writes in a store.
    pub(crate) fn live(&self, store: &Store, key: &[u8]) -> Vec<Dot> {
        store.dots().filter(|dot| self.writes.get(dot).is_some_and(|write| write.key == key)).collect()
    }

    pub(crate) fn handle_write(&mut self, dot: Dot, key: &[u8], replaced: Vec<Dot>, is_removal: bool) {
        self.certainly_replaced.extend(&replaced);
        let write = Write { key: key.to_vec(), replaced, is_removal, is_certain: true };
        assert!(self.writes.insert(dot, write).is_none(), "{dot:?} was generated twice");
    }

    /// Records a state loss. A write that no other node has seen may be lost, along with its effects.
    pub(crate) fn handle_loss<'a>(&mut self, left: impl Iterator<Item = &'a Store> + Clone) {
        for (dot, write) in &mut self.writes {
            write.is_certain &= left.clone().any(|store| store.seen_of(dot.node).contains(dot.stamp));
        }
        // It is not enough that a node has seen the range of a removal, because the tombstone may have been deleted or
        // replaced before that range was sent.
        let has_dropped = |store: &Store, dot: &Dot| {
            store.seen_of(dot.node).contains(dot.stamp) && store.dots().all(|live| live != *dot)
        };
        self.certainly_replaced.retain(|dot| left.clone().any(|store| has_dropped(store, dot)));
    }

    /// Checks a store after all replicas have converged.
    pub(crate) fn check(&self, store: &Store) {
        let live: BTreeSet<Dot> = store.dots().collect();
        let may_be_replaced: BTreeSet<&Dot> =
            self.writes.values().flat_map(|write| &write.replaced).collect();
        for (dot, write) in &self.writes {
            // A writer's last write to a key replaces its earlier ones, even those that it had forgotten.
            let is_last = !self.writes.iter().any(|(other, later)| {
                other.node == dot.node && other.stamp > dot.stamp && later.key == write.key
            });
            let key = String::from_utf8_lossy(&write.key);
            if live.contains(dot) {
                assert!(
                    !write.is_removal && !self.certainly_replaced.contains(dot),
                    "{key}: {dot:?} reappeared"
                );
            } else {
                let must_be_live =
                    write.is_certain && !write.is_removal && is_last && !may_be_replaced.contains(dot);
                assert!(!must_be_live, "{key}: {dot:?} was lost");
            }
        }
    }
}
