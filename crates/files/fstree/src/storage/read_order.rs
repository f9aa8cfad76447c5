//! Reads a file on a mounted object store from its start to its end, whatever the order of the requests.
//!
//! The mount's daemon serves an open file from one download, and reads megabytes ahead in it. At each jump, it discards
//! that data and starts another download. Workers and threads request ranges that are megabytes apart, so a request that
//! is ahead first reads the gap before it. The gap's own readers then find their data in the page cache.
use std::ops::Range;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;

/// The position of one open file's download. Several threads may use it at the same time.
#[derive(Debug, Default)]
pub(super) struct ReadOrder {
    state: Mutex<State>,
    read_ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The bytes that were read last, without a jump. They are assumed to be in the page cache.
    cached: Range<u64>,
    /// A thread is reading from the download.
    is_busy: bool,
}

impl ReadOrder {
    /// Fills a buffer with `read`, which reads through the page cache and is short only at the end of the file.
    pub(super) fn read(
        &self,
        buffer: &mut [u8],
        offset: u64,
        read: impl Fn(&mut [u8], u64) -> Result<usize, Errno>,
    ) -> Result<usize, Errno> {
        let end = offset + buffer.len() as u64;
        let contains_request = |state: &State| state.cached.start <= offset && end <= state.cached.end;
        let mut fills_gap = !buffer.is_empty();
        loop {
            let waits = |state: &mut State| state.is_busy && !contains_request(state);
            let state = self.read_ended.wait_while(self.lock(), waits);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            if contains_request(&state) {
                drop(state);
                return read(buffer, offset);
            }
            let gap = if fills_gap { state.gap_before(offset) } else { None };
            state.is_busy = true;
            drop(state);
            let Some(gap) = gap else {
                let result = read(buffer, offset);
                self.end_read(offset, result.unwrap_or(0));
                return result;
            };
            // The gap is read in steps, so that each of its readers continues as soon as its own data is there.
            let length = (gap.end - gap.start).min(buffer.len() as u64) as usize;
            let count = read(&mut buffer[..length], gap.start).unwrap_or(0);
            self.end_read(gap.start, count);
            // If the gap has an error or the file ends in it, the read of the request decides the result.
            fills_gap = count == length;
        }
    }

    /// Call this after dropping the file's pages.
    pub(super) fn restart(&self) {
        self.lock().cached = 0..0;
    }

    fn end_read(&self, offset: u64, count: usize) {
        let mut state = self.lock();
        state.record(offset..offset + count as u64);
        state.is_busy = false;
        self.read_ended.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// The range to read before a request. There is none if the request continues the download, or needs a new one.
    fn gap_before(&self, offset: u64) -> Option<Range<u64>> {
        // A reader that starts far into a file, as after an interruption, does not need its beginning.
        let gap_bytes_max = if self.cached.is_empty() { FIRST_GAP_BYTES_MAX } else { GAP_BYTES_MAX };
        let gap = self.cached.end..offset;
        (!gap.is_empty() && gap.end - gap.start <= gap_bytes_max).then_some(gap)
    }

    fn record(&mut self, read: Range<u64>) {
        if (self.cached.start..=self.cached.end).contains(&read.start) {
            self.cached.end = self.cached.end.max(read.end);
            self.cached.start = self.cached.start.max(self.cached.end.saturating_sub(CACHED_BYTES_MAX));
        } else {
            // The daemon has started a new download.
            self.cached = read;
        }
    }
}

/// Each of 16 workers may hold 8 MiB of a file.
const GAP_BYTES_MAX: u64 = 128 << 20;
/// The source of an order starts up to 16 reads of 1 MiB before that of the first MiB.
const FIRST_GAP_BYTES_MAX: u64 = 16 << 20;
/// [`DropBehind::for_distant_reads`](super::drop_behind::DropBehind::for_distant_reads) keeps more than this.
const CACHED_BYTES_MAX: u64 = 256 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The offsets of the reads that these requests of 1 MiB cause, in MiB.
    fn reads(order: &ReadOrder, size_mib: u64, requests: &[u64]) -> Vec<u64> {
        let offsets = Mutex::new(Vec::new());
        let mut buffer = vec![0; MIB as usize];
        for request in requests {
            let result = order.read(&mut buffer, request * MIB, |buffer, offset| {
                offsets.lock().unwrap().push(offset / MIB);
                Ok(if offset < size_mib * MIB { buffer.len() } else { 0 })
            });
            assert_eq!(result, Ok(if *request < size_mib { MIB as usize } else { 0 }));
        }
        offsets.into_inner().unwrap()
    }

    #[test]
    fn a_request_that_is_ahead_reads_the_gap_once() {
        let order = ReadOrder::default();
        assert_eq!(reads(&order, 100, &[2, 1, 5]), [0, 1, 2, 1, 3, 4, 5]);
        order.restart();
        assert_eq!(reads(&order, 100, &[1]), [0, 1]);
    }

    #[test]
    fn a_distant_request_starts_a_new_download() {
        assert_eq!(reads(&ReadOrder::default(), 1000, &[50, 500, 502, 7, 9]), [50, 500, 501, 502, 7, 8, 9]);
    }

    #[test]
    fn a_file_may_end_in_the_gap() {
        assert_eq!(reads(&ReadOrder::default(), 1, &[5]), [0, 1, 5]);
    }
}
