//! The operations in flight, in a fixed-size slab so that starting one does not allocate.
//!
//! A key includes the generation of its slot, so a late completion cannot match a newer operation.

use nix::errno::Errno;

use crate::buffers::{BufferId, Span};

/// What an operation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Recv,
    RecvAll,
    SendAll,
    ReadAt,
    WriteAt,
    Sync,
}

/// What an operation does to its buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Reads,
    Writes,
    Nothing,
}

/// Whether the caller needs the present contents of a buffer after the operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    Preserved,
    /// The buffer may get the memory of a spare.
    Discarded,
}

/// Stream operations in the same direction run sequentially. Positional operations run concurrently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Incoming,
    Outgoing,
}

impl Kind {
    pub(super) fn access(self) -> Access {
        match self {
            Kind::Recv | Kind::RecvAll | Kind::ReadAt => Access::Writes,
            Kind::SendAll | Kind::WriteAt => Access::Reads,
            Kind::Sync => Access::Nothing,
        }
    }

    pub(super) fn direction(self) -> Option<Direction> {
        match self {
            Kind::Recv | Kind::RecvAll => Some(Direction::Incoming),
            Kind::SendAll => Some(Direction::Outgoing),
            Kind::ReadAt | Kind::WriteAt | Kind::Sync => None,
        }
    }
}

/// The state of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Behind another operation of the same handle and direction.
    Queued,
    /// To be started or continued by the next poll. Not yet submitted to the kernel.
    Pending,
    /// With the kernel (io_uring) or waiting for readiness (epoll).
    Running,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Operation {
    pub(super) kind: Kind,
    pub(super) stage: Stage,
    pub(super) cancelled: bool,
    /// Interruptions in a row without progress.
    pub(super) retries: u8,
    pub(super) slot: u16,
    pub(super) span: Span,
    pub(super) done: u32,
    pub(super) offset: u64,
    pub(super) token: u64,
    /// For a zero-copy send whose bytes are queued in the socket: its result. The kernel still owns the buffer.
    pub(super) lent: Option<Result<u32, Errno>>,
    pub(super) contents: Contents,
    /// The spare that will take over the memory of this send.
    pub(super) spare: Option<BufferId>,
    /// Whether this send continues without zero-copy, which the kernel has refused.
    pub(super) must_copy: bool,
    /// Neighbours in the queue of the handle's direction, as slab indices.
    pub(super) previous: Option<u32>,
    pub(super) next: Option<u32>,
}

impl Operation {
    /// The part of the span that is still to be done.
    pub(super) fn rest(&self) -> Span {
        let Span { buffer, start, length } = self.span;
        Span { buffer, start: start + self.done, length: length - self.done }
    }

    /// File offset of the rest.
    pub(super) fn rest_offset(&self) -> u64 {
        self.offset.saturating_add(u64::from(self.done))
    }
}

/// Identifies an operation while it is in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) index: u32,
    /// Only 28 bits are used; see `user_data`.
    pub(super) generation: u32,
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    operation: Option<Operation>,
}

/// The slab.
#[derive(Debug)]
pub(super) struct Operations {
    slots: Vec<Slot>,
    free: Vec<u32>,
}

impl Operations {
    pub(super) fn new(capacity: u32) -> Operations {
        let slots = (0..capacity).map(|_| Slot { generation: 0, operation: None }).collect();
        Operations { slots, free: (0..capacity).rev().collect() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.free.is_empty()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Panics if the slab is full, so the caller must check first.
    pub(super) fn insert(&mut self, operation: Operation) -> Key {
        let index = self.free.pop().expect("the caller checked is_full");
        let slot = &mut self.slots[index as usize];
        slot.operation = Some(operation);
        Key { index, generation: slot.generation }
    }

    pub(super) fn at(&mut self, key: Key) -> Option<&mut Operation> {
        let slot = self.slots.get_mut(key.index as usize)?;
        if slot.generation != key.generation {
            return None;
        }
        slot.operation.as_mut()
    }

    /// The operation in a slot that is known to be occupied, such as a neighbour in a queue.
    pub(super) fn neighbour(&mut self, index: u32) -> &mut Operation {
        self.slots[index as usize].operation.as_mut().expect("queues link live operations")
    }

    pub(super) fn key_of(&self, index: u32) -> Key {
        Key { index, generation: self.slots[index as usize].generation }
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Operation> {
        let slot = self.slots.get_mut(key.index as usize)?;
        if slot.generation != key.generation {
            return None;
        }
        let operation = slot.operation.take()?;
        slot.generation = (slot.generation + 1) & GENERATION_MASK;
        self.free.push(key.index);
        Some(operation)
    }

    /// The first operation at or after `from` that `matches`.
    pub(super) fn find(&self, from: u32, matches: impl Fn(&Operation) -> bool) -> Option<Key> {
        let slots = self.slots.iter().enumerate().skip(from as usize);
        slots
            .filter(|(_, slot)| slot.operation.as_ref().is_some_and(&matches))
            .map(|(index, slot)| Key { index: index as u32, generation: slot.generation })
            .next()
    }
}

/// Generations have as many bits as io_uring's user data leaves for them.
pub(super) const GENERATION_MASK: u32 = (1 << 28) - 1;

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(token: u64) -> Operation {
        Operation {
            kind: Kind::Recv,
            stage: Stage::Pending,
            cancelled: false,
            retries: 0,
            slot: 0,
            span: Span { buffer: BufferId(0), start: 4, length: 10 },
            done: 3,
            offset: u64::MAX - 1,
            token,
            lent: None,
            contents: Contents::Preserved,
            spare: None,
            must_copy: false,
            previous: None,
            next: None,
        }
    }

    #[test]
    fn stale_keys_find_nothing() {
        let mut operations = Operations::new(1);
        let first = operations.insert(operation(1));
        assert!(operations.is_full());
        assert_eq!(operations.remove(first).map(|operation| operation.token), Some(1));
        let second = operations.insert(operation(2));
        assert_eq!(first.index, second.index);
        assert!(operations.at(first).is_none());
        assert!(operations.remove(first).is_none());
        assert_eq!(operations.at(second).map(|operation| operation.token), Some(2));
        assert_eq!(operations.in_flight(), 1);
    }

    #[test]
    fn rest_follows_progress() {
        let operation = operation(0);
        assert_eq!(operation.rest(), Span { buffer: BufferId(0), start: 7, length: 7 });
        assert_eq!(operation.rest_offset(), u64::MAX);
    }
}
