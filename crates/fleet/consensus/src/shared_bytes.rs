//! Reference-counted byte buffers. A message, the batch in it and the batch's on-disk record share one buffer. Payload
//! is most of a replica's traffic, so it is written once, on receipt or creation, and only read afterwards.
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::{Deref, Range};

/// A slice of an immutable shared buffer. Cloning does not copy, and each slice keeps the whole buffer alive.
#[derive(Clone)]
pub struct Bytes {
    whole: Arc<Vec<u8>>,
    part: Range<usize>,
}

impl Bytes {
    /// Returns a subslice. Panics if the range is out of bounds.
    pub(crate) fn slice(&self, part: Range<usize>) -> Self {
        assert!(part.start <= part.end && part.end <= self.len());
        let start = self.part.start;
        Self { whole: self.whole.clone(), part: start + part.start..start + part.end }
    }

    /// Returns these bytes preceded by `head`. Does not copy if the buffer already has that prefix, as it does for a
    /// batch received in a message.
    pub(crate) fn with_prefix(&self, head: &[u8]) -> Self {
        if self.whole[..self.part.start].ends_with(head) {
            return Self { whole: self.whole.clone(), part: self.part.start - head.len()..self.part.end };
        }
        [head, self].concat().into()
    }
}

impl Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.whole[self.part.clone()]
    }
}

impl From<Vec<u8>> for Bytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self { part: 0..bytes.len(), whole: Arc::new(bytes) }
    }
}

impl From<&[u8]> for Bytes {
    fn from(bytes: &[u8]) -> Self {
        bytes.to_vec().into()
    }
}

impl PartialEq for Bytes {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Bytes {}

impl fmt::Debug for Bytes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.len())
    }
}

/// A pool that reuses large buffers once all references are dropped. Otherwise the kernel would zero and map fresh
/// pages for every batch, which costs more than filling the buffer.
#[derive(Debug, Default)]
pub struct Buffers {
    /// Shared buffers, oldest first, which is roughly the order in which they become free.
    shared: VecDeque<Arc<Vec<u8>>>,
    /// The number of small buffers requested since the last large one.
    small: u32,
}

impl Buffers {
    /// Returns a buffer of at least `length` bytes with unspecified contents.
    #[must_use]
    pub fn take(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = if length < LARGE_BYTES { self.rest() } else { self.reuse() };
        if bytes.capacity() < length {
            // Use few size classes, so that a buffer is likely to fit the next message.
            bytes = Vec::with_capacity(length.next_power_of_two());
        }
        if bytes.len() < length {
            bytes.resize(length, 0);
        }
        bytes
    }

    fn reuse(&mut self) -> Vec<u8> {
        self.small = 0;
        let is_free = self.shared.front().is_some_and(|oldest| Arc::strong_count(oldest) == 1);
        let free = if is_free { self.shared.pop_front() } else { None };
        free.and_then(|free| Arc::try_unwrap(free).ok()).unwrap_or_default()
    }

    /// Returns an empty buffer, and gradually shrinks the pool while only small buffers are requested.
    fn rest(&mut self) -> Vec<u8> {
        self.small += 1;
        if self.small.is_multiple_of(SMALL_MAX) {
            self.shared.pop_front();
        }
        Vec::new()
    }

    /// Shares the first `length` bytes of a buffer.
    #[must_use]
    pub fn share(&mut self, bytes: Vec<u8>, length: usize) -> Bytes {
        assert!(length <= bytes.len());
        let whole = Arc::new(bytes);
        if length >= LARGE_BYTES {
            if self.shared.len() == SHARED_MAX {
                self.shared.pop_front();
            }
            self.shared.push_back(whole.clone());
        }
        Bytes { whole, part: 0..length }
    }
}

/// Minimum size of a pooled buffer.
const LARGE_BYTES: usize = 32 << 10;
/// Consecutive small requests after which one pooled buffer is released.
const SMALL_MAX: u32 = 256;
/// Maximum number of pooled buffers.
const SHARED_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Reader, Wire};

    #[test]
    fn large_buffer_is_reused_once_unreferenced() {
        let mut buffers = Buffers::default();
        let first = buffers.take(LARGE_BYTES + 5);
        let address = first.as_ptr();
        let shared = buffers.share(first, LARGE_BYTES);
        assert_eq!(shared.len(), LARGE_BYTES);
        let second = buffers.take(LARGE_BYTES);
        assert_ne!(second.as_ptr(), address, "the first buffer is still referenced");
        drop(shared);
        let third = buffers.take(LARGE_BYTES);
        assert_eq!(third.as_ptr(), address);
        let idle = buffers.share(second, LARGE_BYTES);
        (0..SMALL_MAX).for_each(|_| drop(buffers.take(1)));
        assert!(buffers.shared.is_empty() && idle.len() == LARGE_BYTES);
    }

    #[test]
    fn existing_prefix_is_not_copied() {
        let whole = Bytes::from(alloc::vec![1, 2, 3, 4, 5]);
        let part = whole.slice(2..4);
        assert_eq!(*part, [3, 4]);
        let shared = part.with_prefix(&[1, 2]);
        assert_eq!(*shared, [1, 2, 3, 4]);
        assert!(Arc::ptr_eq(&shared.whole, &whole.whole));
        let copied = part.with_prefix(&[9, 2]);
        assert_eq!(*copied, [9, 2, 3, 4]);
        assert_eq!(*whole.with_prefix(&[7]), [7, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn decoded_blob_shares_the_message_buffer() {
        let message = Bytes::from((7_u8, Bytes::from(&b"payload"[..])).encoded());
        let mut input = Reader::shared(&message);
        let (tag, blob) = <(u8, Bytes)>::read(&mut input).expect("valid");
        assert_eq!((tag, &*blob, input.left()), (7, &b"payload"[..], 0));
        assert!(Arc::ptr_eq(&blob.whole, &message.whole));
        assert_eq!(<(u8, Bytes)>::decoded(&message), Ok((7, blob)));
    }
}
