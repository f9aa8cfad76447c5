//! Bytes of a buffer that another thread reads or fills. Only `Pool` creates them. It refuses conflicting accesses and
//! keeps the memory mapped until they are dropped.
#![expect(unsafe_code, reason = "a slice that outlives the borrow of its pool")]

use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::sync::Arc;

/// Read access to bytes of a large buffer, for any thread. Writing to the buffer panics until this is dropped.
#[derive(Debug)]
pub struct SharedBytes {
    start: NonNull<u8>,
    length: usize,
    /// Shows the pool that the buffer is still being read.
    _reader: Arc<()>,
}

impl SharedBytes {
    /// # Safety
    /// The bytes must stay valid and unchanged until `reader` is dropped.
    pub(super) unsafe fn new(bytes: &[u8], reader: Arc<()>) -> Self {
        Self { start: NonNull::from(bytes).cast(), length: bytes.len(), _reader: reader }
    }
}

impl Deref for SharedBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: by the contract of `new`, the bytes are valid and unchanged while `_reader` exists.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.length) }
    }
}

// SAFETY: the bytes are not tied to a thread and are immutable while this value exists.
unsafe impl Send for SharedBytes {}
// SAFETY: a shared reference allows only reading those bytes.
unsafe impl Sync for SharedBytes {}

/// Exclusive access to bytes of a large buffer, for any thread. Every other use of the buffer panics until this is
/// dropped.
#[derive(Debug)]
pub struct LentBytes {
    bytes: NonNull<[u8]>,
    /// Shows the pool that the buffer is still lent.
    _writer: Arc<()>,
}

impl LentBytes {
    /// # Safety
    /// The bytes must be initialised and stay valid, and nothing else may access them, until `writer` is dropped.
    pub(super) unsafe fn new(bytes: NonNull<[u8]>, writer: Arc<()>) -> Self {
        Self { bytes, _writer: writer }
    }
}

impl Deref for LentBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: by the contract of `new`, the bytes are valid and only reachable through `self`.
        unsafe { self.bytes.as_ref() }
    }
}

impl DerefMut for LentBytes {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`; `&mut self` excludes other references.
        unsafe { self.bytes.as_mut() }
    }
}

// SAFETY: the bytes belong to no thread, and only the holder of this value accesses them.
unsafe impl Send for LentBytes {}
