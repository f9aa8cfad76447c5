//! Per-stage latency traces of a worker's most recent timed chunks. The worker writes them a few times per second, and
//! control reads them. The stages of a chunk are consecutive, so they add up to its total time.
//!
//! ```text
//! word 0          chunks timed since the worker started; the newest TRACES_MAX of them follow
//!      1 … 1536   12 words per chunk, chunk number N in slot N mod TRACES_MAX:
//!                 0  bit 0: received (else sent) · bit 1: the peer owns the job
//!                 1  CRC-32C of the peer's name
//!                 2  job
//!                 3  end time, in nanoseconds of the monotonic clock
//!                 4  uncompressed bytes
//!                 5  … 11  nanoseconds of each stage, in the order of SENT_STAGES or RECEIVED_STAGES
//! ```
use super::atomic::Memory;
use super::seqlock::{PAGE_HEADER_BYTES, PageError, PageReader, PageWriter};

/// Stages of a chunk that is sent.
pub const SENT_STAGES: [&str; 6] = ["read", "hash", "queue", "code", "socket", "acknowledgement"];
/// Stages of a chunk that is received.
pub const RECEIVED_STAGES: [&str; 7] = ["buffer", "receive", "check", "decode", "place", "hash", "write"];

/// Maximum number of stages of a chunk.
pub const TRACE_STAGES_MAX: usize = 7;
/// Chunks that the page holds.
pub const TRACES_MAX: usize = 128;

/// One timed chunk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TraceRecord {
    /// The chunk was received, not sent.
    pub received: bool,
    /// The peer assigned the job ID.
    pub foreign: bool,
    /// [`crate::wire::checksum`] of the peer's name. The name itself would not fit in the record.
    pub peer_crc: u32,
    /// The job ID.
    pub job: u64,
    /// When its last stage ended, in nanoseconds of the monotonic clock.
    pub ended_ns: u64,
    /// The chunk's uncompressed size.
    pub bytes: u64,
    /// Nanoseconds of each stage; unused entries are 0.
    pub stages_ns: [u64; TRACE_STAGES_MAX],
}

/// A worker's private copy of its traces.
#[derive(Debug)]
pub struct TraceBuffer {
    words: [u64; WORDS],
}

impl Default for TraceBuffer {
    fn default() -> Self {
        Self { words: [0; WORDS] }
    }
}

impl TraceBuffer {
    /// Adds a chunk in place of the oldest.
    pub fn add(&mut self, record: &TraceRecord) {
        let offset = HEAD_WORDS + self.words[0] as usize % TRACES_MAX * RECORD_WORDS;
        let words = &mut self.words[offset..offset + RECORD_WORDS];
        words[0] = u64::from(record.received) | u64::from(record.foreign) << 1;
        words[1] = u64::from(record.peer_crc);
        words[2..5].copy_from_slice(&[record.job, record.ended_ns, record.bytes]);
        words[5..].copy_from_slice(&record.stages_ns);
        self.words[0] += 1;
    }
}

/// The worker's writer.
#[derive(Debug)]
pub struct TracesWriter<M> {
    page: PageWriter<M>,
}

impl<M: Memory> TracesWriter<M> {
    /// Becomes the page's only writer.
    #[must_use]
    pub fn attach(memory: M) -> Self {
        Self { page: PageWriter::attach(memory) }
    }

    /// Publishes the traces atomically.
    pub fn publish(&mut self, traces: &TraceBuffer) {
        self.page.publish(&traces.words);
    }
}

/// One consistent copy of the page. 12 KiB.
#[derive(Debug, Clone)]
pub struct Traces {
    words: [u64; WORDS],
}

impl Traces {
    /// Reads the page.
    ///
    /// # Errors
    /// Any [`PageError`].
    pub fn read<M: Memory>(memory: M) -> Result<Self, PageError> {
        let mut words = [0; WORDS];
        PageReader::attach(memory).read(&mut words)?;
        Ok(Self { words })
    }

    /// Chunks that were timed since the worker started.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.words[0]
    }

    /// The traces, in no particular order. The values come from the dataplane and are not validated.
    pub fn iter(&self) -> impl Iterator<Item = TraceRecord> {
        let count = usize::try_from(self.words[0]).unwrap_or(usize::MAX).min(TRACES_MAX);
        self.words[HEAD_WORDS..].chunks_exact(RECORD_WORDS).take(count).map(decode)
    }
}

fn decode(words: &[u64]) -> TraceRecord {
    let mut stages_ns = [0; TRACE_STAGES_MAX];
    stages_ns.copy_from_slice(&words[5..RECORD_WORDS]);
    TraceRecord {
        received: words[0] & 1 != 0,
        foreign: words[0] & 2 != 0,
        peer_crc: words[1] as u32,
        job: words[2],
        ended_ns: words[3],
        bytes: words[4],
        stages_ns,
    }
}

const HEAD_WORDS: usize = 1;
const RECORD_WORDS: usize = 5 + TRACE_STAGES_MAX;
const WORDS: usize = HEAD_WORDS + TRACES_MAX * RECORD_WORDS;

/// Size of the page in bytes.
pub const TRACES_PAGE_BYTES: usize = PAGE_HEADER_BYTES + WORDS * 8;

const _: () = assert!(TRACES_PAGE_BYTES == 12_360);
const _: () = assert!(SENT_STAGES.len() <= TRACE_STAGES_MAX && RECEIVED_STAGES.len() <= TRACE_STAGES_MAX);

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::shm::{AtomicU64, Ordering};
    use std::vec::Vec;

    fn record(number: u64) -> TraceRecord {
        TraceRecord {
            received: number.is_multiple_of(2),
            foreign: number.is_multiple_of(3),
            peer_crc: u32::MAX - number as u32,
            job: number + 1,
            ended_ns: number + 2,
            bytes: number + 3,
            stages_ns: core::array::from_fn(|index| number * 10 + index as u64),
        }
    }

    #[test]
    fn the_newest_traces_are_kept() {
        let words: Vec<_> = (0..TRACES_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
        assert_eq!(Traces::read(&words[..]).unwrap().iter().count(), 0);
        let mut traces = TraceBuffer::default();
        let count = TRACES_MAX as u64 + 5;
        (0..3).for_each(|number| traces.add(&record(number)));
        TracesWriter::attach(&words[..]).publish(&traces);
        assert!(Traces::read(&words[..]).unwrap().iter().eq((0..3).map(record)));

        (3..count).for_each(|number| traces.add(&record(number)));
        TracesWriter::attach(&words[..]).publish(&traces);
        let read = Traces::read(&words[..]).unwrap();
        assert_eq!(read.total(), count);
        let mut numbers: Vec<u64> = read.iter().map(|read| read.job - 1).collect();
        numbers.sort_unstable();
        assert!(numbers.iter().copied().eq(5..count));
        assert!(read.iter().all(|read| read == record(read.job - 1)));
    }

    #[test]
    fn corrupt_count_does_not_read_beyond_the_page() {
        let words: Vec<_> = (0..TRACES_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
        words[PAGE_HEADER_BYTES / 8].store(u64::MAX, Ordering::Relaxed);
        assert_eq!(Traces::read(&words[..]).unwrap().iter().count(), TRACES_MAX);
    }
}
