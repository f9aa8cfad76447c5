//! A simulated disk and its output queue, implementing the driver's side of the persistence rule. Outputs are released
//! in order, an output after a record waits until that record is durable, and a crash discards the queue.
use std::collections::{BTreeMap, VecDeque};

use dwcp_consensus::{Key, Output};

use crate::rng::Rng;

/// An output, or a statement that the replica signed.
#[derive(Debug)]
pub(crate) enum Item {
    Output(Output),
    Signed([u8; 81]),
}

#[derive(Debug, Default)]
pub(crate) struct Disk {
    durable: BTreeMap<Key, Vec<u8>>,
    queue: VecDeque<Item>,
    /// The number of queued items covered by the write in progress.
    writing: usize,
}

impl Disk {
    pub(crate) fn push(&mut self, item: Item) {
        self.queue.push_back(item);
    }

    /// Releases the next item. Returns `None` if the queue is empty or a write must complete first.
    pub(crate) fn pop(&mut self) -> Option<Item> {
        if self.writing > 0 {
            return None;
        }
        match self.queue.front()? {
            Item::Output(Output::Persist { .. } | Output::Forget { .. }) => None,
            Item::Output(_) | Item::Signed(_) => self.queue.pop_front(),
        }
    }

    /// Starts one write for the whole queue. Returns false if the queue is empty or a write is in progress.
    pub(crate) fn begin_write(&mut self) -> bool {
        let begins = self.writing == 0 && !self.queue.is_empty();
        if begins {
            self.writing = self.queue.len();
        }
        begins
    }

    /// Completes the write and returns the items that it releases.
    pub(crate) fn end_write(&mut self) -> Vec<Item> {
        let mut done: Vec<_> = self.queue.drain(..self.writing).collect();
        self.writing = 0;
        done.retain(|item| !self.write(item));
        done
    }

    fn write(&mut self, item: &Item) -> bool {
        match item {
            Item::Output(Output::Persist { key, value }) => {
                self.durable.insert(*key, value.to_vec());
                true
            }
            Item::Output(Output::Forget { key }) => {
                self.durable.remove(key);
                true
            }
            Item::Output(_) | Item::Signed(_) => false,
        }
    }

    /// Simulates a power failure: a random prefix of the write in progress becomes durable.
    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        let written = rng.below(self.writing as u64 + 1) as usize;
        let queue = std::mem::take(&mut self.queue);
        queue.iter().take(written).for_each(|item| {
            self.write(item);
        });
        self.writing = 0;
    }

    pub(crate) fn lose(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn records(&self) -> Vec<(Key, Vec<u8>)> {
        self.durable.iter().map(|(key, value)| (*key, value.clone())).collect()
    }
}
