//! Statistics of one worker. The worker counts in its own [`WorkerFigures`] and publishes them once per turn; control
//! reads a [`WorkerSnapshot`] when somebody asks. Every value read is hostile: it is a number and nothing else.
//!
//! ```text
//! word  0 … 63   counters, by WorkerCounter
//!      64        send latency: observations
//!      65        send latency: sum in nanoseconds
//!      66 … 97   send latency: observations per bucket, not cumulative; above the last bound = word 64 - their sum
//!      98 … 125  per Algorithm: blocks, their plain bytes, the bytes made of them, nanoseconds
//! ```
use super::atomic::Memory;
use super::counters::counters;
use super::page::{PAGE_HEADER_BYTES, PageError, PageReader, PageWriter};
use crate::codec::codes;
use crate::wire::BlockCodec;

counters! {
    /// The figures of a worker.
    pub enum WorkerCounter {
        /// Lanes open now.
        Lanes = 0, "lanes", Level;
        /// Bytes handed to sockets, frames and encryption included.
        BytesSent = 1, "bytes_sent", Total;
        /// Bytes taken from sockets, frames and encryption included.
        BytesReceived = 2, "bytes_received", Total;
        /// Chunks sent, repeats included.
        ChunksSent = 3, "chunks_sent", Total;
        /// Chunks received, repeats included.
        ChunksReceived = 4, "chunks_received", Total;
        /// Frames of any kind sent.
        FramesSent = 5, "frames_sent", Total;
        /// Frames of any kind received.
        FramesReceived = 6, "frames_received", Total;
        /// Time spent working rather than waiting, in nanoseconds.
        BusyNs = 7, "busy_ns", Total;
        /// Completions reaped from the ring of the kernel.
        Completions = 8, "completions", Total;
        /// Times that the kernel's submission queue was full.
        QueueFull = 9, "queue_full", Total;
        /// Operations submitted to the kernel.
        Submissions = 10, "submissions", Total;
        /// Lanes that came up.
        LanesOpened = 11, "lanes_opened", Total;
        /// Lanes that were lost by an error.
        LanesLost = 12, "lanes_lost", Total;
        /// Chunks whose checksum did not match.
        CrcFailures = 13, "crc_failures", Total;
        /// Frames that broke the protocol; each costs its lane.
        ProtocolErrors = 14, "protocol_errors", Total;
        /// Chunks and packs that had to be sent again, since their lane was lost.
        ChunksResent = 15, "chunks_resent", Total;
        /// Bytes that had to be sent again, frames included.
        BytesResent = 16, "bytes_resent", Total;
        /// Plain bytes that the receiver acknowledged.
        PlainBytesSent = 17, "plain_bytes_sent", Total;
        /// Plain bytes received and written.
        PlainBytesReceived = 18, "plain_bytes_received", Total;
        /// Objects that are complete at the receiver.
        ObjectsSent = 19, "objects_sent", Total;
        /// Objects received, verified and durable.
        ObjectsReceived = 20, "objects_received", Total;
        /// Objects and packs whose digest did not match.
        IntegrityFailures = 21, "integrity_failures", Total;
        /// Jobs that run now.
        JobsActive = 22, "jobs_active", Level;
        /// Jobs that ended well.
        JobsDone = 23, "jobs_done", Total;
        /// Attempts of jobs that failed, wholly or in part, or were interrupted by anything but the operator.
        JobsFailed = 24, "jobs_failed", Total;
        /// Attempts of jobs that ended, well or not: those of the two before, so that their share can be told.
        Requests = 25, "requests", Total;
        /// Buffers of the pool that are free now.
        BuffersFree = 26, "buffers_free", Level;
        /// When the worker last published, in nanoseconds of the monotonic clock.
        HeartbeatNs = 27, "heartbeat_ns", Level;
        /// Turns of the worker's loop.
        Turns = 28, "turns", Total;
        /// Bytes given to compression.
        CompressBytesIn = 29, "compress_bytes_in", Total;
        /// Bytes that compression made of them.
        CompressBytesOut = 30, "compress_bytes_out", Total;
        /// Times that the command ring held something impossible and was emptied.
        RingResets = 31, "ring_resets", Total;
        /// Events dropped because the event ring was full.
        EventsDropped = 32, "events_dropped", Total;
        /// The core that the worker is pinned to, plus one; 0 = none.
        Core = 33, "core", Level;
        /// Plain bytes of chunks that were sent as differences to what the peer has.
        DeltaBytesIn = 34, "delta_bytes_in", Total;
        /// Bytes of those differences.
        DeltaBytesOut = 35, "delta_bytes_out", Total;
        /// Chunks that could not be made of what is here, and were asked for as they are.
        DeltaChunksUnmade = 36, "delta_chunks_unmade", Total;
        /// Lanes over RDMA queue pairs that stand now.
        RdmaLanes = 37, "rdma_lanes", Level;
        /// Bytes of frames that were sent over queue pairs.
        RdmaBytesSent = 38, "rdma_bytes_sent", Total;
        /// Bytes of frames that came over queue pairs.
        RdmaBytesReceived = 39, "rdma_bytes_received", Total;
        /// Lanes over queue pairs that were lost by an error.
        RdmaLanesLost = 40, "rdma_lanes_lost", Total;
        /// Jobs of peers that run now.
        JobsOfPeers = 41, "jobs_of_peers", Level;
    }
}

codes! {
    /// What became of a chunk or pack that was given to compression.
    pub enum Algorithm: u8 {
        /// It went as it was: nothing made it small enough.
        Raw = 0,
        /// LZ4.
        Lz4 = 1,
        /// Snappy.
        Snappy = 2,
        /// Zstandard.
        Zstd = 3,
        /// Zstandard with a dictionary of files like it.
        Dictionary = 4,
        /// Its differences to what the peer has.
        Delta = 5,
        /// Zstandard after the whole of what the peer has.
        Reference = 6,
    }
}

impl Algorithm {
    /// That of a block which names no dictionary.
    #[must_use]
    pub const fn of(codec: BlockCodec) -> Self {
        match codec {
            BlockCodec::Raw => Self::Raw,
            BlockCodec::Lz4 => Self::Lz4,
            BlockCodec::Snappy => Self::Snappy,
            BlockCodec::Zstd => Self::Zstd,
            BlockCodec::Same | BlockCodec::Delta | BlockCodec::Archive => Self::Delta,
            BlockCodec::Reference => Self::Reference,
        }
    }

    /// Name, as a metric's label value.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Lz4 => "lz4",
            Self::Snappy => "snappy",
            Self::Zstd => "zstd",
            Self::Dictionary => "zstd-dictionary",
            Self::Delta => "delta",
            Self::Reference => "reference",
        }
    }

    const fn first_word(self) -> usize {
        ALGORITHMS_AT + self as usize * ALGORITHM_WORDS
    }
}

/// What an algorithm did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AlgorithmFigures {
    /// Chunks and packs.
    pub blocks: u64,
    /// Their plain bytes.
    pub bytes_in: u64,
    /// Bytes that were made of them.
    pub bytes_out: u64,
    /// How long that took, the choice included, in nanoseconds.
    pub ns: u64,
}

/// What a worker counts in, outside the shared memory.
#[derive(Debug, Clone)]
pub struct WorkerFigures {
    values: [u64; VALUES],
}

impl Default for WorkerFigures {
    fn default() -> Self {
        Self { values: [0; VALUES] }
    }
}

impl WorkerFigures {
    /// Adds to a counter; wraps, as counters do.
    #[inline]
    pub fn add(&mut self, counter: WorkerCounter, amount: u64) {
        let value = &mut self.values[counter.index()];
        *value = value.wrapping_add(amount);
    }

    /// Sets a level, or a total that is counted elsewhere.
    #[inline]
    pub fn set(&mut self, counter: WorkerCounter, value: u64) {
        self.values[counter.index()] = value;
    }

    /// Current value.
    #[must_use]
    pub fn value(&self, counter: WorkerCounter) -> u64 {
        self.values[counter.index()]
    }

    /// Counts what compression did, in all counters of it.
    pub fn compressed(&mut self, algorithm: Algorithm, did: AlgorithmFigures) {
        self.add(WorkerCounter::CompressBytesIn, did.bytes_in);
        self.add(WorkerCounter::CompressBytesOut, did.bytes_out);
        if algorithm == Algorithm::Delta {
            self.add(WorkerCounter::DeltaBytesIn, did.bytes_in);
            self.add(WorkerCounter::DeltaBytesOut, did.bytes_out);
        }
        let amounts = [did.blocks, did.bytes_in, did.bytes_out, did.ns];
        for (value, amount) in self.values[algorithm.first_word()..].iter_mut().zip(amounts) {
            *value = value.wrapping_add(amount);
        }
    }

    /// Counts one send that took so long from queue to completion.
    pub fn observe_send_latency_ns(&mut self, latency_ns: u64) {
        let latency_us = latency_ns.div_ceil(1_000);
        let bucket = LATENCY_BOUNDS_US.partition_point(|bound| *bound < latency_us);
        if bucket < LATENCY_BUCKETS {
            self.values[LATENCY_BUCKETS_AT + bucket] += 1;
        }
        self.values[LATENCY_COUNT_AT] += 1;
        self.values[LATENCY_SUM_AT] = self.values[LATENCY_SUM_AT].wrapping_add(latency_ns);
    }
}

/// The worker's end of its page.
#[derive(Debug)]
pub struct WorkerStatsWriter<M> {
    page: PageWriter<M>,
}

impl<M: Memory> WorkerStatsWriter<M> {
    /// Becomes the page's only writer.
    #[must_use]
    pub fn attach(memory: M) -> Self {
        Self { page: PageWriter::attach(memory) }
    }

    /// Shows the figures to readers, all at once.
    pub fn publish(&mut self, figures: &WorkerFigures) {
        self.page.publish(&figures.values);
    }
}

/// One consistent copy of a worker's figures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerSnapshot {
    values: [u64; VALUES],
}

impl WorkerSnapshot {
    /// Reads a worker's page.
    ///
    /// # Errors
    /// Any [`PageError`].
    pub fn read<M: Memory>(memory: M) -> Result<Self, PageError> {
        let mut values = [0; VALUES];
        PageReader::attach(memory).read(&mut values)?;
        Ok(Self { values })
    }

    /// Value of a counter.
    #[must_use]
    pub fn value(&self, counter: WorkerCounter) -> u64 {
        self.values[counter.index()]
    }

    /// The send latencies.
    #[must_use]
    pub fn send_latency(&self) -> Latency<'_> {
        let count = self.values[LATENCY_COUNT_AT];
        let sum_ns = self.values[LATENCY_SUM_AT];
        Latency { count, sum_ns, buckets: &self.values[LATENCY_BUCKETS_AT..ALGORITHMS_AT] }
    }

    /// What an algorithm did.
    #[must_use]
    pub fn algorithm(&self, algorithm: Algorithm) -> AlgorithmFigures {
        let word = |place| self.values[algorithm.first_word() + place];
        AlgorithmFigures { blocks: word(0), bytes_in: word(1), bytes_out: word(2), ns: word(3) }
    }
}

/// A histogram of latencies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Latency<'a> {
    /// Observations, those above the last bound included.
    pub count: u64,
    /// Their sum in nanoseconds.
    pub sum_ns: u64,
    /// Observations per bucket of [`LATENCY_BOUNDS_US`], not cumulative.
    pub buckets: &'a [u64],
}

/// Upper bounds of the latency buckets in microseconds, each inclusive: factor √2 below 10 ms, at most 2 above, with
/// the thresholds that alerts use (5, 10, 50, 60, 100, 200, 500 ms and 1 s) as exact bounds.
pub const LATENCY_BOUNDS_US: [u64; LATENCY_BUCKETS] = [
    50, 71, 100, 141, 200, 283, 400, 566, 800, 1_131, 1_600, 2_263, 3_200, 4_525, 5_000, 6_400, 9_051,
    10_000, 20_000, 40_000, 50_000, 60_000, 80_000, 100_000, 200_000, 400_000, 500_000, 1_000_000, 2_000_000,
    4_000_000, 8_000_000, 10_000_000,
];

/// Number of latency buckets.
pub const LATENCY_BUCKETS: usize = 32;

/// Room for counters; raising it moves the histogram and is a new version.
pub const WORKER_COUNTERS_MAX: usize = 64;

const LATENCY_COUNT_AT: usize = WORKER_COUNTERS_MAX;
const LATENCY_SUM_AT: usize = LATENCY_COUNT_AT + 1;
const LATENCY_BUCKETS_AT: usize = LATENCY_SUM_AT + 1;
const ALGORITHMS_AT: usize = LATENCY_BUCKETS_AT + LATENCY_BUCKETS;
const ALGORITHM_WORDS: usize = 4;
const VALUES: usize = ALGORITHMS_AT + Algorithm::ALL.len() * ALGORITHM_WORDS;

/// Size of a worker's page in bytes.
pub const WORKER_PAGE_BYTES: usize = PAGE_HEADER_BYTES + VALUES * 8;

const _: () = assert!(WorkerCounter::ALL.len() <= WORKER_COUNTERS_MAX);
const _: () = assert!(WORKER_PAGE_BYTES == 1_072);

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::shm::AtomicU64;
    use std::vec::Vec;

    #[test]
    fn positions_are_the_order_of_declaration_and_names_differ() {
        for (position, counter) in WorkerCounter::ALL.iter().enumerate() {
            assert_eq!(counter.index(), position);
            assert!(!counter.help().is_empty() && counter.help().ends_with('.'));
        }
        let mut names: Vec<_> = WorkerCounter::ALL.iter().map(|counter| counter.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), WorkerCounter::ALL.len());
    }

    #[test]
    fn bounds_grow_by_at_most_two_and_contain_the_thresholds() {
        assert!(LATENCY_BOUNDS_US.windows(2).all(|pair| pair[0] < pair[1] && pair[1] <= 2 * pair[0]));
        for threshold in [50, 5_000, 10_000, 50_000, 60_000, 100_000, 200_000, 500_000, 1_000_000, 10_000_000]
        {
            assert!(LATENCY_BOUNDS_US.contains(&threshold), "{threshold}");
        }
    }

    #[test]
    fn what_a_worker_publishes_is_what_a_reader_gets() {
        let words: Vec<_> = (0..WORKER_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
        let mut figures = WorkerFigures::default();
        figures.add(WorkerCounter::BytesSent, 5);
        figures.add(WorkerCounter::BytesSent, 6);
        figures.set(WorkerCounter::Lanes, 9);
        for latency_ns in [0, 50_000, 50_001, 10_000_000_000, 10_000_000_001, u64::MAX] {
            figures.observe_send_latency_ns(latency_ns);
        }
        for &algorithm in Algorithm::ALL {
            let number = algorithm as u64;
            let (blocks, bytes_in, bytes_out, ns) = (1, 10 + number, number, 100 + number);
            figures.compressed(algorithm, AlgorithmFigures { blocks, bytes_in, bytes_out, ns });
        }
        WorkerStatsWriter::attach(&words[..]).publish(&figures);

        let snapshot = WorkerSnapshot::read(&words[..]).unwrap();
        for &algorithm in Algorithm::ALL {
            let AlgorithmFigures { blocks, bytes_in, bytes_out, ns } = snapshot.algorithm(algorithm);
            let number = algorithm as u64;
            assert_eq!((blocks, bytes_in, bytes_out, ns), (1, 10 + number, number, 100 + number));
        }
        assert_eq!(snapshot.value(WorkerCounter::CompressBytesIn), 7 * 10 + 21);
        assert_eq!(snapshot.value(WorkerCounter::DeltaBytesOut), Algorithm::Delta as u64);
        assert_eq!(snapshot.value(WorkerCounter::BytesSent), 11);
        assert_eq!(snapshot.value(WorkerCounter::Lanes), 9);
        let latency = snapshot.send_latency();
        assert_eq!((latency.count, latency.buckets.len()), (6, LATENCY_BUCKETS));
        assert_eq!((latency.buckets[0], latency.buckets[1], latency.buckets[31]), (2, 1, 1));
    }
}
