//! The rows that a spoke asks for. The request is an entry of the spoke's own row, so it reaches each hub that the spoke
//! moves to.
//!
//! ```text
//! generation:u64 { node:u64 }
//! ```
use alloc::collections::BTreeSet;
use alloc::sync::Arc;

use super::feed::Row;
use crate::{NodeId, VALUE_BYTES_MAX};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Subscription {
    /// Shows a change even if the spoke has dropped a row and asked for it again between two messages.
    pub(super) generation: u64,
    pub(super) nodes: BTreeSet<NodeId>,
}

impl Subscription {
    pub(super) fn of(row: &Row) -> Option<Self> {
        let mut numbers = row.entries.get(KEY)?.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        Some(Self { generation: numbers.next()?, nodes: numbers.map(NodeId).collect() })
    }

    pub(super) fn to_entry(&self) -> (Arc<[u8]>, Arc<[u8]>) {
        let numbers = core::iter::once(self.generation).chain(self.nodes.iter().map(|node| node.0));
        (KEY.into(), numbers.flat_map(u64::to_le_bytes).collect())
    }
}

pub(super) const KEY: &[u8] = b"subscription";
pub(super) const NODES_MAX: usize = VALUE_BYTES_MAX / 8 - 1;
