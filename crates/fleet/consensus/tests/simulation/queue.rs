//! The event queue, ordered by virtual time.
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use dwcp_consensus::Time;

pub(crate) struct Queue<E> {
    entries: BinaryHeap<Reverse<Entry<E>>>,
    count: u64,
}

struct Entry<E> {
    /// The time, a tie-breaker and a unique sequence number.
    due: (Time, u64, u64),
    event: E,
}

impl<E> Queue<E> {
    pub(crate) fn new() -> Self {
        Self { entries: BinaryHeap::new(), count: 0 }
    }

    /// Simultaneous events are ordered by `tie`, then by insertion.
    pub(crate) fn push(&mut self, at: Time, tie: u64, event: E) {
        self.count += 1;
        self.entries.push(Reverse(Entry { due: (at, tie, self.count), event }));
    }

    /// When the next event is due.
    pub(crate) fn next_at(&self) -> Option<Time> {
        self.entries.peek().map(|Reverse(entry)| entry.due.0)
    }

    pub(crate) fn pop(&mut self) -> Option<(Time, E)> {
        self.entries.pop().map(|Reverse(entry)| (entry.due.0, entry.event))
    }
}

impl<E> PartialEq for Entry<E> {
    fn eq(&self, other: &Self) -> bool {
        self.due == other.due
    }
}

impl<E> Eq for Entry<E> {}

impl<E> PartialOrd for Entry<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Ord for Entry<E> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.due.cmp(&other.due)
    }
}
