//! The buffer pool of one proactor: two size classes in one mapping, addressed by `BufferId`.
//!
//! The proactor owns the pool, and a worker sees only spans. The pool tracks which buffers the kernel is reading or
//! writing. An access that could race with the kernel is a bug and panics. The worker, not the pool, tracks which
//! buffers are free.
//!
//! Large buffers may be prefaulted, registered with the kernel, or used by other threads. Small buffers are
//! provisioned for the worst case and use memory only once they are touched.
#![expect(unsafe_code, reason = "slices over a mapping that is shared with the kernel")]

mod mapping;
mod memory;
mod shared;

use std::ops::Range;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

pub use mapping::HUGEPAGE_BYTES;
pub(crate) use mapping::Mapping;
pub use memory::{BufferMemory, Region};
use nix::errno::Errno;
pub use shared::{LentBytes, SharedBytes};

/// Identifies a buffer within its proactor. Large buffers are numbered before small ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BufferId(pub u32);

/// A range of one buffer, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Span {
    /// The buffer.
    pub buffer: BufferId,
    /// First byte of the range.
    pub start: u32,
    /// Number of bytes.
    pub length: u32,
}

/// Whether to request an optional kernel feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preference {
    /// Request it, and continue without it if the kernel refuses.
    Wanted,
    /// Do not request it.
    Never,
}

/// The number and size of the buffers in a size class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Class {
    /// Number of buffers.
    pub count: u32,
    /// Size of each.
    pub bytes: u32,
}

/// Buffers in one mapping, with the kernel's current use of each.
pub(crate) struct Pool {
    /// The large buffers that the pool started with. The small ones follow them in the mapping.
    region: Region,
    /// The current memory of each large buffer.
    large_memory: Vec<BufferMemory>,
    large: Class,
    small: Class,
    usage: Vec<Usage>,
    /// One per large buffer. Other threads hold clones while they read the buffer.
    readers: Vec<Arc<()>>,
    /// One per large buffer. Another thread holds a clone while it writes the buffer.
    writers: Vec<Arc<()>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    readers: u32,
    written: bool,
}

impl Pool {
    /// Maps the memory of both classes. The caller has checked the size with [`bytes_total`].
    pub(crate) fn map(
        large: Class,
        small: Class,
        hugepages: Preference,
        prefault: Preference,
    ) -> Result<Pool, Errno> {
        let ready = match prefault {
            Preference::Wanted => large.count as usize * stride_bytes(large),
            Preference::Never => 0,
        };
        let mapping = Mapping::partly_ready(bytes_total(large, small), ready, hugepages)?;
        let usage = vec![Usage::default(); count_total(large, small)];
        let readers = (0..large.count).map(|_| Arc::new(())).collect();
        let writers = (0..large.count).map(|_| Arc::new(())).collect();
        let (region, large_memory) = Region::divide(mapping, large);
        Ok(Pool { region, large_memory, large, small, usage, readers, writers })
    }

    pub(crate) fn mapping(&self) -> &Mapping {
        self.region.mapping()
    }

    /// The memory that may be registered with the kernel.
    pub(crate) const fn region(&self) -> &Region {
        &self.region
    }

    /// Gives a large buffer other memory of the same size, and returns its previous memory.
    pub(crate) fn exchange(&mut self, buffer: BufferId, memory: BufferMemory) -> BufferMemory {
        assert_eq!(memory.length(), self.large.bytes as usize, "the memory does not fit the pool");
        self.assert_idle(Span { buffer, start: 0, length: 0 });
        std::mem::replace(&mut self.large_memory[buffer.0 as usize], memory)
    }

    /// Leaves the memory mapped permanently, because the kernel may still write to it.
    pub(crate) fn leak(&mut self) {
        std::mem::forget(self.region.clone());
        self.large_memory.iter().map(BufferMemory::region).for_each(std::mem::forget);
    }

    /// Total size of the large buffers, which are at the start of the mapping.
    pub(crate) fn large_bytes(&self) -> usize {
        self.large.count as usize * stride_bytes(self.large)
    }

    /// Whether the buffer is one of the large ones.
    pub(crate) fn is_large(&self, buffer: BufferId) -> bool {
        buffer.0 < self.large.count
    }

    pub(crate) fn large(&self) -> impl Iterator<Item = BufferId> + use<> {
        (0..self.large.count).map(BufferId)
    }

    pub(crate) fn small(&self) -> impl Iterator<Item = BufferId> + use<> {
        let first = self.large.count;
        (first..first + self.small.count).map(BufferId)
    }

    /// Size of a buffer in bytes. Panics for an id that is not in this pool.
    pub(crate) fn capacity_bytes(&self, buffer: BufferId) -> u32 {
        assert!((buffer.0 as usize) < self.usage.len(), "{buffer:?} is not in this pool");
        if self.is_large(buffer) { self.large.bytes } else { self.small.bytes }
    }

    pub(crate) fn bytes(&self, span: Span) -> &[u8] {
        let start = self.start_of(span);
        assert!(!self.usage_of(span).written, "{span:?} is read while the kernel writes it");
        self.assert_not_lent(span);
        // SAFETY: `start_of` proved that the range lies inside the mapping, which is initialised (zero pages) and lives
        // as long as `self`. Neither the kernel nor another thread writes the buffer (asserted), and no other `&mut` to
        // it exists, since those borrow `self` mutably.
        unsafe { std::slice::from_raw_parts(start, span.length as usize) }
    }

    /// Bytes of a large buffer for another thread. Panics for a small one.
    pub(crate) fn share(&self, span: Span) -> SharedBytes {
        let reader = Arc::clone(&self.readers[span.buffer.0 as usize]);
        // SAFETY: every writer first calls `assert_idle`, which finds this clone, and `drop` leaks the memory while the
        // clone exists.
        unsafe { SharedBytes::new(self.bytes(span), reader) }
    }

    /// Bytes of a large buffer for another thread to fill. Panics for a small one.
    pub(crate) fn lend(&mut self, span: Span) -> LentBytes {
        let start = NonNull::from(self.bytes_mut(span));
        let writer = Arc::clone(&self.writers[span.buffer.0 as usize]);
        // SAFETY: `bytes_mut` asserted that the buffer is unused. Every later access calls `assert_not_lent`, which
        // finds this clone, and `drop` leaks the memory while the clone exists.
        unsafe { LentBytes::new(start, writer) }
    }

    pub(crate) fn bytes_mut(&mut self, span: Span) -> &mut [u8] {
        let start = self.start_of(span);
        self.assert_idle(span);
        // SAFETY: as in `bytes`; the kernel neither reads nor writes the buffer (asserted), and `&mut self` excludes
        // every other slice of this pool.
        unsafe { std::slice::from_raw_parts_mut(start, span.length as usize) }
    }

    pub(crate) fn pair(&mut self, read: Span, write: Span) -> (&[u8], &mut [u8]) {
        assert_ne!(read.buffer, write.buffer, "a pair needs two buffers");
        assert!(!self.usage_of(read).written, "{read:?} is read while the kernel writes it");
        self.assert_not_lent(read);
        self.assert_idle(write);
        let (from, to) = (self.start_of(read), self.start_of(write));
        // SAFETY: as in `bytes`; the buffers differ, so that the exclusive slice below does not overlap this one.
        let source = unsafe { std::slice::from_raw_parts(from, read.length as usize) };
        // SAFETY: as in `bytes_mut`; the buffers differ.
        let target = unsafe { std::slice::from_raw_parts_mut(to, write.length as usize) };
        (source, target)
    }

    pub(crate) fn pair_mut(&mut self, first: Span, second: Span) -> (&mut [u8], &mut [u8]) {
        assert_ne!(first.buffer, second.buffer, "a pair needs two buffers");
        self.assert_idle(first);
        self.assert_idle(second);
        let (from, to) = (self.start_of(first), self.start_of(second));
        // SAFETY: as in `bytes_mut`; the buffers differ, so that the slice below does not overlap this one.
        let source = unsafe { std::slice::from_raw_parts_mut(from, first.length as usize) };
        // SAFETY: as in `bytes_mut`; the buffers differ.
        let target = unsafe { std::slice::from_raw_parts_mut(to, second.length as usize) };
        (source, target)
    }

    /// The bytes that an operation of this thread sends. The operation holds the buffer (`begin_read`).
    pub(crate) fn held_bytes(&self, span: Span) -> &[u8] {
        assert!(self.usage_of(span).readers > 0, "{span:?} is not held");
        self.bytes(span)
    }

    /// The bytes that an operation of this thread fills. The operation holds the buffer (`begin_write`) and no kernel
    /// operation has its address: only the epoll backend calls this.
    pub(crate) fn held_bytes_mut(&mut self, span: Span) -> &mut [u8] {
        assert!(self.usage_of(span).written, "{span:?} is not held");
        let start = self.start_of(span);
        // SAFETY: as in `bytes_mut`; the only writer is the operation on whose behalf this is called.
        unsafe { std::slice::from_raw_parts_mut(start, span.length as usize) }
    }

    /// Copies between buffers for an operation of this thread, which holds `to` as in [`Self::held_bytes_mut`].
    pub(crate) fn copy_to_held(&mut self, from: Span, to: Span) {
        self.end_write(to);
        let (source, target) = self.pair(from, to);
        target.copy_from_slice(source);
        self.begin_write(to);
    }

    /// Exchanges the memory of two large buffers without a copy. Panics if either is in use.
    pub(crate) fn swap(&mut self, first: BufferId, second: BufferId) {
        for buffer in [first, second] {
            self.assert_idle(Span { buffer, start: 0, length: 0 });
        }
        self.large_memory.swap(first.0 as usize, second.0 as usize);
    }

    /// Whether the buffer is large, and one operation is its only reader.
    pub(crate) fn has_sole_reader(&self, span: Span) -> bool {
        let threads = self.readers.get(span.buffer.0 as usize);
        self.usage_of(span).readers == 1 && threads.is_some_and(|threads| !is_cloned(threads))
    }

    /// The addresses that an RDMA device registers to access a buffer: those of all large buffers, or of one small one.
    /// They do not cover memory that came from another pool.
    pub(crate) fn region_of(&self, buffer: BufferId) -> Range<usize> {
        let base = self.mapping().start() as usize;
        if self.is_large(buffer) {
            return base..base + self.large_bytes();
        }
        let start = self.address_of(buffer) as usize;
        start..start + stride_bytes(self.small)
    }

    /// The address of a span, for the kernel. Panics if the span exceeds its buffer.
    pub(crate) fn start_of(&self, span: Span) -> *mut u8 {
        let capacity = self.capacity_bytes(span.buffer);
        let end = span.start.checked_add(span.length);
        assert!(end.is_some_and(|end| end <= capacity), "{span:?} exceeds its buffer of {capacity} bytes");
        self.address_of(span.buffer).wrapping_add(span.start as usize)
    }

    /// Records the start of an operation that reads the buffer.
    pub(crate) fn begin_read(&mut self, span: Span) {
        self.start_of(span);
        self.assert_not_lent(span);
        let usage = &mut self.usage[span.buffer.0 as usize];
        assert!(!usage.written, "{span:?} is sent while the kernel writes it");
        usage.readers += 1;
    }

    /// Records the start of an operation that writes the buffer.
    pub(crate) fn begin_write(&mut self, span: Span) {
        self.start_of(span);
        self.assert_idle(span);
        self.usage[span.buffer.0 as usize].written = true;
    }

    pub(crate) fn end_read(&mut self, span: Span) {
        let usage = &mut self.usage[span.buffer.0 as usize];
        assert!(usage.readers > 0, "{span:?} was not being read");
        usage.readers -= 1;
    }

    pub(crate) fn end_write(&mut self, span: Span) {
        let usage = &mut self.usage[span.buffer.0 as usize];
        assert!(usage.written, "{span:?} was not being written");
        usage.written = false;
    }

    fn usage_of(&self, span: Span) -> Usage {
        self.usage[span.buffer.0 as usize]
    }

    fn assert_idle(&self, span: Span) {
        let usage = self.usage_of(span);
        assert!(!usage.written && usage.readers == 0, "{span:?} is written while the kernel uses it");
        let readers = self.readers.get(span.buffer.0 as usize);
        assert!(!readers.is_some_and(is_cloned), "{span:?} is written while another thread reads it");
        self.assert_not_lent(span);
    }

    fn assert_not_lent(&self, span: Span) {
        let writers = self.writers.get(span.buffer.0 as usize);
        assert!(!writers.is_some_and(is_cloned), "{span:?} is used while another thread writes it");
    }

    fn address_of(&self, buffer: BufferId) -> *mut u8 {
        if let Some(memory) = self.large_memory.get(buffer.0 as usize) {
            return memory.start();
        }
        let index = (buffer.0 - self.large.count) as usize;
        self.region.start().wrapping_add(self.large_bytes() + index * stride_bytes(self.small))
    }
}

impl Drop for Pool {
    /// Memory that another thread still uses stays mapped.
    fn drop(&mut self) {
        if self.readers.iter().chain(&self.writers).any(is_cloned) {
            self.leak();
        }
    }
}

/// Whether a clone exists. Only the pool creates clones. If none is left, all accesses by their holders happen before
/// this call returns.
fn is_cloned(reader: &Arc<()>) -> bool {
    let is_cloned = Arc::strong_count(reader) > 1;
    // Pairs with the release decrement when a clone is dropped.
    fence(Ordering::Acquire);
    is_cloned
}

/// Bytes that a pool of these classes maps.
pub(crate) fn bytes_total(large: Class, small: Class) -> usize {
    large.count as usize * stride_bytes(large) + small.count as usize * stride_bytes(small)
}

fn count_total(large: Class, small: Class) -> usize {
    large.count as usize + small.count as usize
}

/// Every buffer is page-aligned.
fn stride_bytes(class: Class) -> usize {
    (class.bytes as usize).next_multiple_of(PAGE_BYTES)
}

const PAGE_BYTES: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: Class = Class { count: 2, bytes: 10_000 };
    const SMALL: Class = Class { count: 3, bytes: 100 };

    fn pool() -> Pool {
        Pool::map(LARGE, SMALL, Preference::Wanted, Preference::Wanted).expect("a few pages")
    }

    fn span(buffer: u32, start: u32, length: u32) -> Span {
        Span { buffer: BufferId(buffer), start, length }
    }

    #[test]
    fn buffers_do_not_overlap() {
        let mut pool = pool();
        let ids: Vec<_> = pool.large().chain(pool.small()).collect();
        assert_eq!(ids, (0..5).map(BufferId).collect::<Vec<_>>());
        for id in &ids {
            let whole = span(id.0, 0, pool.capacity_bytes(*id));
            pool.bytes_mut(whole).fill(id.0 as u8 + 1);
        }
        for id in ids {
            let whole = span(id.0, 0, pool.capacity_bytes(id));
            assert!(pool.bytes(whole).iter().all(|byte| *byte == id.0 as u8 + 1));
        }
    }

    #[test]
    fn exchanged_memory_keeps_its_bytes_and_outlives_its_pool() {
        let mut sender = pool();
        sender.bytes_mut(span(1, 5, 3)).copy_from_slice(b"abc");
        let spare = BufferMemory::allocate(LARGE, Preference::Never).unwrap().remove(0);
        let full = sender.exchange(BufferId(1), spare);
        assert_eq!(sender.bytes(span(1, 5, 3)), [0; 3]);
        drop(sender);
        let mut receiver = pool();
        drop(receiver.exchange(BufferId(0), full));
        assert_eq!(receiver.bytes(span(0, 5, 3)), b"abc");
    }

    #[test]
    fn pair_copies_between_buffers() {
        let mut pool = pool();
        pool.bytes_mut(span(0, 5, 3)).copy_from_slice(b"abc");
        let (from, to) = pool.pair(span(0, 5, 3), span(4, 97, 3));
        to.copy_from_slice(from);
        assert_eq!(pool.bytes(span(4, 97, 3)), b"abc");
    }

    #[test]
    #[should_panic(expected = "exceeds its buffer")]
    fn span_past_the_end_panics() {
        pool().bytes(span(2, 50, 51));
    }

    #[test]
    #[should_panic(expected = "exceeds its buffer")]
    fn span_that_overflows_panics() {
        pool().bytes(span(2, u32::MAX, 2));
    }

    #[test]
    #[should_panic(expected = "not in this pool")]
    fn foreign_buffer_panics() {
        pool().start_of(span(5, 0, 0));
    }

    #[test]
    #[should_panic(expected = "needs two buffers")]
    fn pair_of_one_buffer_panics() {
        pool().pair(span(0, 0, 1), span(0, 8, 1));
    }

    #[test]
    #[should_panic(expected = "while the kernel uses it")]
    fn second_writer_panics() {
        let mut pool = pool();
        pool.begin_write(span(0, 0, 1));
        pool.begin_write(span(0, 8, 1));
    }

    #[test]
    fn shared_bytes_outlive_the_pool() {
        let mut pool = pool();
        pool.bytes_mut(span(1, 5, 3)).copy_from_slice(b"abc");
        drop(pool.share(span(0, 0, 1)));
        pool.bytes_mut(span(0, 0, 1))[0] = 1;
        let shared = pool.share(span(1, 5, 3));
        drop(pool);
        assert_eq!(std::thread::spawn(move || shared.to_vec()).join().expect("it only reads"), b"abc");
    }

    #[test]
    #[should_panic(expected = "while another thread reads it")]
    fn writing_what_another_thread_reads_panics() {
        let mut pool = pool();
        let _shared = pool.share(span(0, 0, 1));
        pool.begin_write(span(0, 8, 1));
    }

    #[test]
    fn another_thread_fills_a_lent_buffer() {
        let mut pool = pool();
        let mut lent = pool.lend(span(1, 5, 3));
        std::thread::spawn(move || lent.copy_from_slice(b"abc")).join().expect("the lengths are equal");
        assert_eq!(pool.bytes(span(1, 5, 3)), b"abc");
    }

    #[test]
    #[should_panic(expected = "while another thread writes it")]
    fn reading_a_lent_buffer_panics() {
        let mut pool = pool();
        let _lent = pool.lend(span(0, 0, 1));
        pool.bytes(span(0, 8, 1));
    }

    #[test]
    fn readers_share_and_end() {
        let mut pool = pool();
        pool.begin_read(span(0, 0, 1));
        pool.begin_read(span(0, 0, 2));
        assert_eq!(pool.bytes(span(0, 0, 1)), [0]);
        pool.end_read(span(0, 0, 1));
        pool.end_read(span(0, 0, 2));
        pool.bytes_mut(span(0, 0, 1))[0] = 1;
    }
}
