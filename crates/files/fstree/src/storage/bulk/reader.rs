//! Reads a source without filling the page cache. Cached ranges come from the cache, and the others directly from the
//! disk. If they must pass through the cache, they are evicted afterwards.
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use dwcp_sys::file_ring::{self, Access};
use dwcp_sys::fs::read_full;
use dwcp_sys::payload_counters::DIRECT_READ;
use nix::errno::Errno;

use super::BYTES_MIN;
use super::direct::{DirectFile, suits};
use super::trial::Direction;
use crate::storage::drop_behind::DropBehind;
use crate::storage::read_order::ReadOrder;

/// The reader of one file or block device. Several threads may use it at the same time.
#[derive(Debug)]
pub(crate) struct BulkReader {
    pages: DropBehind<Arc<OwnedFd>>,
    /// It is opened at the first range that is not cached.
    direct: OnceLock<Option<DirectFile>>,
    /// Only a file on an object store has one.
    order: Option<ReadOrder>,
}

/// How a caller that must not block reads a range.
#[derive(Debug, Clone, Copy)]
pub enum ReadMethod<'a> {
    /// On another thread, with [`crate::Content::read_bulk`].
    Blocking,
    /// From this descriptor, through the page cache.
    Buffered(&'a OwnedFd),
    /// From this descriptor. If that fails, a blocking read finds out whether the page cache is needed.
    Direct(&'a OwnedFd),
}

impl BulkReader {
    /// This call can block.
    #[must_use]
    pub(crate) fn new(file: Arc<OwnedFd>) -> Self {
        let pages = DropBehind::new(file);
        if pages.is_on_object_store() {
            let order = Some(ReadOrder::default());
            return Self { pages: pages.for_distant_reads(), direct: OnceLock::new(), order };
        }
        Self { pages, direct: OnceLock::new(), order: None }
    }

    pub(crate) const fn is_on_object_store(&self) -> bool {
        self.order.is_some()
    }

    /// Call this after dropping the file's pages.
    pub(crate) fn restart(&self) {
        if let Some(order) = &self.order {
            order.restart();
        }
    }

    /// Fills a buffer through the page cache.
    ///
    /// # Errors
    /// The system's error.
    pub(crate) fn read_buffered(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
        let read = |buffer: &mut [u8], offset| {
            self.pages.prepare(offset, buffer.len());
            read_full(self.pages.file(), buffer, offset)
        };
        match &self.order {
            Some(order) => order.read(buffer, offset, read),
            None => read(buffer, offset),
        }
    }

    pub(crate) const fn pages(&self) -> &DropBehind<Arc<OwnedFd>> {
        &self.pages
    }

    /// Fills each buffer from its offset, with the direct reads in flight together. Returns the total number of bytes,
    /// which is short only if the file ends.
    ///
    /// # Errors
    /// The system's error.
    pub(crate) fn read_all(&self, reads: &mut [(u64, &mut [u8])]) -> Result<usize, Errno> {
        if self.is_on_object_store() {
            return reads.iter_mut().map(|(offset, buffer)| self.read_buffered(buffer, *offset)).sum();
        }
        let mut is_cold = false;
        for (offset, buffer) in &*reads {
            self.pages.prepare(*offset, buffer.len());
            is_cold |= self.is_cold(*offset);
        }
        let file = self.pages.file();
        let open = || self.direct.get_or_init(|| DirectFile::open(file, Direction::Read)).as_ref();
        let direct = is_cold.then(open).flatten();
        let enabled = direct.filter(|direct| direct.is_enabled());
        let started = Instant::now();
        let mut total = 0;
        if let Some(direct) = enabled {
            let suited = reads.iter_mut().filter(|(offset, buffer)| suits(*offset, buffer));
            file_ring::run(
                direct.fd.as_fd(),
                suited.map(|(offset, buffer)| Access::Read(*offset, buffer)),
                |access, result| {
                    let Access::Read(offset, buffer) = access else {
                        unreachable!("only reads were submitted")
                    };
                    let count = direct.moved(result)?;
                    DIRECT_READ.add(count);
                    total += count + read_full(file, &mut buffer[count..], offset + count as u64)?;
                    Ok::<(), Errno>(())
                },
            )?;
        }
        for (offset, buffer) in reads {
            if enabled.is_none() || !suits(*offset, buffer) {
                total += read_full(file, buffer, *offset)?;
            }
        }
        if let Some(direct) = direct {
            direct.trial.record(total, started, Instant::now());
        }
        Ok(total)
    }

    /// Chooses how to fill a buffer from this offset. It neither locks nor blocks.
    #[must_use]
    pub(crate) fn method(&self, buffer: &[u8], offset: u64) -> ReadMethod<'_> {
        if !self.pages.is_prepared(offset) {
            return ReadMethod::Blocking;
        }
        if !self.is_cold(offset) {
            return ReadMethod::Buffered(self.pages.file());
        }
        match self.direct.get() {
            // Opening the descriptor may block.
            None => ReadMethod::Blocking,
            Some(Some(direct)) if direct.is_enabled() && suits(offset, buffer) => {
                ReadMethod::Direct(&direct.fd)
            }
            Some(_) => ReadMethod::Buffered(self.pages.file()),
        }
    }

    /// Records a read that the caller has made itself, as [`BulkReader::method`] advised. It does not block.
    pub(crate) fn record(&self, offset: u64, length: usize, started: Instant, now: Instant) {
        if let Some(Some(direct)) = self.direct.get()
            && self.is_cold(offset)
        {
            direct.trial.record(length, started, now);
        }
    }

    fn is_cold(&self, offset: u64) -> bool {
        self.pages.size() >= BYTES_MIN && self.pages.is_cold(offset)
    }
}
