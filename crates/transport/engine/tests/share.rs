//! Tests how jobs share lanes, in virtual time, on one or two workers. Each lane carries one chunk per millisecond, or
//! its share of a slow link, and the peer acknowledges immediately.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    Ack, BaselineRef, CHUNK_BYTES, ChunkRanges, FRAME_HEADER_BYTES, FrameHeader, FrameKind, JobAccept,
    JobShare, ObjectOpened, TreeOptions, checksum,
};
use dwcp_engine::{
    BufferId, Config, Engine, FileId, FoundObject, Input, JobKey, LaneEnd, LaneId, Output, Owner, PackId,
    PathId, PeerId,
};

const PEER: PeerId = PeerId(1);
const CHUNK: u64 = CHUNK_BYTES as u64;
const MS: u64 = 1_000_000;
/// More than any test sends.
const CHUNKS: u64 = 100_000;
/// The size of a lane's socket buffer.
const SOCKET: u64 = 128 << 10;

#[derive(Default)]
struct World {
    engines: Vec<Engine>,
    now: u64,
    /// Tasks that lanes have started to send, in order.
    sending: Vec<Sending>,
    /// Bytes by job and worker.
    sent: BTreeMap<(u64, usize), u64>,
    /// Total bytes per millisecond of all lanes, or `None` if unlimited.
    link: Option<u64>,
    /// Bytes that the link has carried.
    carried: u64,
    /// Jobs from which some data has arrived.
    arrived: BTreeSet<u64>,
    /// The size of each pack.
    packs: BTreeMap<PackId, u64>,
}

struct Sending {
    worker: usize,
    lane: LaneId,
    job: u64,
    sequence: u64,
    bytes: u64,
    left: u64,
    /// The socket has accepted all of the task.
    is_taken: bool,
}

impl World {
    fn new(workers: u16, lanes: u32) -> Self {
        let engine = |worker| {
            Engine::new(Config {
                worker,
                workers,
                send_buffers: (0..16).map(BufferId).collect(),
                receive_buffers: (16..32).map(BufferId).collect(),
                initial_streams: 4,
                max_streams: 16,
                packs_max: 4,
                objects_max: 4,
                jobs_max: 8,
                is_temporary: false,
                timeout: 60_000 * MS,
            })
        };
        let mut world = Self { engines: (0..workers).map(engine).collect(), now: MS, ..Self::default() };
        for worker in 0..usize::from(workers) {
            for lane in (0..lanes).map(LaneId) {
                let up =
                    Input::LaneUp { lane, path: PathId::first(PEER), instance: 7, end: LaneEnd::Dialled };
                world.engines[worker].handle(MS, up);
            }
        }
        world.settle();
        world
    }

    /// Starts a job with one practically endless object.
    fn begin(&mut self, id: u64) -> JobKey {
        let job = self.submit(id);
        let home = id as usize % self.engines.len();
        let size = CHUNKS * CHUNK;
        let extents = vec![(0, size)];
        let found = FoundObject {
            object: 1,
            file: FileId(id),
            size,
            extents,
            expected_baseline: None,
            whole: false,
            may_be_copy: false,
            may_reread: false,
        };
        self.fill(job, 0, vec![found]);
        let opened = ObjectOpened {
            object: 1,
            held: false,
            chunks: ChunkRanges::NONE,
            baseline: BaselineRef::NOTHING,
        };
        self.inject(home, FrameKind::ObjectOpened, id, &opened);
        self.settle();
        job
    }

    /// Starts a job and has the receiver accept it.
    fn submit(&mut self, id: u64) -> JobKey {
        let job = JobKey { peer: PEER, owner: Owner::Local, id };
        let home = id as usize % self.engines.len();
        let (destination, filters, streams, options) = (&b"x"[..], &b""[..], 0, TreeOptions::NONE);
        let now = self.now;
        let engine = &mut self.engines[home];
        engine.handle(now, Input::Send { job, attempt: 1, destination, filters, streams, options });
        engine.handle(now, Input::ScannerOpened { job, result: Ok(()) });
        self.inject(home, FrameKind::JobAccept, id, &JobAccept { is_query: false });
        job
    }

    /// Fills the job's only pack with `bytes` of small files.
    fn fill(&mut self, job: JobKey, bytes: u64, objects: Vec<FoundObject>) {
        let home = job.id as usize % self.engines.len();
        let (pack, entries, failures, end) = (PackId(job.id), 1, 0, true);
        self.packs.insert(pack, bytes);
        let filled = Input::Filled { job, pack, entries, bytes, objects, failures, end };
        self.engines[home].handle(self.now, filled);
        self.settle();
    }

    /// Limits the shared link to `bytes_per_s`, and notifies the engines.
    fn slow_down(&mut self, bytes_per_s: u64) {
        self.link = Some(bytes_per_s / 1000);
        for engine in &mut self.engines {
            let (bytes_per_s, rtt_ns) = (Some(bytes_per_s), 50 * MS);
            engine.handle(self.now, Input::PathRate { path: PathId::first(PEER), bytes_per_s, rtt_ns });
        }
        self.settle();
    }

    fn share(&mut self, job: JobKey, weight: u8, bytes_per_s: u64) {
        let home = job.id as usize % self.engines.len();
        let share = JobShare { weight, bytes_per_s };
        self.engines[home].handle(self.now, Input::Share { job, share });
        self.settle();
    }

    fn inject<'a>(&mut self, worker: usize, kind: FrameKind, job: u64, payload: &impl Encoded<'a>) {
        let mut bytes = vec![0; 4096];
        let length = payload.encode(&mut bytes).expect("a payload fits");
        let (payload, sequence) = (&bytes[..length], u64::from(job > 0));
        let payload_crc = checksum(payload);
        let header = FrameHeader { kind, flags: 0, length: length as u32, job, sequence, payload_crc };
        self.engines[worker].handle(self.now, Input::Frame { lane: LaneId(0), header, payload });
    }

    /// Executes all outputs that take no time.
    fn settle(&mut self) {
        let mut is_quiet = false;
        while !is_quiet {
            is_quiet = true;
            for worker in 0..self.engines.len() {
                self.engines[worker].flush();
                while let Some(output) = self.engines[worker].poll_output() {
                    is_quiet = false;
                    self.dispatch(worker, output);
                }
            }
        }
    }

    fn dispatch(&mut self, worker: usize, output: Output) {
        let now = self.now;
        match output {
            Output::Read { task, .. } => {
                self.engines[worker].handle(now, Input::Read { task, result: Ok([1; 32]) });
            }
            Output::SendChunk { lane, job, sequence, head, .. } => {
                *self.sent.entry((job, worker)).or_default() += head.length;
                self.begin_sending(worker, lane, job, sequence, head.length);
            }
            Output::SendPack { lane, job, sequence, pack, .. } => {
                self.begin_sending(worker, lane, job, sequence, 100 + self.packs[&pack]);
            }
            Output::SendOutbox { lane } => {
                let length = self.engines[worker].outbox(lane, &mut vec![0; 1 << 20]);
                assert!(length >= FRAME_HEADER_BYTES);
                self.engines[worker].handle(now, Input::Sent { lane, bytes: length as u64 });
            }
            Output::ToWorker { worker: to, message } => {
                self.engines[usize::from(to)]
                    .handle(now, Input::FromWorker { worker: worker as u16, message });
            }
            _ => {}
        }
    }

    fn begin_sending(&mut self, worker: usize, lane: LaneId, job: u64, sequence: u64, bytes: u64) {
        self.sending.push(Sending { worker, lane, job, sequence, bytes, left: bytes, is_taken: false });
    }

    /// Advances all lanes by one millisecond, and returns the completed tasks.
    fn carry(&mut self) -> Vec<Sending> {
        let lanes: BTreeSet<_> = self.sending.iter().map(|sending| (sending.worker, sending.lane)).collect();
        let each = self.link.map_or(u64::MAX, |link| link / lanes.len().max(1) as u64);
        let mut served = BTreeSet::new();
        for sending in &mut self.sending {
            if served.insert((sending.worker, sending.lane)) {
                let carried = sending.left.min(each);
                sending.left -= carried;
                self.carried += carried;
            }
            if !sending.is_taken && sending.left <= SOCKET {
                sending.is_taken = true;
                let Sending { lane, bytes, .. } = *sending;
                self.engines[sending.worker].handle(self.now, Input::Sent { lane, bytes });
            }
        }
        let all = std::mem::take(&mut self.sending).into_iter();
        let (through, rest) = all.partition(|sending| sending.left == 0);
        self.sending = rest;
        through
    }

    fn run(&mut self, milliseconds: u64) {
        self.sent.clear();
        for _ in 0..milliseconds {
            self.now += MS;
            for Sending { worker, lane, job, sequence, .. } in self.carry() {
                self.arrived.insert(job);
                let mut ack = Ack::new(u64::MAX / 2);
                assert!(ack.add(sequence));
                let mut payload = vec![0; 4096];
                let length = ack.encode(&mut payload).expect("an acknowledgement fits");
                let payload = &payload[..length];
                let (payload_crc, length) = (checksum(payload), length as u32);
                let header =
                    FrameHeader { kind: FrameKind::Ack, flags: 0, length, job: 0, sequence: 0, payload_crc };
                self.engines[worker].handle(self.now, Input::Frame { lane, header, payload });
            }
            for worker in 0..self.engines.len() {
                if self.engines[worker].poll_timeout().is_some_and(|due| due <= self.now) {
                    self.engines[worker].handle(self.now, Input::Tick);
                }
            }
            self.settle();
        }
    }

    fn of(&self, job: JobKey) -> u64 {
        self.sent.iter().filter(|((id, _), _)| *id == job.id).map(|(_, bytes)| bytes).sum()
    }
}

fn assert_near(value: u64, expected: u64) {
    // The tolerance includes one chunk, because data is sent in whole chunks.
    assert!(value.abs_diff(expected) <= expected / 10 + CHUNK, "{value} is not about {expected}");
}

#[test]
fn jobs_share_lanes_by_their_weights_on_every_worker() {
    for workers in [1, 2] {
        let mut world = World::new(workers, 4);
        let jobs = [2, 3, 4].map(|id| world.begin(id));
        world.run(300);
        let all: u64 = jobs.iter().map(|&job| world.of(job)).sum();
        assert_near(all, 300 * 4 * u64::from(workers) * CHUNK);
        jobs.iter().for_each(|&job| assert_near(world.of(job), all / 3));
        world.share(jobs[0], 16, 0);
        world.share(jobs[2], 1, 0);
        world.run(20);
        world.run(600);
        let all: u64 = jobs.iter().map(|&job| world.of(job)).sum();
        for (job, weight) in jobs.into_iter().zip([16, 4, 1]) {
            assert_near(world.of(job), all * weight / 21);
        }
    }
}

/// At 2 Mbit/s a chunk takes two seconds. Each worker holds a part of the data in flight.
#[test]
fn high_priority_job_does_not_wait_behind_data_on_slow_lanes() {
    for (workers, lanes, milliseconds) in [(1, 1, 2000), (1, 16, 2000), (2, 8, 3500)] {
        let mut world = World::new(workers, lanes);
        world.slow_down(250_000);
        world.begin(2);
        world.run(8000);
        assert!(world.carried >= 1_950_000, "the link was underused: {}", world.carried);
        for id in [4, 5] {
            let urgent = world.submit(id);
            world.share(urgent, 16, 0);
            world.fill(urgent, 64 << 10, Vec::new());
            world.run(milliseconds);
            assert!(world.arrived.contains(&id), "the urgent job is still waiting: {:?}", (workers, lanes));
        }
    }
}

/// This covers slow paths, and one that is fast enough to have no in-flight limit.
#[test]
fn low_priority_job_keeps_its_share_of_a_slow_path() {
    for bytes_per_s in [1_000_000, 2_000_000, 12_500_000] {
        let mut world = World::new(1, 16);
        world.slow_down(bytes_per_s);
        let (high, normal) = (world.begin(2), world.begin(3));
        world.share(high, 16, 0);
        world.run(2000);
        world.run(10_000);
        assert_near(world.of(high), 8 * bytes_per_s);
        assert_near(world.of(normal), 2 * bytes_per_s);
    }
}

#[test]
fn a_peer_whose_only_job_is_rate_limited_reports_the_wait() {
    let mut world = World::new(1, 2);
    let job = world.begin(2);
    world.run(100);
    assert!(!world.engines[0].waits_for_rates(PEER));
    world.share(job, 4, 1_000_000);
    world.run(2000);
    assert!(world.engines[0].waits_for_rates(PEER) && !world.engines[0].waits_for_rates(PeerId(2)));
}

#[test]
fn a_rate_limited_job_leaves_the_remaining_capacity_to_others() {
    for workers in [1, 2] {
        let mut world = World::new(workers, 2);
        let (limited, free) = (world.begin(2), world.begin(3));
        world.share(limited, 4, 50_000_000);
        world.run(100);
        world.run(4000);
        assert_near(world.of(limited), 200_000_000);
        assert_near(world.of(free), 4000 * 2 * u64::from(workers) * CHUNK - 200_000_000);
        // Test a rate of less than one chunk per report interval, and then no rate limit.
        world.share(limited, 4, 1_000_000);
        world.run(10_000);
        assert_near(world.of(limited), 10_000_000);
        assert!(!world.engines[0].waits_for_rates(PEER), "the other job is not rate-limited");
        world.share(limited, 4, 0);
        world.run(50);
        world.run(1000);
        assert_near(world.of(limited), world.of(free));
    }
}
