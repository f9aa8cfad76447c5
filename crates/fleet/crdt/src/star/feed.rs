//! Rows, and the feeds that replicate them. A feed numbers the changes of its rows, so that a reader needs only one
//! position. It keeps no tombstones: a removal renumbers the row's summary, which lists the remaining keys.
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::message::{self, Item};
use crate::{Limits, NodeId, RejectReason};

/// One node's keys and values.
#[derive(Debug, Clone, Default)]
pub(super) struct Row {
    pub(super) entries: BTreeMap<Arc<[u8]>, Arc<[u8]>>,
    pub(super) liveness: Liveness,
}

/// A greater value is more recent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Liveness {
    /// The row's summary has not arrived yet.
    #[default]
    Unknown,
    SilentSince(u64),
    Live,
}

/// An entry of a row, or its summary if the key is `None`.
type Name = (NodeId, Option<Arc<[u8]>>);

#[derive(Debug, Default)]
pub(super) struct Feed {
    rows: BTreeMap<NodeId, Row>,
    /// The last change of each name.
    log: BTreeMap<u64, Name>,
    positions: BTreeMap<Name, u64>,
    end: u64,
}

impl Row {
    pub(super) fn apply(&mut self, now_ns: u64, item: &Item<'_>) -> Result<(), RejectReason> {
        match item {
            Item::Summary { silent_ns, keys } => {
                let since = |silent_ns| Liveness::SilentSince(now_ns.saturating_sub(silent_ns));
                self.liveness = silent_ns.map_or(Liveness::Live, since);
                let keys: BTreeSet<&[u8]> = keys.iter().copied().collect();
                self.entries.retain(|key, _| keys.contains(&**key));
            }
            Item::Entry { key, value } => {
                // Allow twice the writer's limit, because its removals may not have arrived yet.
                let limits = Limits::default();
                let bytes: usize = self.entries.iter().map(|(key, value)| key.len() + value.len()).sum();
                if self.entries.len() >= 2 * limits.entries || bytes >= 2 * limits.bytes {
                    return Err(RejectReason::LimitExceeded);
                }
                self.entries.insert(Arc::from(*key), Arc::from(*value));
            }
        }
        Ok(())
    }
}

impl Feed {
    pub(super) fn row(&self, node: NodeId) -> Option<&Row> {
        self.rows.get(&node)
    }

    /// The position of the last change.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Replaces a row, and logs the differences.
    pub(super) fn set(&mut self, node: NodeId, new: &Row, liveness: Liveness) {
        let old = self.rows.remove(&node).unwrap_or_default();
        let removed: Vec<_> = old.entries.keys().filter(|key| !new.entries.contains_key(*key)).collect();
        for key in &removed {
            self.unlog(&(node, Some(Arc::clone(key))));
        }
        if !removed.is_empty() || old.liveness != liveness {
            self.append((node, None));
        }
        for (key, _) in new.entries.iter().filter(|(key, value)| old.entries.get(*key) != Some(value)) {
            self.append((node, Some(Arc::clone(key))));
        }
        self.rows.insert(node, Row { entries: new.entries.clone(), liveness });
    }

    pub(super) fn retain(&mut self, is_wanted: impl Fn(NodeId) -> bool) {
        self.rows.retain(|node, _| is_wanted(*node));
        self.log.retain(|_, (node, _)| is_wanted(*node));
        self.positions.retain(|(node, _), _| is_wanted(*node));
    }

    /// The changes after `position`, in order.
    pub(super) fn changes_after(&self, position: u64) -> impl Iterator<Item = (&u64, &Name)> {
        self.log.range(position + 1..)
    }

    /// The same for some rows and keys. The cost does not depend on the changes of other rows.
    pub(super) fn changes_of(
        &self,
        nodes: &BTreeSet<NodeId>,
        is_wanted: impl Fn(&[u8]) -> bool,
        position: u64,
    ) -> BTreeMap<&u64, &Name> {
        let names_of =
            |node: NodeId| self.positions.range((node, None)..).take_while(move |(name, _)| name.0 == node);
        let changed = nodes.iter().copied().flat_map(names_of).filter(|(_, at)| **at > position);
        changed
            .filter(|(name, _)| name.1.as_deref().is_none_or(&is_wanted))
            .map(|(name, at)| (at, name))
            .collect()
    }

    /// Encodes changes up to about `bytes_max` bytes. Returns them and the position that they reach.
    pub(super) fn encode<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a u64, &'a Name)>,
        bytes_max: usize,
        now_ns: u64,
    ) -> (Vec<u8>, u64) {
        let mut bytes = Vec::new();
        for (position, (node, key)) in changes {
            let Some(row) = self.rows.get(node) else { continue };
            match (key, row.liveness) {
                (Some(key), _) => message::write_entry(&mut bytes, *node, key, &row.entries[key]),
                (None, Liveness::Unknown) => {}
                (None, Liveness::Live) => message::write_summary(&mut bytes, *node, None, row),
                (None, Liveness::SilentSince(since_ns)) => {
                    message::write_summary(&mut bytes, *node, Some(now_ns.saturating_sub(since_ns)), row);
                }
            }
            if bytes.len() >= bytes_max {
                return (bytes, *position);
            }
        }
        (bytes, self.end)
    }

    fn append(&mut self, name: Name) {
        self.unlog(&name);
        self.end += 1;
        self.positions.insert(name.clone(), self.end);
        self.log.insert(self.end, name);
    }

    fn unlog(&mut self, name: &Name) {
        if let Some(position) = self.positions.remove(name) {
            self.log.remove(&position);
        }
    }
}
