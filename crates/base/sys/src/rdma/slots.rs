//! Credit-based flow control for RDMA slots: which of the peer's slots are free and which local ones are full. It does
//! no I/O. The peer's messages are validated, and a violation closes the lane.
use std::collections::VecDeque;

/// A protocol violation by the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Violation {
    /// Slots are filled in order.
    #[error("slot {got} was filled, but slot {due} was expected")]
    Slot {
        /// The slot that the peer announced.
        got: u16,
        /// The expected slot.
        due: u16,
    },
    /// A slot holds at least one byte and at most its size.
    #[error("{got} bytes were announced for a slot of {most}")]
    Length {
        /// The announced length.
        got: u32,
        /// Size of a slot.
        most: u32,
    },
    /// The device's byte count differs from the peer's.
    #[error("{declared} bytes were announced and {written} written")]
    Written {
        /// The announced length.
        declared: u32,
        /// Bytes that the device saw.
        written: u32,
    },
    /// The peer wrote without credit.
    #[error("a slot was filled that was not free")]
    Overrun,
    /// The peer exceeded the window of requests.
    #[error("too many buffers were requested")]
    Requests,
    /// The peer answered more requests than were sent.
    #[error("an answer arrived without a request for a buffer")]
    Unrequested,
    /// The peer announced or sent a bulk message without a grant that fits.
    #[error("a bulk message has no granted buffer")]
    Ungranted,
    /// The peer returned more slots than were filled.
    #[error("{got} slots were returned, but only {most} were filled")]
    Returned {
        /// Slots returned by this message.
        got: u32,
        /// Slots outstanding.
        most: u32,
    },
}

/// The sender's view of the peer's slots.
#[derive(Debug)]
pub(crate) struct Window {
    slots: u16,
    slot_bytes: u32,
    filled: u32,
    returned: u32,
}

/// The destination of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fragment {
    /// The peer's slot.
    pub(crate) slot: u16,
    /// Bytes to write, at least one.
    pub(crate) length: u32,
}

impl Window {
    /// All slots are free.
    pub(crate) fn new(slots: u16, slot_bytes: u32) -> Self {
        Self { slots, slot_bytes, filled: 0, returned: 0 }
    }

    /// Slots that are free.
    pub(crate) fn free(&self) -> u32 {
        u32::from(self.slots) - self.outstanding()
    }

    /// Takes the next slot for up to `bytes` bytes. Returns `None` if no slot is free or `bytes` is 0.
    pub(crate) fn take(&mut self, bytes: u32) -> Option<Fragment> {
        if self.free() == 0 || bytes == 0 {
            return None;
        }
        let slot = (self.filled % u32::from(self.slots)) as u16;
        self.filled = wrapped(self.filled + 1);
        Some(Fragment { slot, length: bytes.min(self.slot_bytes) })
    }

    /// Records that the peer has consumed `total` slots, modulo 2^31.
    ///
    /// # Errors
    /// [`Violation::Returned`].
    pub(crate) fn give_back(&mut self, total: u32) -> Result<(), Violation> {
        let got = wrapped(total.wrapping_sub(self.returned));
        let most = self.outstanding();
        if got > most {
            return Err(Violation::Returned { got, most });
        }
        self.returned = wrapped(self.returned + got);
        Ok(())
    }

    fn outstanding(&self) -> u32 {
        wrapped(self.filled.wrapping_sub(self.returned))
    }
}

/// The receiver's view of its own slots.
#[derive(Debug)]
pub(crate) struct Inbox {
    slots: u16,
    slot_bytes: u32,
    arrived: u32,
    taken: u32,
    announced: u32,
    /// Bytes of the slots that are full, oldest first.
    full: VecDeque<u32>,
    /// Bytes already consumed from the first full slot.
    start: u32,
}

/// A range of received bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReceivedRange {
    /// Our slot.
    pub(crate) slot: u16,
    /// First byte in it.
    pub(crate) start: u32,
    /// How many bytes there are.
    pub(crate) length: u32,
}

impl Inbox {
    /// All slots are empty.
    pub(crate) fn new(slots: u16, slot_bytes: u32) -> Self {
        let full = VecDeque::with_capacity(usize::from(slots));
        Self { slots, slot_bytes, arrived: 0, taken: 0, announced: 0, full, start: 0 }
    }

    /// Records a filled slot, with the length announced by the peer and the length reported by the device.
    ///
    /// # Errors
    /// [`Violation`].
    pub(crate) fn arrived(&mut self, slot: u16, declared: u32, written: u32) -> Result<(), Violation> {
        let due = (self.arrived % u32::from(self.slots)) as u16;
        if slot != due {
            return Err(Violation::Slot { got: slot, due });
        }
        if declared == 0 || declared > self.slot_bytes {
            return Err(Violation::Length { got: declared, most: self.slot_bytes });
        }
        if declared != written {
            return Err(Violation::Written { declared, written });
        }
        // The peer may not reuse a consumed slot until its credit has been returned.
        if wrapped(self.arrived.wrapping_sub(self.announced)) >= u32::from(self.slots) {
            return Err(Violation::Overrun);
        }
        self.arrived = wrapped(self.arrived + 1);
        self.full.push_back(declared);
        Ok(())
    }

    /// The total of filled slots, modulo 2^31.
    pub(crate) fn arrived_total(&self) -> u32 {
        self.arrived
    }

    /// The total of consumed slots, modulo 2^31.
    pub(crate) fn taken_total(&self) -> u32 {
        self.taken
    }

    /// The next unread bytes, within one slot.
    pub(crate) fn front(&self) -> Option<ReceivedRange> {
        let length = *self.full.front()?;
        let slot = (self.taken % u32::from(self.slots)) as u16;
        Some(ReceivedRange { slot, start: self.start, length: length - self.start })
    }

    /// Consumes `bytes` bytes from the front.
    pub(crate) fn take(&mut self, bytes: u32) {
        let Some(&length) = self.full.front() else { return };
        self.start += bytes;
        assert!(self.start <= length, "more was taken out of a slot than was in it");
        if self.start == length {
            self.start = 0;
            self.full.pop_front();
            self.taken = wrapped(self.taken + 1);
        }
    }

    /// The total to send in a credit message, once a quarter of the slots have been consumed since the last one.
    pub(crate) fn pending_credit(&self) -> Option<u32> {
        let unannounced = wrapped(self.taken.wrapping_sub(self.announced));
        (unannounced >= u32::from(self.slots / 4).max(1)).then_some(self.taken)
    }

    /// Records that the credit message was sent.
    pub(crate) fn announce(&mut self) {
        self.announced = self.taken;
    }
}

/// Totals wrap at 31 bits. Slot counts are powers of two, so slot numbers stay consistent across the wrap.
const fn wrapped(total: u32) -> u32 {
    total & (u32::MAX >> 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_filled_in_order_and_only_while_they_are_free() {
        let mut window = Window::new(4, 100);
        let fragments: Vec<_> = std::iter::from_fn(|| window.take(250)).collect();
        assert_eq!(fragments, [0, 1, 2, 3].map(|slot| Fragment { slot, length: 100 }));
        assert_eq!(window.give_back(2), Ok(()));
        assert_eq!(window.take(7), Some(Fragment { slot: 0, length: 7 }));
        assert_eq!(window.take(0), None);
        assert_eq!((window.free(), window.take(1)), (1, Some(Fragment { slot: 1, length: 1 })));
        assert_eq!(window.take(1), None);
    }

    #[test]
    fn more_than_was_filled_cannot_come_back() {
        let mut window = Window::new(4, 100);
        assert_eq!(window.give_back(1), Err(Violation::Returned { got: 1, most: 0 }));
        window.take(1);
        window.take(1);
        assert_eq!(window.give_back(3), Err(Violation::Returned { got: 3, most: 2 }));
        assert_eq!(window.give_back(2), Ok(()));
        // A total that goes backwards looks like a huge advance.
        assert_eq!(window.give_back(1), Err(Violation::Returned { got: (1 << 31) - 1, most: 0 }));
        assert_eq!(window.give_back(2), Ok(()), "a duplicate is harmless");
    }

    #[test]
    fn violations_are_detected() {
        let mut inbox = Inbox::new(4, 100);
        assert_eq!(inbox.arrived(1, 5, 5), Err(Violation::Slot { got: 1, due: 0 }));
        assert_eq!(inbox.arrived(127, 5, 5), Err(Violation::Slot { got: 127, due: 0 }));
        assert_eq!(inbox.arrived(0, 0, 0), Err(Violation::Length { got: 0, most: 100 }));
        assert_eq!(inbox.arrived(0, 101, 101), Err(Violation::Length { got: 101, most: 100 }));
        assert_eq!(inbox.arrived(0, 50, 49), Err(Violation::Written { declared: 50, written: 49 }));
        for slot in 0..4 {
            assert_eq!(inbox.arrived(slot, 1, 1), Ok(()));
        }
        assert_eq!(inbox.arrived(0, 1, 1), Err(Violation::Overrun));
        inbox.take(1);
        assert_eq!(inbox.arrived(0, 1, 1), Err(Violation::Overrun), "it was not given back");
        assert_eq!(inbox.pending_credit(), Some(1));
        inbox.announce();
        assert_eq!(inbox.arrived(0, 1, 1), Ok(()));
    }

    #[test]
    fn bytes_come_out_in_parts() {
        let mut inbox = Inbox::new(2, 100);
        assert_eq!(inbox.front(), None);
        inbox.arrived(0, 10, 10).unwrap();
        inbox.arrived(1, 20, 20).unwrap();
        inbox.take(4);
        assert_eq!(inbox.front(), Some(ReceivedRange { slot: 0, start: 4, length: 6 }));
        assert_eq!(inbox.pending_credit(), None);
        inbox.take(6);
        assert_eq!(inbox.front(), Some(ReceivedRange { slot: 1, start: 0, length: 20 }));
        assert_eq!(inbox.pending_credit(), Some(1));
    }

    /// Simulates both sides with delayed credit messages. No bytes are lost when totals and slot numbers wrap.
    #[test]
    fn both_sides_agree_across_wraparound() {
        for slots in [2, 4, 32, 128] {
            let (mut window, mut inbox) = (Window::new(slots, 8), Inbox::new(slots, 8));
            // A little before the totals wrap, at a multiple of every number of slots.
            let start = (1 << 31) - 1024;
            (window.filled, window.returned) = (start, start);
            (inbox.arrived, inbox.taken, inbox.announced) = (start, start, start);
            let (mut sent, mut received, mut state) = (0u32, 0u32, 1u32);
            let mut back: VecDeque<u32> = VecDeque::new();
            while received < 20_000 {
                state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                match state >> 30 {
                    0 | 1 => {
                        if let Some(fragment) = window.take(1 + state % 8) {
                            inbox.arrived(fragment.slot, fragment.length, fragment.length).unwrap();
                            sent += fragment.length;
                        }
                    }
                    2 => {
                        if let Some(part) = inbox.front() {
                            let bytes = 1 + state % part.length;
                            inbox.take(bytes);
                            received += bytes;
                        }
                        if let Some(total) = inbox.pending_credit() {
                            inbox.announce();
                            back.push_back(total);
                        }
                    }
                    _ => back.pop_front().into_iter().for_each(|total| window.give_back(total).unwrap()),
                }
                assert!(received <= sent && window.free() <= u32::from(slots));
            }
        }
    }
}
