//! Caches the CRC-32C of the data in each large buffer. Both the frame and the object's digest may need it, and the
//! data is read only once.
use dwcp_engine::BufferId as Large;
use dwcp_sys::checksum::crc32c;
use dwcp_sys::proactor::Span;

/// For each large buffer, the length of its data and the checksum, if it has been computed.
#[derive(Default)]
pub(super) struct Checksums(Vec<Option<(u32, u32)>>);

impl Checksums {
    pub(super) fn new(buffers: usize) -> Self {
        Self(vec![None; buffers])
    }

    /// Returns the checksum of a buffer's data, computing it if necessary.
    pub(super) fn of(&mut self, data: Span, bytes: &[u8]) -> u32 {
        self.cached(data).unwrap_or_else(|| {
            let found = crc32c(bytes);
            self.0[data.buffer.0 as usize] = Some((data.length, found));
            found
        })
    }

    /// Stores a checksum that another worker has computed from the same memory.
    pub(super) fn adopt(&mut self, data: Span, checksum: u32) {
        self.0[data.buffer.0 as usize] = Some((data.length, checksum));
    }

    /// Returns the checksum only if it is cached.
    pub(super) fn cached(&self, data: Span) -> Option<u32> {
        let (length, cached) = self.0[data.buffer.0 as usize]?;
        (length == data.length).then_some(cached)
    }

    /// Invalidates the checksum, because the buffer's contents have changed.
    pub(super) fn invalidate(&mut self, buffer: Large) {
        self.0[buffer.0 as usize] = None;
    }
}
