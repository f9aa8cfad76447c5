//! Latency tracing: one chunk in [`SAMPLE`] in each direction is timed through every stage. It is always on. A timed
//! chunk costs seven clock reads, which need no system call, and any other chunk costs a scan of a mostly empty list.
//!
//! Tracing never affects a chunk, and callers need not know whether theirs is timed. A chunk is identified by its
//! buffer while it has one, by its lane while it is the only one there, and finally by lane and sequence number.
use std::time::Instant;

use dwcp_abi::codec::Encoded;
use dwcp_abi::shm::{RECEIVED_STAGES, SENT_STAGES, TraceBuffer, TraceRecord};
use dwcp_abi::wire::{Ack, FLAG_OWNER};
use dwcp_engine::{BufferId, LaneId};
use dwcp_sys::clock::monotonic_ns;

/// One chunk in this many is timed.
const SAMPLE: u32 = 16;
/// Limit on chunks timed concurrently. No trace starts while it is reached.
const OPEN_MAX: usize = 32;

/// Indices into `SENT_STAGES`.
const READ: usize = 0;
const HASH_READ: usize = 1;
const QUEUE: usize = 2;
const CODE: usize = 3;
const SOCKET: usize = 4;
const ACKNOWLEDGEMENT: usize = 5;
/// Indices into `RECEIVED_STAGES`.
const BUFFER: usize = 0;
const RECEIVE: usize = 1;
const CHECK: usize = 2;
const DECODE: usize = 3;
const PLACE: usize = 4;
const HASH_WRITTEN: usize = 5;
const WRITE: usize = 6;

/// A stage that a chunk has completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The file's bytes are in the buffer.
    Read,
    /// The data is hashed and may be sent.
    HashRead,
    /// The received data has passed its integrity check.
    Check,
    /// The data is decoded.
    Decode,
    /// The destination is known.
    Place,
    /// The data is hashed and may be written.
    HashWritten,
    /// The data is written.
    Write,
}

/// Identifies a chunk.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChunkInfo {
    pub(super) lane: LaneId,
    pub(super) peer_crc: u32,
    pub(super) job: u64,
    pub(super) flags: u8,
    pub(super) sequence: u64,
    pub(super) bytes: u64,
}

/// Open traces, and the statistics of completed ones.
#[derive(Debug)]
pub(super) struct LatencyTracer {
    open: Vec<Open>,
    reads: u32,
    receptions: u32,
    stats: TraceBuffer,
    changed: bool,
}

#[derive(Debug)]
struct Open {
    buffer: Option<BufferId>,
    lane: Option<LaneId>,
    sequence: u64,
    stage: usize,
    since: Instant,
    record: TraceRecord,
}

impl Default for LatencyTracer {
    fn default() -> Self {
        let open = Vec::with_capacity(OPEN_MAX);
        Self { open, reads: 0, receptions: 0, stats: TraceBuffer::default(), changed: false }
    }
}

impl LatencyTracer {
    /// A chunk is about to be read into `buffer`.
    pub(super) fn start_read(&mut self, buffer: BufferId) {
        self.forget(buffer);
        if is_due(&mut self.reads) {
            self.begin(Some(buffer), None, false);
        }
    }

    /// A chunk is announced on `lane`.
    pub(super) fn announced(&mut self, lane: LaneId) {
        self.open.retain(|open| !(open.record.received && open.lane == Some(lane) && open.stage <= RECEIVE));
        if is_due(&mut self.receptions) {
            self.begin(None, Some(lane), true);
        }
    }

    /// The chunk announced on `lane` is received into `buffer`.
    pub(super) fn received_into(&mut self, lane: LaneId, buffer: BufferId) {
        self.forget(buffer);
        if let Some(open) = self.on_lane(lane, true, BUFFER) {
            open.buffer = Some(buffer);
            open.end(BUFFER);
        }
    }

    /// The chunk on `lane` has been received completely.
    pub(super) fn received(&mut self, lane: LaneId) {
        if let Some(open) = self.on_lane(lane, true, RECEIVE) {
            open.end(RECEIVE);
        }
    }

    /// The chunk in `buffer` has completed a stage.
    pub(super) fn end_stage(&mut self, buffer: BufferId, end_stage: Stage) {
        let (received, stage) = match end_stage {
            Stage::Read => (false, READ),
            Stage::HashRead => (false, HASH_READ),
            Stage::Check => (true, CHECK),
            Stage::Decode => (true, DECODE),
            Stage::Place => (true, PLACE),
            Stage::HashWritten => (true, HASH_WRITTEN),
            Stage::Write => (true, WRITE),
        };
        let matches = |open: &Open| {
            open.buffer == Some(buffer) && open.record.received == received && open.stage == stage
        };
        let Some(index) = self.open.iter().position(matches) else { return };
        self.open[index].end(stage);
        if end_stage == Stage::Write {
            self.finish(index);
        }
    }

    /// Identifies the received chunk in `buffer`.
    pub(super) fn identify(&mut self, buffer: BufferId, chunk: ChunkInfo) {
        if let Some(open) = self.open.iter_mut().find(|open| open.buffer == Some(buffer)) {
            open.set(chunk);
        }
    }

    /// The chunk in `buffer` is about to be encoded for its lane.
    pub(super) fn start_encode(&mut self, buffer: BufferId, chunk: ChunkInfo) {
        let waiting = |open: &&mut Open| open.buffer == Some(buffer) && open.stage == QUEUE;
        if let Some(open) = self.open.iter_mut().find(waiting) {
            open.set(chunk);
            (open.lane, open.sequence) = (Some(chunk.lane), chunk.sequence);
            open.end(QUEUE);
        }
    }

    /// A send on `lane` is submitted to the kernel.
    pub(super) fn start_send(&mut self, lane: LaneId) {
        if let Some(open) = self.on_lane(lane, false, CODE) {
            // The chunk's buffer may be reused before the send completes.
            open.buffer = None;
            open.end(CODE);
        }
    }

    /// The send on `lane` has completed.
    pub(super) fn sent(&mut self, lane: LaneId) {
        if let Some(open) = self.on_lane(lane, false, SOCKET) {
            open.end(SOCKET);
        }
    }

    /// Handles the payload of an `Ack` frame on `lane`. It can arrive before the send's completion.
    pub(super) fn acknowledged(&mut self, lane: LaneId, payload: &[u8]) {
        let sent = |open: &Open| {
            open.lane == Some(lane) && !open.record.received && matches!(open.stage, SOCKET | ACKNOWLEDGEMENT)
        };
        if !self.open.iter().any(sent) {
            return;
        }
        let Ok(ack) = Ack::decode(payload) else { return };
        let covers = |number: u64| {
            ack.ranges()
                .iter()
                .any(|range| number.checked_sub(range.start).is_some_and(|at| at < u64::from(range.count)))
        };
        while let Some(index) = self.open.iter().position(|open| sent(open) && covers(open.sequence)) {
            let stage = self.open[index].stage;
            self.open[index].end(stage);
            self.finish(index);
        }
    }

    /// Drops the trace of the chunk in `buffer`.
    pub(super) fn forget(&mut self, buffer: BufferId) {
        self.open.retain(|open| open.buffer != Some(buffer));
    }

    /// Drops all traces of `lane`.
    pub(super) fn forget_lane(&mut self, lane: LaneId) {
        self.open.retain(|open| open.lane != Some(lane));
    }

    /// Returns the statistics if a trace has completed since the last call.
    pub(super) fn take_updated(&mut self) -> Option<&TraceBuffer> {
        std::mem::take(&mut self.changed).then_some(&self.stats)
    }

    fn begin(&mut self, buffer: Option<BufferId>, lane: Option<LaneId>, received: bool) {
        if self.open.len() < OPEN_MAX {
            let record = TraceRecord { received, ..TraceRecord::default() };
            self.open.push(Open { buffer, lane, sequence: 0, stage: 0, since: Instant::now(), record });
        }
    }

    /// The trace at a stage that only one chunk per lane can be in.
    fn on_lane(&mut self, lane: LaneId, received: bool, stage: usize) -> Option<&mut Open> {
        self.open
            .iter_mut()
            .find(|open| open.lane == Some(lane) && open.record.received == received && open.stage == stage)
    }

    fn finish(&mut self, index: usize) {
        let mut record = self.open.swap_remove(index).record;
        record.ended_ns = monotonic_ns();
        self.stats.add(&record);
        self.changed = true;
    }
}

impl Open {
    fn end(&mut self, stage: usize) {
        let now = Instant::now();
        self.record.stages_ns[stage] = now.saturating_duration_since(self.since).as_nanos() as u64;
        (self.stage, self.since) = (stage + 1, now);
    }

    /// `FLAG_OWNER` indicates whether the frame's sender owns the job.
    fn set(&mut self, chunk: ChunkInfo) {
        let by_sender = chunk.flags & FLAG_OWNER != 0;
        self.record.foreign = by_sender == self.record.received;
        (self.record.peer_crc, self.record.job, self.record.bytes) = (chunk.peer_crc, chunk.job, chunk.bytes);
    }
}

fn is_due(count: &mut u32) -> bool {
    let due = count.is_multiple_of(SAMPLE);
    *count = count.wrapping_add(1);
    due
}

const _: () = assert!(ACKNOWLEDGEMENT + 1 == SENT_STAGES.len() && WRITE + 1 == RECEIVED_STAGES.len());

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_abi::shm::AtomicU64;

    const LANE: LaneId = LaneId(3);

    fn chunk(sequence: u64) -> ChunkInfo {
        ChunkInfo { lane: LANE, peer_crc: 5, job: 6, flags: FLAG_OWNER, sequence, bytes: 7 }
    }

    fn send(tracer: &mut LatencyTracer, buffer: BufferId, sequence: u64) {
        tracer.start_read(buffer);
        tracer.end_stage(buffer, Stage::Read);
        tracer.end_stage(buffer, Stage::HashRead);
        tracer.start_encode(buffer, chunk(sequence));
        tracer.start_send(LANE);
    }

    fn acknowledge(tracer: &mut LatencyTracer, sequence: u64) {
        let mut ack = Ack::new(9);
        assert!(ack.add(sequence));
        let mut payload = [0; 512];
        let length = ack.encode(&mut payload).unwrap();
        tracer.acknowledged(LANE, &payload[..length]);
    }

    fn records(tracer: &mut LatencyTracer) -> Vec<TraceRecord> {
        let Some(stats) = tracer.take_updated() else { return Vec::new() };
        let words: Vec<_> = (0..dwcp_abi::shm::TRACES_PAGE_BYTES / 8).map(|_| AtomicU64::new(0)).collect();
        dwcp_abi::shm::TracesWriter::attach(&words[..]).publish(stats);
        dwcp_abi::shm::Traces::read(&words[..]).unwrap().iter().collect()
    }

    #[test]
    fn the_stages_of_a_sent_chunk_add_up() {
        let mut tracer = LatencyTracer::default();
        let begun = Instant::now();
        send(&mut tracer, BufferId(1), 4);
        tracer.sent(LANE);
        acknowledge(&mut tracer, 3);
        assert!(records(&mut tracer).is_empty(), "that was another chunk");
        std::thread::sleep(std::time::Duration::from_millis(2));
        acknowledge(&mut tracer, 4);
        let whole = begun.elapsed().as_nanos() as u64;
        let [record] = records(&mut tracer)[..] else { panic!("one chunk was timed") };
        assert_eq!(
            (record.received, record.foreign, record.peer_crc, record.job, record.bytes),
            (false, false, 5, 6, 7)
        );
        assert!(record.stages_ns[ACKNOWLEDGEMENT] >= 2_000_000);
        assert!(record.stages_ns.iter().sum::<u64>() <= whole);
        assert!(records(&mut tracer).is_empty() && tracer.open.is_empty());
    }

    #[test]
    fn a_received_chunk_is_traced_through_the_receive_stages() {
        let mut tracer = LatencyTracer::default();
        tracer.announced(LANE);
        tracer.received_into(LANE, BufferId(2));
        tracer.received(LANE);
        tracer.end_stage(BufferId(2), Stage::Check);
        tracer.end_stage(BufferId(2), Stage::Decode);
        tracer.identify(BufferId(2), chunk(0));
        tracer.end_stage(BufferId(2), Stage::Place);
        tracer.end_stage(BufferId(2), Stage::HashWritten);
        // The lane may announce the next chunk while this one is written.
        (0..SAMPLE).for_each(|_| tracer.announced(LANE));
        tracer.end_stage(BufferId(2), Stage::Write);
        let [record] = records(&mut tracer)[..] else { panic!("one chunk was timed") };
        assert!(record.received && record.foreign);
        assert_eq!(tracer.open.len(), 1);
    }

    #[test]
    fn an_acknowledgement_may_precede_the_send_completion() {
        let mut tracer = LatencyTracer::default();
        send(&mut tracer, BufferId(1), 4);
        acknowledge(&mut tracer, 4);
        tracer.sent(LANE);
        let [record] = records(&mut tracer)[..] else { panic!("one chunk was timed") };
        assert_eq!(record.stages_ns[ACKNOWLEDGEMENT], 0);
    }

    #[test]
    fn abandoned_chunks_leave_no_open_trace() {
        let mut tracer = LatencyTracer::default();
        // A reused buffer, a malformed acknowledgement and a lost lane.
        tracer.start_read(BufferId(1));
        (0..SAMPLE).for_each(|_| tracer.start_read(BufferId(1)));
        assert_eq!(tracer.open.len(), 1);
        tracer.end_stage(BufferId(1), Stage::Read);
        tracer.end_stage(BufferId(1), Stage::HashRead);
        tracer.start_encode(BufferId(1), chunk(u64::MAX));
        tracer.start_send(LANE);
        tracer.sent(LANE);
        tracer.acknowledged(LANE, &[0xff; 40]);
        tracer.forget_lane(LANE);
        assert!(tracer.open.is_empty() && records(&mut tracer).is_empty());
    }

    #[test]
    fn open_traces_are_bounded() {
        let mut tracer = LatencyTracer::default();
        let capacity = tracer.open.capacity();
        (0..SAMPLE * 2 * OPEN_MAX as u32).for_each(|number| tracer.start_read(BufferId(number)));
        assert_eq!((tracer.open.len(), tracer.open.capacity()), (OPEN_MAX, capacity));
    }
}
