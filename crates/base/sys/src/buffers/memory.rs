//! The memory of a large buffer as a value, so that buffers can change their owner without a copy.
#![expect(unsafe_code, reason = "disjoint slices of a shared mapping")]

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use nix::errno::Errno;

use super::{Class, Mapping, Preference, stride_bytes};

/// The page-aligned memory of one buffer. It has a single owner, like a box.
#[derive(Debug)]
pub struct BufferMemory {
    region: Region,
    offset: usize,
    length: usize,
}

/// The memory of buffers that were allocated together. It stays mapped while this value exists.
#[derive(Clone)]
pub struct Region {
    mapping: Arc<Mapping>,
    length: usize,
}

impl BufferMemory {
    /// Maps zeroed buffers, which take memory when they are first used.
    ///
    /// # Errors
    /// The memory cannot be mapped.
    pub fn allocate(class: Class, hugepages: Preference) -> Result<Vec<Self>, Errno> {
        let length = class.count as usize * stride_bytes(class);
        let mapping = Mapping::partly_ready(length, 0, hugepages)?;
        Ok(Region::divide(mapping, class).1)
    }

    /// The region that contains this buffer.
    #[must_use]
    pub fn region(&self) -> Region {
        self.region.clone()
    }

    pub(super) fn start(&self) -> *mut u8 {
        self.region.start().wrapping_add(self.offset)
    }

    /// The length. Unlike `len`, it creates no reference to bytes that the kernel may be writing.
    pub(super) const fn length(&self) -> usize {
        self.length
    }
}

impl Deref for BufferMemory {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the range is initialised, stays mapped, and belongs to this value alone. A pool, which lends it to
        // others, never dereferences it.
        unsafe { std::slice::from_raw_parts(self.start(), self.length) }
    }
}

impl DerefMut for BufferMemory {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`; `&mut self` excludes other references.
        unsafe { std::slice::from_raw_parts_mut(self.start(), self.length) }
    }
}

impl Region {
    /// Divides the start of a mapping into buffers.
    pub(super) fn divide(mapping: Mapping, class: Class) -> (Self, Vec<BufferMemory>) {
        let stride = stride_bytes(class);
        let length = class.count as usize * stride;
        assert!(length <= mapping.length(), "the buffers exceed their mapping");
        let region = Self { mapping: Arc::new(mapping), length };
        let buffer = |index| BufferMemory {
            region: region.clone(),
            offset: index * stride,
            length: class.bytes as usize,
        };
        let buffers = (0..class.count as usize).map(buffer).collect();
        (region, buffers)
    }

    pub(super) fn mapping(&self) -> &Mapping {
        &self.mapping
    }

    pub(crate) fn start(&self) -> *mut u8 {
        self.mapping.start()
    }

    pub(crate) const fn length(&self) -> usize {
        self.length
    }

    pub(crate) fn contains(&self, address: *const u8) -> bool {
        address.addr().wrapping_sub(self.start().addr()) < self.length
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Region({} bytes)", self.length)
    }
}
