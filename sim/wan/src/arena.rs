//! A ring buffer for the packets in flight, filled in arrival order and released in nearly that order. `relay` reads
//! each packet into it once, and writes its segments from there as they become due.
use std::collections::VecDeque;

use crate::direction::PacketId;
use crate::packet::Shape;

/// The ring.
#[derive(Debug)]
pub(crate) struct Arena {
    bytes: Vec<u8>,
    /// Offset of the next packet.
    head: usize,
    /// All packets from the oldest one that is still needed.
    slots: VecDeque<Slot>,
    /// Packet ID of the first slot.
    first: PacketId,
}

#[derive(Debug)]
struct Slot {
    offset: usize,
    shape: Shape,
    /// Segments not yet delivered.
    left: u32,
}

impl Arena {
    pub(crate) fn new(capacity_bytes: usize) -> Self {
        Self {
            bytes: vec![0; capacity_bytes.max(2 * PACKET_BYTES_MAX)],
            head: 0,
            slots: VecDeque::new(),
            first: 0,
        }
    }

    /// Returns space for a maximum-size packet, or `None` if the ring is full.
    pub(crate) fn reserve(&mut self) -> Option<&mut [u8]> {
        let Some(oldest) = self.slots.front() else {
            self.head = 0;
            return self.bytes.get_mut(..PACKET_BYTES_MAX);
        };
        let tail = oldest.offset;
        // The head must never reach the tail, or full and empty would be indistinguishable.
        if self.head > tail && self.bytes.len() - self.head < PACKET_BYTES_MAX {
            if tail <= PACKET_BYTES_MAX {
                return None;
            }
            self.head = 0;
        } else if self.head <= tail && tail - self.head <= PACKET_BYTES_MAX {
            return None;
        }
        self.bytes.get_mut(self.head..self.head + PACKET_BYTES_MAX)
    }

    /// The ID that the next stored packet will get.
    pub(crate) fn next_id(&self) -> PacketId {
        self.first + self.slots.len() as u64
    }

    /// Stores the first `length` bytes of the space from [`Self::reserve`] until `left` segments have been released.
    pub(crate) fn commit(&mut self, length: usize, shape: Shape, left: u32) {
        debug_assert!(left > 0 && length <= PACKET_BYTES_MAX);
        self.slots.push_back(Slot { offset: self.head, shape, left });
        self.head += length;
    }

    /// Returns a packet's shape, and the bytes from its start to the end of the ring.
    pub(crate) fn packet(&self, id: PacketId) -> (Shape, &[u8]) {
        let slot = &self.slots[(id - self.first) as usize];
        (slot.shape, &self.bytes[slot.offset..])
    }

    /// Records the delivery of some of a packet's segments.
    pub(crate) fn release(&mut self, id: PacketId, segments: u16) {
        self.slots[(id - self.first) as usize].left -= u32::from(segments);
        while self.slots.front().is_some_and(|slot| slot.left == 0) {
            self.slots.pop_front();
            self.first += 1;
        }
    }
}

/// The largest IP packet plus the TUN header.
const PACKET_BYTES_MAX: usize = 65_536 + 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn shape() -> Shape {
        Shape::new(40, 1_000, 2_000)
    }

    #[test]
    fn packets_keep_their_bytes_until_released_in_any_order() {
        let mut arena = Arena::new(1 << 20);
        let mut waiting: VecDeque<(PacketId, u8)> = VecDeque::new();
        for turn in 0..20_000_u64 {
            let id = arena.next_id();
            let mark = (turn % 251) as u8;
            let length = 1_000 + (turn * 7_919 % 60_000) as usize;
            if let Some(room) = arena.reserve() {
                room[..length].fill(mark);
                arena.commit(length, shape(), 2);
                waiting.push_back((id, mark));
            } else {
                assert!(waiting.len() > 4, "full with {} packets", waiting.len());
            }
            while waiting.len() > 12 {
                // Release the second oldest packet before the oldest.
                for place in [1, 0] {
                    let (id, mark) = waiting.remove(place).unwrap();
                    assert!(arena.packet(id).1[..1_000].iter().all(|&byte| byte == mark));
                    arena.release(id, 1);
                    arena.release(id, 1);
                }
            }
        }
    }

    #[test]
    fn full_ring_is_reported_and_recovers() {
        let mut arena = Arena::new(4 * PACKET_BYTES_MAX);
        let mut kept = 0;
        while arena.reserve().is_some() {
            arena.commit(60_000, shape(), 1);
            kept += 1;
        }
        assert_eq!(kept, 4);
        // Releasing the first two packets makes space for another.
        arena.release(1, 1);
        assert!(arena.reserve().is_none());
        arena.release(0, 1);
        assert!(arena.reserve().is_some());
    }
}
