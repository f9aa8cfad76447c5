//! Decides when a log that has a row limit is trimmed. Finding the oldest row to keep reads the index of all newer rows,
//! which is too slow to repeat after every insert.
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::util::lock;

/// Counts the inserts into each log. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub(super) struct Trims(Arc<Mutex<HashMap<Log, u64>>>);

/// The rows that share a limit.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Log {
    /// The audit entries of API requests.
    Requests,
    /// The audit entries that one other node has caused.
    PeerAudit(String),
    /// One peer's incoming transfers.
    Incoming(String),
}

impl Trims {
    /// Counts an insert, and returns whether the log must be trimmed so that it exceeds `rows_max` by less than 1 %.
    /// The first insert always trims, because a restart resets the count.
    pub(super) fn note_insert(&self, log: Log, rows_max: u64) -> bool {
        let mut counts = lock(&self.0);
        let count = counts.entry(log).or_default();
        let is_due = count.is_multiple_of(rows_max.div_ceil(100));
        *count += 1;
        is_due
    }
}
