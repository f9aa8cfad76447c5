//! The statistics of one worker. The worker counts in its private [`WorkerStats`] and publishes them once per loop
//! iteration. Control reads a [`WorkerSnapshot`] on demand. The values are untrusted and are used only as numbers.
//!
//! ```text
//! word  0 … 63   counters, by WorkerCounter
//!      64        send latency: observations
//!      65        send latency: sum in nanoseconds
//!      66 … 97   send latency: observations per bucket, not cumulative; above the last bound = word 64 - their sum
//!      98 … 125  per Algorithm: blocks, input bytes, output bytes, nanoseconds
//! ```
use super::atomic::Memory;
use super::counters::counters;
use super::seqlock::{PAGE_HEADER_BYTES, PageError, PageReader, PageWriter};
use crate::codec::codes;
use crate::wire::BlockCodec;

counters! {
    /// A worker's counters.
    pub enum WorkerCounter {
        /// Lanes open now.
        Lanes = 0, "lanes", Gauge;
        /// Bytes handed to sockets, frames and encryption included.
        BytesSent = 1, "bytes_sent", Counter;
        /// Bytes taken from sockets, frames and encryption included.
        BytesReceived = 2, "bytes_received", Counter;
        /// Chunks sent, including retransmissions.
        ChunksSent = 3, "chunks_sent", Counter;
        /// Chunks received, including duplicates.
        ChunksReceived = 4, "chunks_received", Counter;
        /// Frames of any kind sent.
        FramesSent = 5, "frames_sent", Counter;
        /// Frames of any kind received.
        FramesReceived = 6, "frames_received", Counter;
        /// User and system CPU time of the worker's thread, in nanoseconds.
        BusyNs = 7, "busy_ns", Counter;
        /// I/O completions reaped from the kernel.
        Completions = 8, "completions", Counter;
        /// Times that the kernel's submission queue was full.
        QueueFull = 9, "queue_full", Counter;
        /// Operations submitted to the kernel.
        Submissions = 10, "submissions", Counter;
        /// Lanes that came up.
        LanesOpened = 11, "lanes_opened", Counter;
        /// Lanes lost because of an error.
        LanesLost = 12, "lanes_lost", Counter;
        /// Chunks whose checksum did not match.
        CrcFailures = 13, "crc_failures", Counter;
        /// Frames that violated the protocol; each closes its lane.
        ProtocolErrors = 14, "protocol_errors", Counter;
        /// Chunks and packs retransmitted because their lane was lost.
        ChunksResent = 15, "chunks_resent", Counter;
        /// Retransmitted bytes, including framing.
        BytesResent = 16, "bytes_resent", Counter;
        /// Content bytes sent in chunks, packs and pieces, before compression and delta encoding. Retransmissions count.
        PlainBytesSent = 17, "plain_bytes_sent", Counter;
        /// Content bytes received in chunks, packs and pieces, at their decoded size.
        PlainBytesReceived = 18, "plain_bytes_received", Counter;
        /// Objects that are complete at the receiver.
        ObjectsSent = 19, "objects_sent", Counter;
        /// Objects received, verified and durable.
        ObjectsReceived = 20, "objects_received", Counter;
        /// Objects and packs whose digest did not match.
        IntegrityFailures = 21, "integrity_failures", Counter;
        /// Running jobs.
        JobsActive = 22, "jobs_active", Gauge;
        /// Jobs that succeeded.
        JobsDone = 23, "jobs_done", Counter;
        /// Job attempts that failed fully or partly, or were interrupted other than by the operator.
        JobsFailed = 24, "jobs_failed", Counter;
        /// Job attempts that succeeded or failed; the denominator of the failure ratio.
        Requests = 25, "requests", Counter;
        /// Buffers of the pool that are free now.
        BuffersFree = 26, "buffers_free", Gauge;
        /// When the worker last published, in nanoseconds of the monotonic clock.
        HeartbeatNs = 27, "heartbeat_ns", Gauge;
        /// Iterations of the worker's event loop.
        LoopIterations = 28, "turns", Counter;
        /// Bytes before compression.
        CompressBytesIn = 29, "compress_bytes_in", Counter;
        /// Bytes after compression.
        CompressBytesOut = 30, "compress_bytes_out", Counter;
        /// Times that the command ring was corrupt and was emptied.
        RingResets = 31, "ring_resets", Counter;
        /// Events dropped because the event ring was full.
        EventsDropped = 32, "events_dropped", Counter;
        /// The CPU that the worker is pinned to, plus one; 0 = none.
        Core = 33, "core", Gauge;
        /// Original bytes of the chunks that were sent as deltas.
        DeltaBytesIn = 34, "delta_bytes_in", Counter;
        /// Bytes of the deltas that were sent.
        DeltaBytesOut = 35, "delta_bytes_out", Counter;
        /// Chunks whose delta could not be decoded and that were requested in full.
        DeltaChunksUndecodable = 36, "delta_chunks_unmade", Counter;
        /// Established lanes over RDMA queue pairs.
        RdmaLanes = 37, "rdma_lanes", Gauge;
        /// Bytes of frames that were sent over queue pairs.
        RdmaBytesSent = 38, "rdma_bytes_sent", Counter;
        /// Bytes of frames that were received over queue pairs.
        RdmaBytesReceived = 39, "rdma_bytes_received", Counter;
        /// Lanes over queue pairs that were lost because of an error.
        RdmaLanesLost = 40, "rdma_lanes_lost", Counter;
        /// Running jobs that peers started.
        JobsOfPeers = 41, "jobs_of_peers", Gauge;
        /// Bytes of received files that came from files with other names.
        BytesReused = 42, "bytes_reused", Counter;
        /// Bytes of received files that came from the versions that they replaced.
        BytesMatched = 43, "bytes_matched", Counter;
        /// Bytes that the kernel sent over TCP without copying them.
        ZeroCopyBytesSent = 44, "zero_copy_bytes_sent", Counter;
    }
}

codes! {
    /// The encoding chosen for a chunk or pack.
    pub enum Algorithm: u8 {
        /// Sent uncompressed, because no encoding was small enough.
        Raw = 0,
        /// LZ4.
        Lz4 = 1,
        /// Snappy.
        Snappy = 2,
        /// Zstandard.
        Zstd = 3,
        /// Zstandard with a dictionary trained on similar files.
        Dictionary = 4,
        /// A delta against the peer's baseline.
        Delta = 5,
        /// Zstandard with the peer's whole baseline as its prefix.
        Reference = 6,
    }
}

impl Algorithm {
    /// The algorithm of a block without a dictionary.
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

/// The statistics of one algorithm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AlgorithmStats {
    /// Chunks and packs.
    pub blocks: u64,
    /// Bytes before encoding.
    pub bytes_in: u64,
    /// Bytes after encoding.
    pub bytes_out: u64,
    /// Encoding time in nanoseconds, including the choice of the algorithm.
    pub ns: u64,
}

/// A worker's private copy of its statistics.
#[derive(Debug, Clone)]
pub struct WorkerStats {
    values: [u64; VALUES],
}

impl Default for WorkerStats {
    fn default() -> Self {
        Self { values: [0; VALUES] }
    }
}

impl WorkerStats {
    /// Adds to a counter, wrapping on overflow.
    #[inline]
    pub fn add(&mut self, counter: WorkerCounter, amount: u64) {
        let value = &mut self.values[counter.index()];
        *value = value.wrapping_add(amount);
    }

    /// Sets a gauge, or a counter that is maintained elsewhere.
    #[inline]
    pub fn set(&mut self, counter: WorkerCounter, value: u64) {
        self.values[counter.index()] = value;
    }

    /// Current value.
    #[must_use]
    pub fn value(&self, counter: WorkerCounter) -> u64 {
        self.values[counter.index()]
    }

    /// Adds an encoding result to all counters that it affects.
    pub fn compressed(&mut self, algorithm: Algorithm, result: AlgorithmStats) {
        self.add(WorkerCounter::CompressBytesIn, result.bytes_in);
        self.add(WorkerCounter::CompressBytesOut, result.bytes_out);
        if algorithm == Algorithm::Delta {
            self.add(WorkerCounter::DeltaBytesIn, result.bytes_in);
            self.add(WorkerCounter::DeltaBytesOut, result.bytes_out);
        }
        let amounts = [result.blocks, result.bytes_in, result.bytes_out, result.ns];
        for (value, amount) in self.values[algorithm.first_word()..].iter_mut().zip(amounts) {
            *value = value.wrapping_add(amount);
        }
    }

    /// Records the latency of one send, from queueing to completion.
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

/// The worker's writer of its page.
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

    /// Publishes the statistics atomically.
    pub fn publish(&mut self, stats: &WorkerStats) {
        self.page.publish(&stats.values);
    }
}

/// A consistent copy of a worker's statistics.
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

    /// The statistics of one algorithm.
    #[must_use]
    pub fn algorithm(&self, algorithm: Algorithm) -> AlgorithmStats {
        let word = |offset| self.values[algorithm.first_word() + offset];
        AlgorithmStats { blocks: word(0), bytes_in: word(1), bytes_out: word(2), ns: word(3) }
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

/// Inclusive upper bounds of the latency buckets, in microseconds. Successive bounds grow by a factor of √2 below 10
/// ms, and by at most 2 above that. The thresholds that alerts use (5, 10, 50, 60, 100, 200, 500 ms and 1 s) are exact
/// bounds.
pub const LATENCY_BOUNDS_US: [u64; LATENCY_BUCKETS] = [
    50, 71, 100, 141, 200, 283, 400, 566, 800, 1_131, 1_600, 2_263, 3_200, 4_525, 5_000, 6_400, 9_051,
    10_000, 20_000, 40_000, 50_000, 60_000, 80_000, 100_000, 200_000, 400_000, 500_000, 1_000_000, 2_000_000,
    4_000_000, 8_000_000, 10_000_000,
];

/// Number of latency buckets.
pub const LATENCY_BUCKETS: usize = 32;

/// Capacity for counters. Raising it moves the histogram and requires a new version.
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
    fn published_statistics_round_trip() {
        let words: Vec<_> = (0..WORKER_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
        let mut stats = WorkerStats::default();
        stats.add(WorkerCounter::BytesSent, 5);
        stats.add(WorkerCounter::BytesSent, 6);
        stats.set(WorkerCounter::Lanes, 9);
        for latency_ns in [0, 50_000, 50_001, 10_000_000_000, 10_000_000_001, u64::MAX] {
            stats.observe_send_latency_ns(latency_ns);
        }
        for &algorithm in Algorithm::ALL {
            let number = algorithm as u64;
            let (blocks, bytes_in, bytes_out, ns) = (1, 10 + number, number, 100 + number);
            stats.compressed(algorithm, AlgorithmStats { blocks, bytes_in, bytes_out, ns });
        }
        WorkerStatsWriter::attach(&words[..]).publish(&stats);

        let snapshot = WorkerSnapshot::read(&words[..]).unwrap();
        for &algorithm in Algorithm::ALL {
            let AlgorithmStats { blocks, bytes_in, bytes_out, ns } = snapshot.algorithm(algorithm);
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
