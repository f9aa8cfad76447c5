//! Virtual time: the event queue and the loop that runs it.
mod check;
mod comparison;
mod control;
mod disk;
mod hostile;
mod network;
mod paths;
mod perform;
mod scanner;
mod tree;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use dwcp_engine::{Hash, Input, JobKey, Time};

use self::control::Job;
use self::hostile::Hostile;
use self::network::Connection;
use crate::Summary;
use crate::node::Node;
use crate::op::{Completion, Op};
use crate::rng::Rng;
use crate::scenario::{MS, SECOND, Scenario};

/// The complete state of a run.
pub(super) struct World {
    pub(super) now: Time,
    pub(super) rng: Rng,
    pub(super) scenario: Scenario,
    pub(super) nodes: Vec<Node>,
    connections: Vec<Connection>,
    jobs: Vec<Job>,
    hostile: Hostile,
    /// Digests that senders announced, by job, attempt and object.
    pub(super) digests: BTreeMap<(usize, u32, u64), Hash>,
    /// Objects that resumed from a partial file.
    pub(super) resumed: u64,
    /// Segments that a receiver copied from its baseline.
    pub(super) copied: u64,
    /// Delta chunks that could not be decoded.
    pub(super) undecodable: u64,
    /// Jobs for which the sender has received a response.
    pub(super) answered: BTreeSet<(usize, JobKey)>,
    /// Chunks that were sent before that response.
    pub(super) speculative: u64,
    /// Tasks that were returned with `TaskReturn`.
    pub(super) returned: u64,
    /// The bytes that were sent on each link.
    pub(super) link_bytes: [u64; 2],
    /// Dialling fails before this time.
    pub(super) outage_until: Time,
    events: BTreeMap<(Time, u64), Event>,
    order: u64,
    steps: u64,
    trace: u64,
}

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Event {
    RunWorker { node: usize, epoch: u32, worker: usize },
    Complete { node: usize, epoch: u32, worker: usize, completion: Completion },
    Op { node: usize, epoch: u32, worker: usize, op: Op },
    Sent { connection: usize, side: usize },
    Arrive { connection: usize, side: usize, bytes: Rc<Vec<u8>>, range: Range<usize> },
    Up { connection: usize, side: usize, instance: u64 },
    Notice { connection: usize, side: usize },
    Down { connection: usize, side: usize },
    Kill { connection: usize },
    Stall,
    StallWithStandby,
    Outage { length: Time },
    Cut { link: usize },
    Dialled { node: usize, number: u64 },
    TendPaths { node: usize, epoch: u32 },
    LaneFault,
    Crash { node: usize },
    Boot { node: usize },
    Submit { job: usize, attempt: u32 },
    Cancel { job: usize },
    Retry { job: usize },
    Share { job: usize },
    Change { job: usize, entry: usize },
    HostileSend,
}

/// More events than this in one run indicate an endless loop.
const STEPS_MAX: u64 = 3_000_000;
/// Every job must have ended by this time.
const DEADLINE: Time = 900 * SECOND;
/// The peers must have released all job state by this time.
const QUIET_DEADLINE: Time = DEADLINE + 100 * SECOND;
/// The longest time until an end notices that its connection is broken.
const NOTICE_DELAY_MAX: Time = 25 * SECOND;
/// Probability that a crash is a power failure.
const POWER_LOSSES_PER_MILLE: u64 = 350;

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let scenario = Scenario::new(&mut rng);
        Self::of(seed, rng, scenario)
    }

    /// Creates a run with a specific scenario.
    pub(super) fn with_scenario(seed: u64, conditions: impl FnOnce(&mut Rng) -> Scenario) -> Self {
        let mut rng = Rng::new(seed);
        let scenario = conditions(&mut rng);
        Self::of(seed, rng, scenario)
    }

    fn of(seed: u64, rng: Rng, scenario: Scenario) -> Self {
        let mut world = Self {
            now: 0,
            rng,
            nodes: (0..scenario.nodes).map(|_| Node::new()).collect(),
            scenario,
            connections: Vec::new(),
            jobs: Vec::new(),
            hostile: Hostile::default(),
            digests: BTreeMap::new(),
            resumed: 0,
            copied: 0,
            undecodable: 0,
            answered: BTreeSet::new(),
            speculative: 0,
            returned: 0,
            link_bytes: [0; 2],
            outage_until: 0,
            events: BTreeMap::new(),
            order: 0,
            steps: 0,
            trace: seed,
        };
        for node in 0..world.nodes.len() {
            world.after(0, Event::Boot { node });
        }
        world.schedule_jobs();
        world.schedule_faults();
        world
    }

    pub(super) fn run(mut self) -> Summary {
        while !self.jobs_have_ended() {
            assert!(self.now < DEADLINE, "jobs do not end: {}", self.open_jobs());
            self.step();
        }
        let jobs_ended = self.now;
        while !self.engines_are_idle() {
            assert!(self.now < QUIET_DEADLINE, "the other ends of jobs stay open: {}", self.open_jobs());
            self.step();
        }
        for connection in 0..self.connections.len() {
            self.kill(connection, 10 * MS);
        }
        self.stop_dialling();
        // One end of a connection that broke earlier may not have noticed it yet.
        let end = self.now + NOTICE_DELAY_MAX + 5 * SECOND;
        while self.now < end && !self.events.is_empty() {
            self.step();
        }
        self.check_leaks();
        let done = self.check_jobs();
        Summary {
            done,
            not_done: self.jobs.len() - done,
            resumed: self.resumed,
            copied: self.copied,
            undecodable: self.undecodable,
            speculative: self.speculative,
            returned: self.returned,
            link_bytes: self.link_bytes,
            steps: self.steps,
            jobs_ended,
            ended: self.now,
            trace: self.trace,
        }
    }

    fn step(&mut self) {
        let Some(((time, _), event)) = self.events.pop_first() else {
            panic!("the event queue is empty: {}", self.open_jobs());
        };
        self.steps += 1;
        if let Some((_, node)) = self.scenario.crash_at.filter(|&(step, _)| step == self.steps) {
            self.crash(node);
        }
        assert!(self.steps < STEPS_MAX, "the run has too many steps: {}", self.open_jobs());
        self.now = time;
        self.dispatch(event);
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::RunWorker { node, epoch, worker } => {
                if self.is_running(node, epoch)
                    && self.nodes[node].workers[worker].wake_time == Some(self.now)
                {
                    self.trace_value((node * 4 + worker) as u64);
                    if self.is_hostile(node) {
                        self.run_hostile_once(node)
                    } else {
                        self.run_once(node, worker)
                    }
                }
            }
            Event::Complete { node, epoch, worker, completion } => {
                if self.is_running(node, epoch) {
                    self.complete(node, worker, completion);
                }
            }
            Event::Op { node, epoch, worker, op } => {
                if self.is_running(node, epoch) {
                    self.execute(node, worker, op);
                }
            }
            Event::Sent { connection, side } => self.sent(connection, side),
            Event::Arrive { connection, side, bytes, range } => self.arrive(connection, side, &bytes[range]),
            Event::Up { connection, side, instance } => self.up(connection, side, instance),
            Event::Notice { connection, side } => self.notice(connection, side),
            Event::Down { connection, side } => self.down(connection, side),
            Event::Kill { connection } => self.kill(connection, 500 * MS),
            Event::Stall => self.stall(),
            Event::StallWithStandby => self.stall_with_standby(),
            Event::Outage { length } => self.outage(length),
            Event::Cut { link } => self.cut(link),
            Event::Dialled { node, number } => self.dialled(node, number),
            Event::TendPaths { node, epoch } => {
                if self.is_running(node, epoch) {
                    self.tend_paths(node);
                    // With one link there is no failure to detect, and fewer steps make a run faster.
                    let interval = if self.scenario.links > 1 { 100 * MS } else { 300 * MS };
                    self.after(interval, Event::TendPaths { node, epoch });
                }
            }
            Event::LaneFault => self.lane_fault(),
            Event::Crash { node } => self.crash(node),
            Event::Boot { node } => self.boot(node),
            Event::Submit { job, attempt } => self.submit(job, attempt),
            Event::Cancel { job } => self.cancel(job),
            Event::Retry { job } => self.retry(job),
            Event::Share { job } => self.share(job),
            Event::Change { job, entry } => {
                let entry = &mut self.jobs[job].entries[entry];
                entry.change(&mut self.rng);
            }
            Event::HostileSend => self.hostile_send(),
        }
    }

    fn is_running(&self, node: usize, epoch: u32) -> bool {
        self.nodes[node].up && self.nodes[node].epoch == epoch
    }

    fn boot(&mut self, node: usize) {
        // Later incarnations have higher numbers.
        let instance = u64::from(self.nodes[node].epoch) << 32 | self.rng.next_u64() >> 32;
        let workers = self.scenario.workers[node];
        self.nodes[node].boot(instance, workers, &self.scenario);
        let epoch = self.nodes[node].epoch;
        self.configure_paths(node);
        self.after(100 * MS, Event::TendPaths { node, epoch });
        self.resubmit_after_boot(node);
    }

    fn crash(&mut self, node: usize) {
        if !self.nodes[node].up {
            return;
        }
        self.nodes[node].crash();
        if self.rng.chance(POWER_LOSSES_PER_MILLE) {
            for partial in self.nodes[node].partial_files.values_mut() {
                partial.lose_power(&mut self.rng);
            }
        }
        for connection in 0..self.connections.len() {
            if self.connections[connection].ends.iter().any(|end| end.node == node) {
                self.kill(connection, 1000 * MS);
            }
        }
        let after = self.rng.between(1, 3000) * MS;
        self.after(after, Event::Boot { node });
    }

    fn lane_fault(&mut self) {
        if !self.faults_on() {
            return;
        }
        let alive = self.connections_alive();
        if !alive.is_empty() {
            let connection = self.rng.pick(&alive);
            if self.rng.chance(250) {
                // The kernel drops a stalled connection after at most 25 s.
                let seconds = if self.rng.chance(700) { 1..=4 } else { 15..=25 };
                self.stall_direction(connection, seconds);
            } else {
                self.kill(connection, 1000 * MS);
            }
        }
        let after = self.rng.between(1, 2 * self.scenario.lane_failure_interval);
        self.after(after, Event::LaneFault);
    }

    fn stall(&mut self) {
        let alive = self.connections_alive();
        let connection = self.rng.pick(&alive);
        self.stall_direction(connection, 25..=30);
    }

    /// Stalls all lanes but one as soon as they exist, and imitates rate control, which takes the path for a slow one.
    fn stall_with_standby(&mut self) {
        let alive = self.connections_alive();
        if alive.len() < usize::from(self.scenario.streams) {
            return self.after(100 * MS, Event::StallWithStandby);
        }
        let working = self.rng.pick(&alive);
        for connection in alive.into_iter().filter(|&connection| connection != working) {
            self.stall_direction(connection, 120..=120);
        }
        let lanes = self.rng.between(1, 2) as u16;
        let bytes_per_s = self.rng.pick(&[None, Some(1000)]);
        let rtt_ns = 2 * self.scenario.delay;
        for side in 0..2 {
            let end = self.connections[working].ends[side];
            let path = self.end_lane(working, side).expect("the connection is alive").ticket.path;
            let engine = &mut self.nodes[end.node].workers[end.worker].engine;
            engine.handle(self.now, Input::PathLanes { path, lanes, window_bytes: 0 });
            engine.handle(self.now, Input::PathRate { path, bytes_per_s, rtt_ns });
            self.wake(end.node, end.worker);
        }
    }

    /// Stalls every lane, and makes dialling fail for `length`.
    fn outage(&mut self, length: Time) {
        self.outage_until = self.now + length;
        for connection in self.connections_alive() {
            self.blackhole(connection);
        }
    }

    /// Stalls the lanes of one link.
    fn cut(&mut self, link: usize) {
        for connection in self.connections_alive() {
            if self.connections[connection].link == link {
                self.blackhole(connection);
            }
        }
    }

    fn connections_alive(&self) -> Vec<usize> {
        (0..self.connections.len()).filter(|&index| !self.connections[index].dead).collect()
    }

    pub(super) fn faults_on(&self) -> bool {
        self.now < self.scenario.faults_until
    }

    pub(super) fn at(&mut self, time: Time, event: Event) {
        self.order += 1;
        self.events.insert((time, self.order), event);
    }

    pub(super) fn after(&mut self, delay: Time, event: Event) {
        self.at(self.now + delay, event);
    }

    /// Queues a completion for a worker's next loop iteration.
    pub(super) fn complete(&mut self, node: usize, worker: usize, completion: Completion) {
        self.nodes[node].workers[worker].completions.push(completion);
        self.wake(node, worker);
    }

    pub(super) fn wake(&mut self, node: usize, worker: usize) {
        let most = self.scenario.wakeup_delay;
        let delay =
            if self.rng.chance(900) { self.rng.below(most / 10 + 1) } else { self.rng.below(most + 1) };
        self.wake_at(node, worker, self.now + delay);
    }

    pub(super) fn wake_at(&mut self, node: usize, worker: usize, time: Time) {
        let epoch = self.nodes[node].epoch;
        let state = &mut self.nodes[node].workers[worker];
        let time = time.max(self.now);
        if state.wake_time.is_some_and(|at| at <= time) {
            return;
        }
        state.wake_time = Some(time);
        self.at(time, Event::RunWorker { node, epoch, worker });
    }

    /// Mixes a value into the run's digest.
    pub(super) fn trace_value(&mut self, value: u64) {
        self.trace = (self.trace ^ self.now ^ value << 48).wrapping_mul(0x0100_0000_01b3).rotate_left(17);
    }
}
