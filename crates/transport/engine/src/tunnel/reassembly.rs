//! The receive buffer of a tunnelled connection. Data from several lanes is written at its offset in one ring, and
//! becomes readable once there is no gap before it. The caller checks offsets against the window.
use alloc::collections::{BTreeMap, VecDeque};

/// The received data that has not been consumed. Offsets count from the first byte of the stream.
#[derive(Debug, Default)]
pub(super) struct Reassembly {
    /// The bytes from `consumed` up to the highest received offset. Gaps hold zeros.
    bytes: VecDeque<u8>,
    consumed: u64,
    /// All bytes before this offset have arrived.
    received: u64,
    /// The start and end of each range that has arrived after a gap. Ranges neither overlap nor touch.
    ranges: BTreeMap<u64, u64>,
}

impl Reassembly {
    pub(super) fn consumed(&self) -> u64 {
        self.consumed
    }

    /// The offset of the first missing byte.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// The offset after the last byte that has arrived.
    pub(super) fn highest(&self) -> u64 {
        self.consumed + self.held_bytes()
    }

    /// The size of the buffer, including its gaps.
    pub(super) fn held_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// The number of bytes that can be consumed.
    pub(super) fn unread_bytes(&self) -> u64 {
        self.received - self.consumed
    }

    pub(super) fn gaps(&self) -> usize {
        self.ranges.len()
    }

    /// Stores the data at `offset`. Bytes that are already readable are not changed.
    pub(super) fn insert(&mut self, offset: u64, data: &[u8]) {
        let (start, end) = (offset.max(self.received), offset + data.len() as u64);
        if start >= end {
            return;
        }
        self.write((start - self.consumed) as usize, &data[(start - offset) as usize..]);
        self.mark_received(start, end);
    }

    /// The first contiguous part of the readable data.
    pub(super) fn readable(&self) -> &[u8] {
        let front = self.bytes.as_slices().0;
        &front[..front.len().min(self.unread_bytes() as usize)]
    }

    /// Removes up to `count` readable bytes.
    pub(super) fn consume(&mut self, count: usize) {
        let count = count.min(self.unread_bytes() as usize);
        self.bytes.drain(..count);
        self.consumed += count as u64;
    }

    /// Frees the memory that the buffer does not use.
    pub(super) fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
    }

    fn write(&mut self, index: usize, data: &[u8]) {
        while self.bytes.len() < index {
            self.bytes.extend(&ZEROS[..ZEROS.len().min(index - self.bytes.len())]);
        }
        let (inside, beyond) = data.split_at(data.len().min(self.bytes.len() - index));
        let (front, back) = self.bytes.as_mut_slices();
        let back = &mut back[index.saturating_sub(front.len())..];
        let front = front.get_mut(index..).unwrap_or_default();
        let (first, second) = inside.split_at(inside.len().min(front.len()));
        front[..first.len()].copy_from_slice(first);
        back[..second.len()].copy_from_slice(second);
        self.bytes.extend(beyond);
    }

    fn mark_received(&mut self, mut start: u64, mut end: u64) {
        while let Some((&other_start, &other_end)) = self.ranges.range(..=end).next_back()
            && other_end >= start
        {
            self.ranges.remove(&other_start);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        if start == self.received {
            self.received = end;
        } else {
            self.ranges.insert(start, end);
        }
    }
}

static ZEROS: [u8; 4096] = [0; 4096];
