//! Counts the downloads that the daemon of a mounted object store would make. It starts one at the first read of an open
//! file, and another at each read that does not continue the previous one.
use std::collections::BTreeMap;
use std::ops::Range;

use super::Mock;

/// What has been read from a mock.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Downloaded {
    /// The number of downloads.
    pub count: usize,
    /// The bytes that the kernel has requested. A real daemon also reads ahead in each download.
    pub bytes: usize,
}

#[derive(Default)]
pub(super) struct Downloads {
    last_handle: u64,
    /// The end of the last read, by file handle.
    positions: BTreeMap<u64, usize>,
    total: Downloaded,
}

impl Mock {
    /// The downloads since the previous call.
    #[must_use]
    pub fn take_downloads(&self) -> Downloaded {
        std::mem::take(&mut self.state.lock().unwrap().downloads.total)
    }
}

impl Downloads {
    /// Returns a new file handle.
    pub(super) const fn open(&mut self) -> u64 {
        self.last_handle += 1;
        self.last_handle
    }

    pub(super) fn record_read(&mut self, handle: u64, range: Range<usize>) {
        if self.positions.insert(handle, range.end) != Some(range.start) {
            self.total.count += 1;
        }
        self.total.bytes += range.len();
    }
}
