//! Buffers for blocks. They pass between workers and storage threads, and are reused, because the page faults of a new
//! buffer cost more than its hash. The content of an uncompressed block starts at a page boundary, as direct I/O requires.
use std::ops::{Deref, DerefMut};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crossbeam_channel::{Receiver, Sender, bounded};
use dwcp_abi::wire::BLOCK_HEADER_BYTES;
use dwcp_sys::buffers::{BufferMemory, Class, Preference};

/// The bytes of a block or of a manifest segment. Taking and dropping a buffer never waits for another thread.
#[derive(Default)]
pub struct PieceBuffer {
    memory: Memory,
    start: usize,
    length: usize,
    /// The free list to which the memory returns.
    list: Option<&'static FreeList>,
}

enum Memory {
    Heap(Vec<u8>),
    /// The allocator would keep a freed buffer in the arena of one thread, but a mapping returns to the system.
    Mapped(BufferMemory),
}

/// The unused buffers of one size.
struct FreeList {
    capacity: usize,
    free: Receiver<Memory>,
    returns: Sender<Memory>,
}

impl PieceBuffer {
    /// Returns an empty buffer that can grow to this size.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        let list = if bytes >= REUSED_BYTES_MIN {
            FREE_LISTS.iter().find(|list| list.capacity >= bytes)
        } else {
            None
        };
        let Some(list) = list else {
            return Self { memory: Memory::new(bytes), start: 0, length: 0, list: None };
        };
        let memory = list.pop().unwrap_or_else(|| {
            if FREE_BYTES.load(Relaxed) > FREE_BYTES_MAX / 2 {
                // The buffers of an earlier order must make room for those of this size.
                FREE_LISTS.iter().for_each(|other| drop(other.pop()));
            }
            Memory::new(list.capacity + PAGE_BYTES)
        });
        let start = (memory.bytes().as_ptr().addr() + CONTENT_START).wrapping_neg() % PAGE_BYTES;
        Self { memory, start, length: 0, list: Some(list) }
    }

    /// Returns a buffer for an uncompressed block with this much content. Its bytes are arbitrary.
    pub(crate) fn for_content(length: usize) -> Self {
        let mut buffer = Self::with_capacity(CONTENT_START + length);
        buffer.set_length(CONTENT_START + length);
        buffer
    }

    /// Added bytes may be those of an earlier block, because clearing them would cost as much as filling them.
    pub fn set_length(&mut self, length: usize) {
        assert!(self.start + length <= self.capacity(), "a block exceeds its buffer");
        self.length = length;
    }

    /// The memory that the buffer holds.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.memory.bytes().len()
    }

    /// Frees the buffers that are not in use.
    pub fn release_unused() {
        for list in &*FREE_LISTS {
            (0..list.free.len()).for_each(|_| drop(list.pop()));
        }
    }

    /// The content of an uncompressed block.
    pub(crate) fn content(&self) -> &[u8] {
        &self[CONTENT_START..]
    }

    pub(crate) fn content_mut(&mut self) -> &mut [u8] {
        &mut self[CONTENT_START..]
    }
}

impl From<Vec<u8>> for PieceBuffer {
    fn from(memory: Vec<u8>) -> Self {
        Self { start: 0, length: memory.len(), memory: Memory::Heap(memory), list: None }
    }
}

impl Deref for PieceBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory.bytes()[self.start..][..self.length]
    }
}

impl DerefMut for PieceBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory.bytes_mut()[self.start..][..self.length]
    }
}

impl dwcp_fstree::SharedPack for PieceBuffer {
    fn part(&self, index: usize) -> Option<&[u8]> {
        (index == 0).then_some(self)
    }
}

impl std::fmt::Debug for PieceBuffer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "PieceBuffer({} bytes)", self.length)
    }
}

impl Drop for PieceBuffer {
    fn drop(&mut self) {
        let Some(list) = self.list else { return };
        let has_room = FREE_BYTES.fetch_add(list.capacity, Relaxed) < FREE_BYTES_MAX;
        if !has_room || list.returns.try_send(std::mem::take(&mut self.memory)).is_err() {
            FREE_BYTES.fetch_sub(list.capacity, Relaxed);
        }
    }
}

impl Memory {
    fn new(bytes: usize) -> Self {
        let map =
            || BufferMemory::allocate(Class { count: 1, bytes: bytes as u32 }, Preference::Never).ok()?.pop();
        (bytes >= MAPPED_BYTES_MIN)
            .then(map)
            .flatten()
            .map_or_else(|| Self::Heap(vec![0; bytes]), Self::Mapped)
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Mapped(bytes) => bytes,
        }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Mapped(bytes) => bytes,
        }
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::Heap(Vec::new())
    }
}

impl FreeList {
    fn new(content_bytes: usize) -> Self {
        let (returns, free) = bounded(FREE_BYTES_MAX / content_bytes);
        Self { capacity: content_bytes + HEADERS_BYTES, free, returns }
    }

    fn pop(&self) -> Option<Memory> {
        let memory = self.free.try_recv().ok()?;
        FREE_BYTES.fetch_sub(self.capacity, Relaxed);
        Some(memory)
    }
}

/// One list for each size of a piece, which is a power of two from 32 KiB to 1 MiB.
static FREE_LISTS: LazyLock<[FreeList; 6]> =
    LazyLock::new(|| std::array::from_fn(|index| FreeList::new((2 * REUSED_BYTES_MIN) << index)));
/// The size of all lists. Relaxed is enough, because it guards no data.
static FREE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// An uncompressed block starts with one byte for its encoding, and a header.
pub(crate) const CONTENT_START: usize = 1 + BLOCK_HEADER_BYTES;
const FREE_BYTES_MAX: usize = 32 << 20;
const HEADERS_BYTES: usize = 2048;
/// Smaller buffers would need thousands of mappings.
const MAPPED_BYTES_MIN: usize = 128 << 10;
const PAGE_BYTES: usize = 4096;
/// The allocator handles smaller items well.
const REUSED_BYTES_MIN: usize = 16 << 10;
