//! A source in memory. It is the simplest [`Provider`], and lets tests run the data path without a source descriptor.
use std::fmt;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dwcp_abi::wire::PAGE_BYTES;
use dwcp_engine::ZERO_CHUNK;
use nix::errno::Errno;

use super::provider::Provider;
use super::read_at::ReadAt;
use super::stamp::FileStamp;

/// Bytes whose pages of zeros are holes. The mtime in seconds is the number of the version, from 1.
pub struct MemoryProvider(Mutex<Version>);

struct Version {
    number: i64,
    bytes: Vec<u8>,
}

impl MemoryProvider {
    /// Creates the first version.
    #[must_use]
    pub const fn new(bytes: Vec<u8>) -> Self {
        Self(Mutex::new(Version { number: 1, bytes }))
    }

    /// Creates the next version.
    pub fn replace(&self, bytes: Vec<u8>) {
        let mut version = self.lock();
        *version = Version { number: version.number + 1, bytes };
    }

    fn lock(&self) -> MutexGuard<'_, Version> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReadAt for MemoryProvider {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
        let version = self.lock();
        let rest = version.bytes.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }
}

impl Provider for MemoryProvider {
    fn stamp(&self) -> Result<FileStamp, Errno> {
        let version = self.lock();
        let time = (version.number, 0);
        Ok(FileStamp { device: 0, inode: 0, size: version.bytes.len() as i64, mtime: time, ctime: time })
    }

    fn next_data(&self, offset: u64) -> Option<Range<u64>> {
        let version = self.lock();
        let mut pages = version.bytes.get(offset as usize..)?.chunks(PAGE_BYTES);
        let zero_pages = pages.position(|page| !ZERO_CHUNK.starts_with(page))?;
        let start = offset + (zero_pages * PAGE_BYTES) as u64;
        Some(start..start + PAGE_BYTES as u64)
    }
}

impl fmt::Debug for MemoryProvider {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("MemoryProvider").finish_non_exhaustive()
    }
}
