//! The simulated world: both tunnel endpoints, the lanes between them, and the applications on each side.
use std::collections::{BTreeMap, VecDeque};

use dwcp_abi::wire::{ErrorCode, TUNNEL_HEADER_BYTES, TUNNEL_PAYLOAD_MAX, TunnelFrame};
use dwcp_engine::{ConnectionKey, LaneEnd, Mux, Opener, Striping, TunnelEvent, TunnelLane, TunnelLimits};

use crate::tunnel::Rng;

/// The parameters of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scenario {
    pub(crate) connections: u64,
    /// Maximum number of lane failures. After the last one, no further failure can mask a missed retransmission.
    pub(crate) lane_failures: u64,
    pub(crate) resets: bool,
    pub(crate) slow: bool,
    /// The number of stripe lanes. If there are any, streams are long enough to use them.
    pub(crate) stripes: usize,
}

/// The results of a run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) lanes_failed: u64,
    /// Connections that were aborted.
    pub(crate) broken: u64,
    pub(crate) held_max: u64,
    /// Bytes sent on stripe lanes.
    pub(crate) striped_bytes: u64,
}

pub(crate) struct World {
    seed: u64,
    scenario: Scenario,
    rng: Rng,
    now: u64,
    ends: [Mux; 2],
    lanes: BTreeMap<TunnelLane, Wire>,
    next_lane: u64,
    /// Keyed by the opener's side and the connection number.
    applications: BTreeMap<(usize, u32), Pair>,
    begun: u64,
    ended: Summary,
    /// A fixed length for every stream, or `None` for random lengths.
    pub(crate) length: Option<u64>,
}

/// A lane: the frames in flight in each direction, and which sides consider it up.
struct Wire {
    towards: [VecDeque<(u64, Vec<u8>)>; 2],
    believed: [bool; 2],
    is_stripe: bool,
}

/// The two applications of a connection: the client and the target.
struct Pair {
    applications: [Application; 2],
    is_finished: [bool; 2],
    is_reset: bool,
}

#[derive(Default)]
struct Application {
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
    pub(crate) fn new(seed: u64, scenario: Scenario) -> Self {
        let limits = TunnelLimits { connections_max: 16, ..TunnelLimits::default() };
        let ends = [Mux::new(limits, 1), Mux::new(limits, 1)];
        let mut world = Self {
            seed,
            scenario,
            rng: Rng::new(seed),
            now: 1,
            ends,
            lanes: BTreeMap::new(),
            next_lane: 0,
            applications: BTreeMap::new(),
            begun: 0,
            ended: Summary::default(),
            length: None,
        };
        world.lane_up();
        world.lane_up();
        world
    }

    pub(crate) fn run(mut self) -> Summary {
        for _ in 0..STEPS_MAX {
            self.now += STEP;
            self.begin();
            self.inject_faults();
            for end in 0..2 {
                self.ends[end].handle_time(self.now);
                self.deliver(end);
                self.events(end);
                self.work(end);
                self.events(end);
                self.transmit(end);
            }
            self.check();
            let all_begun = self.begun == self.scenario.connections;
            // The final frames may still be in flight.
            let left = self.ends.iter().map(|end| end.connections().len()).sum::<usize>();
            if all_begun
                && left == 0
                && self.applications.values().all(|pair| pair.is_finished == [true, true])
            {
                assert_eq!(self.ends[0].held_bytes() + self.ends[1].held_bytes(), 0, "seed {}", self.seed);
                return self.ended;
            }
        }
        let left: Vec<_> = self.ends.iter().map(Mux::connections).collect();
        panic!("seed {}: the run did not finish; open connections: {left:?}", self.seed);
    }

    /// Opens the connections one at a time, from either side.
    fn begin(&mut self) {
        if self.begun == self.scenario.connections || !self.rng.one_in(3) {
            return;
        }
        self.begun += 1;
        let end = self.rng.below(2) as usize;
        let Ok(key) = self.ends[end].open(b"target:1", self.now) else {
            panic!("seed {}: open failed below the connection limit", self.seed)
        };
        let mut application = || {
            let random = if self.rng.one_in(4) { self.rng.below(400_000) } else { self.rng.below(2000) };
            let random = if self.scenario.stripes > 0 { 500_000 + 2 * random } else { random };
            Application { to_write: self.length.unwrap_or(random), ..Application::default() }
        };
        let mut applications = [application(), application()];
        applications[0].is_connected = true;
        self.applications
            .insert((end, key.number), Pair { applications, is_finished: [false; 2], is_reset: false });
    }

    /// Randomly adds lanes, fails lanes and aborts connections.
    fn inject_faults(&mut self) {
        if self.healthy_lanes(|lane| !lane.is_stripe) < 2 && self.rng.one_in(40) {
            self.lane_up();
        }
        if self.scenario.stripes > 0 {
            self.vary_striping();
        }
        if self.ended.lanes_failed < self.scenario.lane_failures
            && self.rng.one_in(60)
            && !self.lanes.is_empty()
        {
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
        if self.scenario.resets && self.rng.one_in(30) && !self.applications.is_empty() {
            let at = self.rng.below(self.applications.len() as u64) as usize;
            let (&(opener, number), pair) =
                self.applications.iter_mut().nth(at).expect("the index is in range");
            let side = self.rng.below(2) as usize;
            if pair.applications[side].is_connected && !pair.is_finished[side] {
                (pair.is_reset, pair.is_finished[side]) = (true, true);
                let end = if side == 0 { opener } else { 1 - opener };
                let key = ConnectionKey { opener: side_opener(side), number };
                self.ends[end].reset(key, ErrorCode::Cancelled, "the program broke off");
                self.ended.broken += 1;
            }
        }
    }

    fn lane_up(&mut self) {
        let lane = TunnelLane(self.next_lane);
        self.next_lane += 1;
        self.ends[0].handle_lane_up(lane, LaneEnd::Dialled, 11, self.now);
        self.ends[1].handle_lane_up(lane, LaneEnd::Accepted, 12, self.now);
        self.lanes
            .insert(lane, Wire { towards: Default::default(), believed: [true, true], is_stripe: false });
    }

    fn healthy_lanes(&self, wanted: impl Fn(&Wire) -> bool) -> usize {
        self.lanes.values().filter(|lane| lane.believed == [true, true] && wanted(lane)).count()
    }

    /// Replaces failed stripe lanes, and changes how each side uses them.
    fn vary_striping(&mut self) {
        if self.healthy_lanes(|lane| lane.is_stripe) < self.scenario.stripes && self.rng.one_in(10) {
            let lane = TunnelLane(self.next_lane);
            self.next_lane += 1;
            self.ends[0].handle_stripe_up(lane, LaneEnd::Dialled, 11, self.now);
            self.ends[1].handle_stripe_up(lane, LaneEnd::Accepted, 12, self.now);
            self.lanes
                .insert(lane, Wire { towards: Default::default(), believed: [true, true], is_stripe: true });
        }
        if self.rng.one_in(20) {
            let setting = Striping { lanes: self.rng.below(8) as u16, is_exclusive: !self.rng.one_in(4) };
            self.ends[self.rng.below(2) as usize].set_striping(setting);
        }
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
        self.ended.lanes_failed += 1;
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
            for _ in 0..self.rng.below(if self.scenario.stripes > 0 { 2 } else { 24 }) {
                if !wire.believed[end] {
                    break;
                }
                let Some(length) = self.ends[end].poll_frame(lane, self.now, &mut bytes) else { break };
                self.ended.striped_bytes += if wire.is_stripe { length as u64 } else { 0 };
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
                        self.applications.get_mut(&(1 - end, key.number)).expect("the connection was opened");
                    assert!(!pair.applications[1].is_connected, "seed {}: connected twice", self.seed);
                    pair.applications[1].is_connected = true;
                    self.ends[end].accept(key);
                }
                TunnelEvent::Closed { key } => {
                    let (side, pair) = self.pair(end, key);
                    let application = &pair.applications[side];
                    assert!(application.is_finished && application.has_read_end);
                    pair.is_finished[side] = true;
                }
                TunnelEvent::Reset { key, code, .. } | TunnelEvent::Refused { key, code, .. } => {
                    let seed = self.seed;
                    let (side, pair) = self.pair(end, key);
                    assert!(pair.is_reset, "seed {seed}: {key:?} at {end} broke off: {code:?}");
                    pair.is_finished[side] = true;
                    if !pair.applications[1].is_connected {
                        // The connection ended before it reached the target.
                        pair.is_finished[1] = true;
                    }
                }
                TunnelEvent::LaneTimedOut { lane } => {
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
        (side, self.applications.get_mut(&(opener, key.number)).expect("known"))
    }

    /// Lets the applications on one side write, read and finish.
    fn work(&mut self, end: usize) {
        for (&(opener, number), pair) in &mut self.applications {
            let side = usize::from(opener != end);
            if pair.is_reset && side == 1 && !pair.applications[1].is_connected && pair.is_finished[0] {
                pair.is_finished[1] = true;
            }
            if pair.is_finished[side] || !pair.applications[side].is_connected {
                continue;
            }
            let key = ConnectionKey { opener: side_opener(side), number };
            let (mux, application) = (&mut self.ends[end], &mut pair.applications[side]);
            let write_size_max = if self.rng.one_in(3) { 100_000 } else { 50 };
            let write_size = 1 + self.rng.below(write_size_max);
            let count = write_size.min(application.to_write - application.written);
            let bytes: Vec<u8> = (application.written..application.written + count)
                .map(|at| content(opener, number, side, at))
                .collect();
            application.written += mux.write(key, &bytes) as u64;
            if application.written == application.to_write && !application.is_finished && self.rng.one_in(4) {
                application.is_finished = true;
                mux.finish(key);
            }
            if self.scenario.slow && !self.rng.one_in(12) {
                continue;
            }
            loop {
                let readable = mux.readable(key);
                if readable.is_empty() {
                    break;
                }
                let count = readable.len().min(1 + self.rng.below(90_000) as usize);
                for (&byte, at) in readable[..count].iter().zip(application.read..) {
                    let expected = content(opener, number, 1 - side, at);
                    assert_eq!(byte, expected, "seed {}: byte {at} of {key:?} at {end}", self.seed);
                }
                application.read += count as u64;
                mux.consume(key, count);
            }
            if mux.take_end(key) {
                application.has_read_end = true;
                let other = pair.applications[1 - side].to_write;
                assert_eq!(pair.applications[side].read, other, "seed {}: the end came early", self.seed);
            }
        }
    }

    fn check(&mut self) {
        for end in &self.ends {
            // Each connection may hold one receive window and one send buffer.
            let most = self.applications.len() as u64 * 2 * (TunnelLimits::default().window_max + 100_000);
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
