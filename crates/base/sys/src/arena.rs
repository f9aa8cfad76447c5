//! An append-only buffer whose finished parts other threads read while it grows. Its blocks return to a pool and are
//! reused as they are, whereas the safe interface of `bytes::BytesMut` would zero them before each read(2).
#![expect(unsafe_code, reason = "one block has a writer and readers at the same time, in separate ranges")]

use std::cell::UnsafeCell;
use std::fmt;
use std::ops::{Deref, Range};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Free blocks of one size.
#[derive(Debug)]
pub struct BlockPool {
    block_bytes: usize,
    free_max: usize,
    free: Mutex<Vec<Memory>>,
}

/// The writer. The default one has no pool, and allocates only as much as each caller asks for.
#[derive(Debug, Default)]
pub struct Arena {
    pool: Option<Arc<BlockPool>>,
    block: Option<Arc<Block>>,
    /// The bytes of `block` below this offset belong to slices, and the others to this writer alone.
    frozen: usize,
}

/// Immutable bytes of an arena. They keep their whole block allocated.
#[derive(Debug, Clone)]
pub struct Slice {
    block: Arc<Block>,
    range: Range<usize>,
}

#[derive(Debug)]
struct Block {
    memory: Memory,
    pool: Option<Arc<BlockPool>>,
}

#[derive(Default)]
struct Memory(Box<[UnsafeCell<u8>]>);

// SAFETY: a byte is written only through the one `Arena` of its block, and only before a `Slice` covers it.
unsafe impl Sync for Memory {}

impl BlockPool {
    /// A pool that keeps up to `free_max` unused blocks.
    #[must_use]
    pub fn new(block_bytes: usize, free_max: usize) -> Self {
        Self { block_bytes, free_max, free: Mutex::new(Vec::with_capacity(free_max)) }
    }

    fn take(&self) -> Memory {
        let reused = self.free().pop();
        reused.unwrap_or_else(|| Memory::new(self.block_bytes))
    }

    fn free(&self) -> MutexGuard<'_, Vec<Memory>> {
        self.free.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Arena {
    /// An arena that takes its blocks from a pool.
    #[must_use]
    pub fn new(pool: Arc<BlockPool>) -> Self {
        Self { pool: Some(pool), block: None, frozen: 0 }
    }

    /// The next `length` bytes, which may hold old data. What the caller writes stays there for a later call that asks
    /// for no more.
    pub fn spare(&mut self, length: usize) -> &mut [u8] {
        let (block, range) = self.reserve(length);
        let cells = &block.memory.0[range];
        // SAFETY: the cells are initialised, no slice covers them, and `&mut self` excludes every other writer.
        unsafe { std::slice::from_raw_parts_mut(UnsafeCell::raw_get(cells.as_ptr()), cells.len()) }
    }

    /// Makes the bytes immutable that [`Arena::spare`] would return.
    pub fn freeze(&mut self, length: usize) -> Slice {
        let (block, range) = self.reserve(length);
        let block = Arc::clone(block);
        self.frozen = range.end;
        Slice { block, range }
    }

    /// Discards the spare bytes, unless they are in a pooled block that later slices will fill.
    pub fn shrink(&mut self) {
        if self.block.take_if(|block| block.pool.is_none()).is_some() {
            self.frozen = 0;
        }
    }

    fn reserve(&mut self, length: usize) -> (&Arc<Block>, Range<usize>) {
        if self.block.take_if(|block| block.memory.0.len() - self.frozen < length).is_some() {
            self.frozen = 0;
        }
        let block = self.block.get_or_insert_with(|| {
            let pool = self.pool.clone().filter(|pool| length <= pool.block_bytes);
            let memory = pool.as_deref().map_or_else(|| Memory::new(length), BlockPool::take);
            Arc::new(Block { memory, pool })
        });
        (block, self.frozen..self.frozen + length)
    }
}

impl Slice {
    /// Extends this slice by `next` if that directly follows it in memory. Returns whether it does.
    pub fn join(&mut self, next: &Self) -> bool {
        let is_adjacent = Arc::ptr_eq(&self.block, &next.block) && self.range.end == next.range.start;
        if is_adjacent {
            self.range.end = next.range.end;
        }
        is_adjacent
    }
}

impl Deref for Slice {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let cells = &self.block.memory.0[self.range.clone()];
        // SAFETY: the cells are initialised and frozen, and the block is reused only after its last slice is dropped.
        unsafe { std::slice::from_raw_parts(cells.as_ptr().cast(), cells.len()) }
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        let Some(pool) = &self.pool else { return };
        let mut free = pool.free();
        if free.len() < pool.free_max {
            free.push(std::mem::take(&mut self.memory));
        }
    }
}

impl Memory {
    fn new(length: usize) -> Self {
        let bytes = Box::into_raw(vec![0_u8; length].into_boxed_slice());
        // SAFETY: the pointer comes from a box, and `UnsafeCell<u8>` has the layout of `u8`.
        Self(unsafe { Box::from_raw(bytes as *mut [UnsafeCell<u8>]) })
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(arena: &mut Arena, bytes: &[u8]) -> Slice {
        arena.spare(bytes.len()).copy_from_slice(bytes);
        arena.freeze(bytes.len())
    }

    #[test]
    fn only_adjacent_slices_of_one_block_are_joined() {
        let mut arena = Arena::new(Arc::new(BlockPool::new(6, 1)));
        let [mut first, second, third, _, other] =
            [b"ab", b"cd", b"ef", b"gh", b"ij"].map(|bytes| push(&mut arena, bytes));
        assert!(!first.join(&third) && !first.join(&other));
        assert!(first.join(&second));
        assert_eq!(&*first, b"abcd");
        assert_eq!(&*push(&mut arena, b"longer than a block"), b"longer than a block");
    }

    #[test]
    fn a_block_is_reused_unchanged_after_its_last_slice_is_dropped() {
        let mut arena = Arena::new(Arc::new(BlockPool::new(2, 1)));
        let first = push(&mut arena, b"ab");
        let _second = push(&mut arena, b"cd");
        assert_eq!(&*first, b"ab");
        drop(first);
        assert_eq!(arena.spare(2), b"ab");
    }
}
