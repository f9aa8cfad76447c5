//! The simulated world: both tunnel endpoints, the lanes between them, and the applications on each side.
use std::collections::{BTreeMap, VecDeque};

use dwcp_abi::wire::{Code, TUNNEL_HEADER_BYTES, TUNNEL_PAYLOAD_MAX, TunnelFrame};
use dwcp_engine::{ConnectionKey, LaneEnd, Mux, Opener, TunnelEvent, TunnelLane, TunnelLimits};

use crate::Rng;

/// The parameters of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) connections: u64,
    /// Maximum number of lane failures. After the last one, no further failure can mask a missed retransmission.
    pub(crate) deaths: u64,
    pub(crate) resets: bool,
    pub(crate) slow: bool,
}

/// The results of a run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) lanes_died: u64,
    /// Connections that were aborted.
    pub(crate) broken: u64,
    pub(crate) held_max: u64,
}

pub(crate) struct World {
    seed: u64,
    plan: Plan,
    rng: Rng,
    now: u64,
    ends: [Mux; 2],
    lanes: BTreeMap<TunnelLane, Wire>,
    next_lane: u64,
    /// Keyed by the opener's side and the connection number.
    programs: BTreeMap<(usize, u32), Pair>,
    begun: u64,
    ended: Ended,
    /// A fixed length for every stream, or `None` for random lengths.
    pub(crate) length: Option<u64>,
}

/// A lane: the frames in flight in each direction, and which sides consider it up.
struct Wire {
    towards: [VecDeque<(u64, Vec<u8>)>; 2],
    believed: [bool; 2],
}

/// The two applications of a connection: the client and the target.
struct Pair {
    programs: [Program; 2],
    is_over: [bool; 2],
    is_reset: bool,
}

#[derive(Default)]
struct Program {
    is_connected: bool,
    to_write: u64,
    written: u64,
    is_finished: bool,
    read: u64,
    has_read_end: bool,
}

const STEP: u64 = 1_000_000;
const STEPS_MAX: u64 = 100_000;

impl World {
    pub(crate) fn new(seed: u64, plan: Plan) -> Self {
        let limits = TunnelLimits { connections_max: 16, ..TunnelLimits::default() };
        let ends = [Mux::new(limits, 1), Mux::new(limits, 1)];
        let mut world = Self {
            seed,
            plan,
            rng: Rng::new(seed),
            now: 1,
            ends,
            lanes: BTreeMap::new(),
            next_lane: 0,
            programs: BTreeMap::new(),
            begun: 0,
            ended: Ended::default(),
            length: None,
        };
        world.lane_up();
        world.lane_up();
        world
    }

    pub(crate) fn run(mut self) -> Ended {
        for _ in 0..STEPS_MAX {
            self.now += STEP;
            self.begin();
            self.disturb();
            for end in 0..2 {
                self.ends[end].handle_time(self.now);
                self.deliver(end);
                self.events(end);
                self.work(end);
                self.events(end);
                self.transmit(end);
            }
            self.check();
            let all_begun = self.begun == self.plan.connections;
            // The final frames may still be in flight.
            let left = self.ends.iter().map(|end| end.connections().len()).sum::<usize>();
            if all_begun && left == 0 && self.programs.values().all(|pair| pair.is_over == [true, true]) {
                assert_eq!(self.ends[0].held_bytes() + self.ends[1].held_bytes(), 0, "seed {}", self.seed);
                return self.ended;
            }
        }
        let left: Vec<_> = self.ends.iter().map(Mux::connections).collect();
        panic!("seed {}: the run did not finish; open connections: {left:?}", self.seed);
    }

    /// Opens the connections one at a time, from either side.
    fn begin(&mut self) {
        if self.begun == self.plan.connections || !self.rng.one_in(3) {
            return;
        }
        self.begun += 1;
        let end = self.rng.below(2) as usize;
        let Ok(key) = self.ends[end].open(b"target:1", self.now) else {
            panic!("seed {}: open failed below the connection limit", self.seed)
        };
        let mut program = || {
            let random = if self.rng.one_in(4) { self.rng.below(400_000) } else { self.rng.below(2000) };
            Program { to_write: self.length.unwrap_or(random), ..Program::default() }
        };
        let mut programs = [program(), program()];
        programs[0].is_connected = true;
        self.programs.insert((end, key.number), Pair { programs, is_over: [false; 2], is_reset: false });
    }

    /// Randomly adds lanes, fails lanes and aborts connections.
    fn disturb(&mut self) {
        if self.lanes.values().filter(|lane| lane.believed == [true, true]).count() < 2 && self.rng.one_in(40)
        {
            self.lane_up();
        }
        if self.ended.lanes_died < self.plan.deaths && self.rng.one_in(60) && !self.lanes.is_empty() {
            let at = self.rng.below(self.lanes.len() as u64) as usize;
            let lane = *self.lanes.keys().nth(at).expect("the index is in range");
            let end = self.rng.below(2) as usize;
            self.lane_down(lane, end);
        }
        // The other side eventually notices a failure too.
        let half_dead: Vec<_> =
            self.lanes.iter().filter(|(_, lane)| lane.believed != [true, true]).map(|(id, _)| *id).collect();
        for lane in half_dead {
            if self.rng.one_in(150) {
                self.lane_down(lane, 0);
                self.lane_down(lane, 1);
                self.lanes.remove(&lane);
            }
        }
        if self.plan.resets && self.rng.one_in(30) && !self.programs.is_empty() {
            let at = self.rng.below(self.programs.len() as u64) as usize;
            let (&(opener, number), pair) = self.programs.iter_mut().nth(at).expect("the index is in range");
            let side = self.rng.below(2) as usize;
            if pair.programs[side].is_connected && !pair.is_over[side] {
                (pair.is_reset, pair.is_over[side]) = (true, true);
                let end = if side == 0 { opener } else { 1 - opener };
                let key = ConnectionKey { opener: side_opener(side), number };
                self.ends[end].reset(key, Code::Cancelled, "the program broke off");
                self.ended.broken += 1;
            }
        }
    }

    fn lane_up(&mut self) {
        let lane = TunnelLane(self.next_lane);
        self.next_lane += 1;
        self.ends[0].handle_lane_up(lane, LaneEnd::Dialled, 11, self.now);
        self.ends[1].handle_lane_up(lane, LaneEnd::Accepted, 12, self.now);
        self.lanes.insert(lane, Wire { towards: Default::default(), believed: [true, true] });
    }

    /// One side notices that a lane has failed. Some frames that it had sent still arrive, whatever the other side's
    /// state.
    fn lane_down(&mut self, lane: TunnelLane, end: usize) {
        let Some(wire) = self.lanes.get_mut(&lane) else { return };
        if !std::mem::take(&mut wire.believed[end]) {
            return;
        }
        wire.towards[end].clear();
        let kept = self.rng.below(wire.towards[1 - end].len() as u64 + 1) as usize;
        wire.towards[1 - end].truncate(kept);
        self.ends[end].handle_lane_down(lane, self.now);
        self.ended.lanes_died += 1;
    }

    /// Delivers the frames that have arrived at one side.
    fn deliver(&mut self, end: usize) {
        for (&lane, wire) in &mut self.lanes {
            if !wire.believed[end] {
                continue;
            }
            while wire.towards[end].front().is_some_and(|(at, _)| *at <= self.now) {
                let (_, bytes) = wire.towards[end].pop_front().expect("the queue is not empty");
                let frame = TunnelFrame::decode_front(&bytes)
                    .expect("the frame decodes")
                    .expect("the frame is complete");
                let result = self.ends[end].handle_frame(lane, &frame, self.now);
                assert_eq!(result, Ok(()), "seed {}", self.seed);
            }
        }
    }

    /// Sends a random number of frames on each lane, with a random delay.
    fn transmit(&mut self, end: usize) {
        let mut bytes = [0; TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX];
        for (&lane, wire) in &mut self.lanes {
            for _ in 0..self.rng.below(24) {
                if !wire.believed[end] {
                    break;
                }
                let Some(length) = self.ends[end].poll_frame(lane, self.now, &mut bytes) else { break };
                let queue = &mut wire.towards[1 - end];
                let earliest = queue.back().map_or(0, |(at, _)| *at);
                let at = earliest.max(self.now + self.rng.below(30) * STEP);
                // Frames are lost if the other side has closed the lane.
                if wire.believed[1 - end] {
                    queue.push_back((at, bytes[..length].to_vec()));
                }
            }
        }
    }

    fn events(&mut self, end: usize) {
        while let Some(event) = self.ends[end].poll_event() {
            match event {
                TunnelEvent::Requested { key, target } => {
                    assert_eq!(target, b"target:1");
                    let pair =
                        self.programs.get_mut(&(1 - end, key.number)).expect("the connection was opened");
                    assert!(!pair.programs[1].is_connected, "seed {}: connected twice", self.seed);
                    pair.programs[1].is_connected = true;
                    self.ends[end].accept(key);
                }
                TunnelEvent::Closed { key } => {
                    let (side, pair) = self.pair(end, key);
                    let program = &pair.programs[side];
                    assert!(program.is_finished && program.has_read_end);
                    pair.is_over[side] = true;
                }
                TunnelEvent::Reset { key, code, .. } | TunnelEvent::Refused { key, code, .. } => {
                    let seed = self.seed;
                    let (side, pair) = self.pair(end, key);
                    assert!(pair.is_reset, "seed {seed}: {key:?} at {end} broke off: {code:?}");
                    pair.is_over[side] = true;
                    if !pair.programs[1].is_connected {
                        // The connection ended before it reached the target.
                        pair.is_over[1] = true;
                    }
                }
                TunnelEvent::Silent { lane } => {
                    if let Some(wire) = self.lanes.get_mut(&lane) {
                        wire.believed[end] = false;
                        wire.towards[end].clear();
                    }
                }
                TunnelEvent::Probed { .. } => panic!("seed {}: no probe was sent", self.seed),
                TunnelEvent::Stale { .. } => panic!("seed {}: no side restarted", self.seed),
                TunnelEvent::Opened { .. } | TunnelEvent::Readable { .. } | TunnelEvent::Writable { .. } => {}
            }
        }
    }

    fn pair(&mut self, end: usize, key: ConnectionKey) -> (usize, &mut Pair) {
        let (opener, side) = if key.opener == Opener::Local { (end, 0) } else { (1 - end, 1) };
        (side, self.programs.get_mut(&(opener, key.number)).expect("known"))
    }

    /// Lets the applications on one side write, read and finish.
    fn work(&mut self, end: usize) {
        for (&(opener, number), pair) in &mut self.programs {
            let side = usize::from(opener != end);
            if pair.is_reset && side == 1 && !pair.programs[1].is_connected && pair.is_over[0] {
                pair.is_over[1] = true;
            }
            if pair.is_over[side] || !pair.programs[side].is_connected {
                continue;
            }
            let key = ConnectionKey { opener: side_opener(side), number };
            let (mux, program) = (&mut self.ends[end], &mut pair.programs[side]);
            let write_size_max = if self.rng.one_in(3) { 100_000 } else { 50 };
            let write_size = 1 + self.rng.below(write_size_max);
            let count = write_size.min(program.to_write - program.written);
            let bytes: Vec<u8> = (program.written..program.written + count)
                .map(|at| content(opener, number, side, at))
                .collect();
            program.written += mux.write(key, &bytes) as u64;
            if program.written == program.to_write && !program.is_finished && self.rng.one_in(4) {
                program.is_finished = true;
                mux.finish(key);
            }
            if self.plan.slow && !self.rng.one_in(12) {
                continue;
            }
            loop {
                let readable = mux.readable(key);
                if readable.is_empty() {
                    break;
                }
                let count = readable.len().min(1 + self.rng.below(90_000) as usize);
                for (&byte, at) in readable[..count].iter().zip(program.read..) {
                    let expected = content(opener, number, 1 - side, at);
                    assert_eq!(byte, expected, "seed {}: byte {at} of {key:?} at {end}", self.seed);
                }
                program.read += count as u64;
                mux.consume(key, count);
            }
            if mux.take_end(key) {
                program.has_read_end = true;
                let other = pair.programs[1 - side].to_write;
                assert_eq!(pair.programs[side].read, other, "seed {}: the end came early", self.seed);
            }
        }
    }

    fn check(&mut self) {
        for end in &self.ends {
            // Each connection may hold one receive window and one send buffer.
            let most = self.programs.len() as u64 * 2 * (TunnelLimits::default().window_max + 100_000);
            assert!(end.held_bytes() <= most, "seed {}: {} bytes", self.seed, end.held_bytes());
            self.ended.held_max = self.ended.held_max.max(end.held_bytes());
        }
    }
}

fn side_opener(side: usize) -> Opener {
    if side == 0 { Opener::Local } else { Opener::Peer }
}

/// The expected byte at an offset of a stream.
fn content(opener: usize, number: u32, side: usize, at: u64) -> u8 {
    let mixed = (at ^ u64::from(number) << 40 ^ (opener as u64) << 60 ^ (side as u64) << 61)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 56) as u8
}
