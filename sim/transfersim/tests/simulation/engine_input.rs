//! Runs one node's engines against arbitrary input in any state: frames from random bytes, tasks in any order, and
//! driver completions that are early, late or failed. The engines must not panic or grow without bound, and must be
//! idle some time after the lanes have closed. `DWCP_INPUT_SEEDS` sets the number of seeds.
use std::collections::VecDeque;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    BaselineRef, CHUNK_HEAD_BYTES, ChunkHead, ContentId, ErrorCode, FLAG_OWNER, FLAG_SPECULATIVE,
    FrameHeader, FrameKind, JobShare, PACK_HEAD_BYTES, PackHead, TreeOptions,
};
use dwcp_engine::{
    BufferId, Cause, Config, Engine, FileId, FinalCheck, FoundObject, Input, JobKey, JobSummary, LaneEnd,
    LaneId, MissingInput, OpenedObject, Output, Owner, PackId, PathId, PeerId, TargetState, WorkerMessage,
};
use dwcp_transfersim::Rng;

const SECOND: u64 = 1_000_000_000;
const BUFFERS: u32 = 4;
const LANES: u32 = 3;
const PEER: PeerId = PeerId(1);
const ERROR_TEXT: &str = "the test says so";

struct Node {
    rng: Rng,
    now: u64,
    engines: Vec<Engine>,
    /// Outputs that the driver has not completed yet, with their worker.
    pending: Vec<(usize, Output)>,
    /// Messages between workers: sender, recipient and message.
    messages: VecDeque<(u16, u16, WorkerMessage)>,
    /// The header of the task that is being received, by worker and lane.
    announced: Vec<[Option<FrameHeader>; LANES as usize]>,
    ready: Vec<[Option<BufferId>; LANES as usize]>,
    up: Vec<[bool; LANES as usize]>,
    sequences: Vec<[u64; LANES as usize]>,
    numbers: u64,
}

impl Node {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let workers = rng.between(1, 3) as u16;
        let engine = |worker| {
            Engine::new(Config {
                worker,
                workers,
                send_buffers: (0..BUFFERS).map(BufferId).collect(),
                receive_buffers: (BUFFERS..2 * BUFFERS).map(BufferId).collect(),
                initial_streams: 4,
                max_streams: 8,
                packs_max: 3,
                objects_max: 4,
                jobs_max: 6,
                is_temporary: false,
                timeout: 10 * SECOND,
            })
        };
        let count = usize::from(workers);
        Self {
            rng,
            now: 0,
            engines: (0..workers).map(engine).collect(),
            pending: Vec::new(),
            messages: VecDeque::new(),
            announced: vec![[None; LANES as usize]; count],
            ready: vec![[None; LANES as usize]; count],
            up: vec![[false; LANES as usize]; count],
            sequences: vec![[0; LANES as usize]; count],
            numbers: 0,
        }
    }

    fn handle(&mut self, worker: usize, input: Input<'_>) {
        self.engines[worker].handle(self.now, input);
        self.drain(worker);
        let mut messages = 0;
        while let Some((from, to, message)) = self.messages.pop_front() {
            messages += 1;
            assert!(messages < 5000, "the workers exchange messages endlessly");
            self.engines[usize::from(to)].handle(self.now, Input::FromWorker { worker: from, message });
            self.drain(usize::from(to));
        }
    }

    fn drain(&mut self, worker: usize) {
        self.engines[worker].flush();
        let mut outputs = 0;
        while let Some(output) = self.engines[worker].poll_output() {
            outputs += 1;
            assert!(outputs < 5000, "one input has too many outputs");
            match output {
                Output::ToWorker { worker: to, message } => {
                    self.messages.push_back((worker as u16, to, message))
                }
                Output::Receive { lane, buffer } => {
                    let slot = &mut self.ready[worker][lane.0 as usize];
                    assert!(slot.replace(buffer).is_none(), "a lane gets two buffers");
                }
                Output::Ended { .. } => {}
                output => self.pending.push((worker, output)),
            }
        }
        assert!(self.engines[worker].tasks() < 1000, "an engine has too many tasks");
        assert!(self.engines[worker].jobs() <= 6, "an engine has too many jobs");
    }

    /// Completes a random pending output.
    fn complete_one(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        let index = self.rng.below(self.pending.len() as u64) as usize;
        let (worker, output) = self.pending.remove(index);
        let fails = self.rng.chance(100);
        let code =
            self.rng.pick(&[ErrorCode::Io, ErrorCode::NoSpace, ErrorCode::Forbidden, ErrorCode::Changed]);
        let result = if fails { Err(Cause::new(code, ERROR_TEXT)) } else { Ok(()) };
        let hash = if fails { Err(code) } else { Ok([self.rng.next_u64() as u8 & 1; 32]) };
        match output {
            Output::SendOutbox { lane } => {
                let bytes = self.engines[worker].outbox(lane, &mut vec![0; 1 << 16]) as u64;
                self.sent(worker, lane, bytes);
            }
            Output::SendChunk { lane, .. } | Output::SendPack { lane, .. } => self.sent(worker, lane, 1000),
            Output::CloseLane { lane, .. } => self.lane_down(worker, lane),
            Output::Read { task, .. } => self.handle(worker, Input::Read { task, result: hash }),
            Output::Write { task, .. } => self.handle(
                worker,
                Input::Written { task, result: hash.map_err(|code| Cause::new(code, ERROR_TEXT)) },
            ),
            Output::OpenScanner { job, .. } => self.handle(worker, Input::ScannerOpened { job, result }),
            Output::Fill { job } => self.fill(worker, job),
            Output::FillDirMetadata { job } => {
                let (pack, entries, end) = (PackId(self.number()), self.rng.below(3), self.rng.chance(500));
                self.handle(worker, Input::DirMetadataFilled { job, pack, entries, end });
            }
            Output::Prepare { job, object, .. } if fails => {
                self.handle(worker, Input::RequestSignature { job, object, seed: 1 });
            }
            Output::Prepare { job, object, .. } => {
                self.handle(worker, Input::Prepared { job, object, whole: true });
            }
            Output::OnSignature { job, object, .. } => {
                self.handle(worker, Input::Prepared { job, object, whole: false });
            }
            Output::Sign { job, object, .. } => {
                let signature = vec![1; self.rng.below(100_000) as usize];
                self.handle(worker, Input::Signed { job, object, signature });
            }
            Output::CheckSource { job, object, .. } => {
                let check = if fails { FinalCheck::Changed } else { FinalCheck::Unchanged };
                self.handle(worker, Input::SourceChecked { job, object, check });
            }
            Output::OpenReceiver { job, .. } => self.handle(worker, Input::ReceiverOpened { job, result }),
            Output::Unpack { task, early: true, .. } if self.rng.chance(100) => {
                self.handle(worker, Input::Unclaimed { task });
            }
            Output::Unpack { task, .. } => self.unpack(worker, task),
            Output::Commit { job, object, .. } => {
                self.handle(worker, Input::Committed { job, object, result });
            }
            Output::Finish { job } => {
                let failures = self.rng.below(2);
                let causes = vec![Cause::new(code, ERROR_TEXT)];
                let result = result.map(|()| JobSummary { failures, causes, ..JobSummary::default() });
                self.handle(worker, Input::Finished { job, result });
            }
            _ => {}
        }
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn fill(&mut self, worker: usize, job: JobKey) {
        let mut objects = Vec::new();
        for _ in 0..self.rng.below(3) {
            let object = self.rng.between(1, 9);
            let (file, size) = (FileId(self.number()), self.rng.pick(&[0, 1, 1 << 19, 3 << 19]));
            let expected_baseline = self.rng.pick(&[
                None,
                Some(BaselineRef::NOTHING),
                Some(BaselineRef { length: 7, ..BaselineRef::NOTHING }),
            ]);
            let extents = vec![(0, size.min(1 << 19))];
            objects.push(FoundObject {
                object,
                file,
                size,
                extents,
                expected_baseline,
                whole: false,
                may_be_copy: false,
                may_reread: false,
            });
        }
        let (pack, end) = (PackId(self.number()), self.rng.chance(200));
        let (entries, bytes, failures) = (objects.len() as u64 + self.rng.below(3), 10, 0);
        self.handle(worker, Input::Filled { job, pack, entries, bytes, objects, failures, end });
    }

    fn unpack(&mut self, worker: usize, task: dwcp_engine::TaskId) {
        let mut opened = Vec::new();
        for _ in 0..self.rng.below(4) {
            let file = FileId(self.number());
            let open = TargetState::Open(file);
            let target =
                self.rng.pick(&[open, open, TargetState::Held, TargetState::Refused(ErrorCode::Forbidden)]);
            let size = self.rng.pick(&[0, 1, 1 << 19, 3 << 19, u64::MAX]);
            let held = if self.rng.chance(300) { vec![(0, size.min(1 << 19))] } else { Vec::new() };
            let baseline = BaselineRef { content: ContentId([3; 16]), length: self.rng.below(2) };
            opened.push(OpenedObject { object: random_number(&mut self.rng), target, size, held, baseline });
        }
        let fatal = self.rng.chance(20).then(|| Cause::new(ErrorCode::NoSpace, ERROR_TEXT));
        let (entries, bytes) = (random_number(&mut self.rng), random_number(&mut self.rng));
        self.handle(worker, Input::Unpacked { task, entries, bytes, opened, failures: 0, fatal });
    }

    fn sent(&mut self, worker: usize, lane: LaneId, bytes: u64) {
        if self.up[worker][lane.0 as usize] {
            self.handle(worker, Input::Sent { lane, bytes });
        }
    }

    fn lane_up(&mut self, worker: usize) {
        let Some(index) = self.up[worker].iter().position(|&up| !up) else { return };
        let instance = 7 + self.rng.below(40) / 39;
        let end = self.rng.pick(&[LaneEnd::Dialled, LaneEnd::Accepted]);
        self.up[worker][index] = true;
        self.sequences[worker][index] = 0;
        let lane = LaneId(index as u32);
        self.handle(worker, Input::LaneUp { lane, path: PathId::first(PEER), instance, end });
    }

    fn lane_down(&mut self, worker: usize, lane: LaneId) {
        let index = lane.0 as usize;
        if !std::mem::replace(&mut self.up[worker][index], false) {
            return;
        }
        (self.announced[worker][index], self.ready[worker][index]) = (None, None);
        self.pending.retain(|(owing, output)| {
            let of = match output {
                Output::SendOutbox { lane }
                | Output::SendChunk { lane, .. }
                | Output::SendPack { lane, .. }
                | Output::CloseLane { lane, .. } => Some(*lane),
                _ => None,
            };
            *owing != worker || of != Some(lane)
        });
        self.handle(worker, Input::LaneClosing { lane });
        self.handle(worker, Input::LaneDown { lane });
    }

    /// Delivers a random frame from the peer.
    fn frame(&mut self, worker: usize) {
        let index = self.rng.below(u64::from(LANES)) as usize;
        if !self.up[worker][index] {
            return;
        }
        let lane = LaneId(index as u32);
        if let Some(header) = self.announced[worker][index] {
            let Some(buffer) = self.ready[worker][index].take() else { return };
            self.announced[worker][index] = None;
            return self.task(worker, lane, header, buffer);
        }
        let mut kind = self.rng.pick(FrameKind::ALL);
        if self.rng.chance(300) {
            kind = self.rng.pick(&[FrameKind::Chunk, FrameKind::Pack]);
        }
        let flags = self.rng.pick(&[0, FLAG_OWNER, FLAG_SPECULATIVE, FLAG_OWNER | FLAG_SPECULATIVE]);
        let mut header =
            FrameHeader { kind, flags, length: 0, job: self.rng.below(6), sequence: 0, payload_crc: 0 };
        if kind.is_task() {
            header.sequence = self.sequences[worker][index];
            header.length = self.rng.pick(&[CHUNK_HEAD_BYTES as u32, CHUNK_HEAD_BYTES as u32 + (1 << 19)]);
            if self.rng.chance(10) {
                header.sequence = random_number(&mut self.rng);
            }
            self.sequences[worker][index] += 1;
            self.announced[worker][index] = Some(header);
            return self.handle(worker, Input::TaskHeader { lane, header });
        }
        header.sequence = if self.rng.chance(900) { 1 } else { random_number(&mut self.rng) };
        let mut payload = vec![0; self.rng.pick(&[0, 1, 4, 9, 13, 24, 40, 48, 64])];
        for part in payload.chunks_mut(8) {
            let value = random_number(&mut self.rng).to_le_bytes();
            part.copy_from_slice(&value[..part.len()]);
        }
        if self.rng.chance(300) {
            payload = vec![1, 0, 0, 0, 0, 1, 0, b'x'];
        }
        header.length = payload.len() as u32;
        self.handle(worker, Input::Frame { lane, header, payload: &payload });
    }

    fn task(&mut self, worker: usize, lane: LaneId, header: FrameHeader, buffer: BufferId) {
        let mut bytes = [0; CHUNK_HEAD_BYTES];
        for part in bytes.chunks_mut(8) {
            part.copy_from_slice(&random_number(&mut self.rng).to_le_bytes());
        }
        let attempt = 1u32.to_le_bytes();
        if header.kind == FrameKind::Pack {
            bytes[8..12].copy_from_slice(&attempt);
            let head = PackHead::decode(&bytes[..PACK_HEAD_BYTES]).expect("any bytes are a pack's head");
            return self.handle(worker, Input::Pack { lane, header, head, buffer });
        }
        let length = u64::from(header.length) - CHUNK_HEAD_BYTES as u64;
        bytes[16..24].copy_from_slice(&self.rng.pick(&[length, 1 << 19, 1]).to_le_bytes());
        bytes[24] = self.rng.below(3) as u8;
        bytes[28..].copy_from_slice(&attempt);
        let head = ChunkHead::decode(&bytes).expect("the codec is known");
        if self.rng.chance(200) {
            let missing =
                self.rng.pick(&[MissingInput::Baseline, MissingInput::Changed, MissingInput::Parts]);
            return self.handle(worker, Input::DecodeFailed { lane, header, head, buffer, missing });
        }
        self.handle(worker, Input::Chunk { lane, header, head, buffer });
    }

    fn command(&mut self, worker: usize) {
        let id = self.rng.below(2) * self.engines.len() as u64 + worker as u64;
        let job = JobKey { peer: PEER, owner: Owner::Local, id };
        let (attempt, streams, options) = (1, 0, TreeOptions::NONE);
        match self.rng.below(5) {
            0 => self.handle(
                worker,
                Input::Send { job, attempt, destination: b"d", filters: b"", streams, options },
            ),
            1 => self.handle(
                worker,
                Input::Fetch { job, attempt, sources: b"s", filters: b"f", streams, options },
            ),
            2 => self.handle(worker, Input::Pause { job }),
            3 => {
                let (weight, bytes_per_s) = (self.rng.below(256) as u8, random_number(&mut self.rng));
                self.handle(worker, Input::Share { job, share: JobShare { weight, bytes_per_s } });
            }
            _ => self.handle(worker, Input::Cancel { job }),
        }
    }

    fn step(&mut self) {
        let worker = self.rng.below(self.engines.len() as u64) as usize;
        self.now += self.rng.below(SECOND / 100);
        match self.rng.below(100) {
            0 => self.command(worker),
            1..=3 => self.lane_up(worker),
            4 => {
                let lane = LaneId(self.rng.below(u64::from(LANES)) as u32);
                self.lane_down(worker, lane);
            }
            5 => self.handle(worker, Input::Tick),
            6..=50 => self.complete_one(),
            _ => self.frame(worker),
        }
    }

    /// Closes all lanes, completes all operations and advances time. The engines must then be idle.
    fn shut_down(&mut self) {
        for worker in 0..self.engines.len() {
            (0..LANES).for_each(|lane| self.lane_down(worker, LaneId(lane)));
        }
        for _ in 0..100 {
            for _ in 0..self.pending.len() {
                self.complete_one();
            }
            self.now += SECOND;
            (0..self.engines.len()).for_each(|worker| self.handle(worker, Input::Tick));
        }
        for engine in &self.engines {
            assert_eq!(engine.buffers_free(), (BUFFERS as usize, BUFFERS as usize), "buffers are lost");
            assert!(engine.is_idle(), "something is left: {engine:#?}");
        }
    }
}

/// Usually a small number, and sometimes an extreme one.
fn random_number(rng: &mut Rng) -> u64 {
    let (near, any) = (rng.below(5), rng.next_u64());
    let chunk = near << 19;
    rng.pick(&[near, near, near, chunk, chunk, any, u64::MAX])
}

#[test]
fn engine_survives_arbitrary_peer_input() {
    let seeds = std::env::var("DWCP_INPUT_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(150);
    let first: u64 = std::env::var("DWCP_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    for seed in first..first + seeds {
        let survived = std::panic::catch_unwind(|| {
            let mut node = Node::new(seed);
            (0..3000).for_each(|_| node.step());
            node.shut_down();
        });
        let line = "cargo test -p dwcp-transfersim arbitrary_peer_input -- --nocapture";
        assert!(survived.is_ok(), "DWCP_FIRST_SEED={seed} DWCP_INPUT_SEEDS=1 {line}");
    }
}
