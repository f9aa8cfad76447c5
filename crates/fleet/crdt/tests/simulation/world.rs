//! The simulated nodes, faulty network, skewed clocks and writers, and the invariant checks.
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use dwcp_crdt::{Dot, Input, Limits, Mutation, NodeId, Now, Output, RejectReason, Replica, Settings, Stamp};

use crate::oracle::Oracle;
use crate::rng::Rng;

/// What happened in a history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) writes: u64,
    pub(crate) removals: u64,
    pub(crate) state_losses: u64,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) compared: u64,
}

impl Summary {
    pub(crate) fn add(&mut self, other: &Self) {
        self.writes += other.writes;
        self.removals += other.removals;
        self.state_losses += other.state_losses;
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.compared += other.compared;
    }
}

struct Node {
    replica: Replica,
    /// How far the node's wall clock is ahead.
    clock_offset_ms: u64,
    is_up: bool,
    /// The writes that were live after the last event. `gone` holds those that were live earlier.
    live: BTreeSet<Dot>,
    gone: BTreeSet<Dot>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Timer(usize),
    Deliver { from: usize, to: usize, bytes: Vec<u8> },
    Write,
    Fault,
}

pub(crate) struct World {
    rng: Rng,
    now_ns: u64,
    nodes: Vec<Node>,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    /// Order of events at the same time.
    count: u64,
    lost_per_mille: u64,
    duplicated_per_mille: u64,
    delay_ns: u64,
    /// Blocked links, as (sender, receiver).
    cut: BTreeSet<(usize, usize)>,
    is_calm: bool,
    added: i64,
    oracle: Oracle,
    summary: Summary,
    mutation: Option<Mutation>,
}

impl World {
    pub(crate) fn new(seed: u64, mutation: Option<Mutation>) -> Self {
        let mut rng = Rng::new(seed);
        let nodes = rng.between(2, 8) as usize;
        let mut world = Self {
            now_ns: 0,
            nodes: Vec::new(),
            events: BinaryHeap::new(),
            count: 0,
            lost_per_mille: rng.below(200),
            duplicated_per_mille: rng.below(50),
            delay_ns: rng.between(1, 150) * MS,
            cut: BTreeSet::new(),
            is_calm: false,
            added: 0,
            oracle: Oracle::default(),
            summary: Summary::default(),
            mutation,
            rng,
        };
        for index in 0..nodes {
            // The first two nodes always have clocks within the allowed skew.
            let has_wrong_clock = index > 1 && world.rng.chance(50);
            let clock_offset_ms = if has_wrong_clock { 3_600_000 } else { world.rng.below(SKEW_MS / 4) };
            let replica = world.replica(index, clock_offset_ms);
            let (live, gone) = Default::default();
            world.nodes.push(Node { replica, clock_offset_ms, is_up: true, live, gone });
            world.begin(index);
        }
        world.at(0, Event::Write);
        world.at(SECOND, Event::Fault);
        world
    }

    pub(crate) fn run(mut self) -> Summary {
        let fault_period = self.rng.between(5, 30) * SECOND;
        self.until(fault_period);
        self.stop_faults();
        self.until(self.now_ns + 3 * INTERVAL);
        self.check_equal();
        self.check_fresh();
        for node in &self.nodes {
            self.summary.compared += node.replica.stats().compared;
        }
        self.summary
    }

    fn wall(&self, clock_offset_ms: u64) -> Now {
        Now { monotonic_ns: self.now_ns, wall_ms: START_MS + self.now_ns / MS + clock_offset_ms }
    }

    fn now(&self, node: usize) -> Now {
        self.wall(self.nodes[node].clock_offset_ms)
    }

    fn replica(&self, index: usize, clock_offset_ms: u64) -> Replica {
        let mut settings = Settings::new(NodeId(index as u64), INTERVAL);
        settings.limits = Limits { entries: 64, bytes: 8192, tombstones: TOMBSTONES };
        (settings.response_bytes, settings.skew_max_ms) = (ANSWER_BYTES, SKEW_MS);
        settings.mutation = self.mutation;
        Replica::new(settings, self.wall(clock_offset_ms))
    }

    /// Sets the node's members and starts its timer.
    fn begin(&mut self, index: usize) {
        let members: Vec<NodeId> = (0..8).map(NodeId).collect();
        let now = self.now(index);
        self.nodes[index]
            .replica
            .handle(now, Input::Members(&members))
            .expect("setting the members cannot fail");
        let begin = self.rng.below(INTERVAL);
        self.at(begin, Event::Timer(index));
    }

    fn at(&mut self, after_ns: u64, event: Event) {
        self.count += 1;
        self.events.push(Reverse((self.now_ns + after_ns, self.count, event)));
    }

    fn until(&mut self, end_ns: u64) {
        while let Some(Reverse((at_ns, ..))) = self.events.peek()
            && *at_ns <= end_ns
        {
            let Some(Reverse((at_ns, _, event))) = self.events.pop() else { break };
            self.now_ns = at_ns;
            self.step(event);
        }
        self.now_ns = end_ns;
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Timer(index) => {
                // The timer keeps running while a node is down.
                let due = self.nodes[index].replica.poll_timeout().unwrap_or(0);
                if self.nodes[index].is_up && due <= self.now_ns {
                    let now = self.now(index);
                    self.nodes[index].replica.handle(now, Input::Timeout).expect("a timeout cannot fail");
                    self.drain(index);
                }
                self.at(INTERVAL, Event::Timer(index));
            }
            Event::Deliver { from, to, bytes } => {
                if !self.nodes[to].is_up {
                    return;
                }
                let now = self.now(to);
                let input = Input::Message { from: NodeId(from as u64), bytes: &bytes };
                let done = self.nodes[to].replica.handle(now, input);
                assert!(matches!(done, Ok(()) | Err(RejectReason::Future)), "{done:?}");
                self.drain(to);
            }
            Event::Write if !self.is_calm => {
                self.write();
                let pause = self.rng.below(400) * MS;
                self.at(pause, Event::Write);
            }
            Event::Fault if !self.is_calm => {
                self.fault();
                let pause = self.rng.between(500, 4000) * MS;
                self.at(pause, Event::Fault);
            }
            Event::Write | Event::Fault => {}
        }
    }

    fn drain(&mut self, from: usize) {
        self.check_invariants(from);
        while let Some(output) = self.nodes[from].replica.poll_output() {
            let Output::Send { to: NodeId(to), bytes } = output else { continue };
            assert!(bytes.len() <= ANSWER_BYTES + MORE_BYTES, "a message of {} bytes", bytes.len());
            let to = to as usize;
            self.summary.messages += 1;
            self.summary.bytes += bytes.len() as u64;
            let is_lost = self.cut.contains(&(from, to)) || self.rng.chance(self.lost_per_mille);
            if to >= self.nodes.len() || is_lost {
                continue;
            }
            let copies = if self.rng.chance(self.duplicated_per_mille) { 2 } else { 1 };
            for _ in 0..copies {
                let delay = self.rng.between(self.delay_ns / 10, self.delay_ns);
                self.at(delay, Event::Deliver { from, to, bytes: bytes.clone() });
            }
        }
    }

    /// Checks after every event that no removed write has reappeared and that all sizes are within their limits.
    fn check_invariants(&mut self, index: usize) {
        let latest = Stamp::of_ms(START_MS + self.now_ns / MS + 2 * SKEW_MS);
        let writers = self.nodes.len();
        let node = &mut self.nodes[index];
        let live: BTreeSet<Dot> = node.replica.store().dots().collect();
        node.gone.extend(node.live.difference(&live));
        let back = node.gone.intersection(&live).next();
        assert!(back.is_none(), "{back:?} reappeared on node {index}");
        let (entries, tombstones, _) = node.replica.store().size();
        assert!(tombstones <= writers * TOMBSTONES, "{tombstones} tombstones are stored");
        assert!(entries <= writers * 2 * 64, "{entries} entries");
        // A node whose own clock is far ahead accepts future timestamps.
        let future = live.iter().find(|dot| dot.stamp > latest && node.clock_offset_ms <= SKEW_MS);
        assert!(future.is_none(), "node {index} took {future:?} at {latest:?}");
        node.live = live;
    }

    fn write(&mut self) {
        let index = self.rng.below(self.nodes.len() as u64) as usize;
        if !self.nodes[index].is_up {
            return;
        }
        let now = self.now(index);
        // Use few keys, so that writers conflict.
        let key = format!("{}/{}", self.rng.pick(&["set", "map"]), self.rng.below(12)).into_bytes();
        let replaced = self.oracle.live(self.nodes[index].replica.store(), &key);
        let replica = &mut self.nodes[index].replica;
        match self.rng.below(10) {
            0 => {
                let change = self.rng.between(1, 100) as i64 - 50;
                replica.add(now, b"count", change).expect("within the limits");
                self.added += change;
                return self.check_invariants(index);
            }
            1..=4 if !replaced.is_empty() => {
                replica.remove(now, &key);
                assert!(replica.store().get(&key).is_none(), "a removal takes effect locally");
                self.note(index, &key, replaced, true);
                self.summary.removals += 1;
            }
            _ => {
                let value = vec![0; self.rng.below(200) as usize];
                replica.put(now, &key, &value).expect("within the limits");
                let (dot, latest) = replica.store().get(&key).expect("the key is live");
                assert!(dot.node == NodeId(index as u64) && latest == value, "a later write wins");
                self.note(index, &key, replaced, false);
                self.summary.writes += 1;
            }
        }
        self.check_invariants(index);
    }

    fn note(&mut self, index: usize, key: &[u8], replaced: Vec<Dot>, is_removal: bool) {
        let node = NodeId(index as u64);
        let stamp = self.nodes[index].replica.store().seen_of(node).end();
        self.oracle.handle_write(Dot { stamp, node }, key, replaced, is_removal);
    }

    fn fault(&mut self) {
        let count = self.nodes.len() as u64;
        let index = self.rng.below(count) as usize;
        match self.rng.below(6) {
            0 => self.cut.clear(),
            // Partition the nodes into two groups.
            1 | 2 => {
                let group = self.rng.next_u64();
                let is_in = |node: usize| group >> node & 1 == 1;
                let pairs = (0..self.nodes.len()).flat_map(|a| (0..self.nodes.len()).map(move |b| (a, b)));
                self.cut.extend(pairs.filter(|(a, b)| is_in(*a) != is_in(*b)));
            }
            3 => {
                let other = self.rng.below(count) as usize;
                self.cut.insert((index, other));
            }
            // Stop or restart the node, keeping its state.
            4 => self.nodes[index].is_up ^= true,
            _ => self.lose_state(index),
        }
    }

    fn lose_state(&mut self, index: usize) {
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != index);
        self.oracle.handle_loss(others.map(|(_, node)| node.replica.store()));
        // The clock is unchanged, unless it was so far ahead that peers rejected all of the node's messages.
        let clock_offset_ms = self.nodes[index].clock_offset_ms;
        let clock_offset_ms = if clock_offset_ms > SKEW_MS { 0 } else { clock_offset_ms };
        let replica = self.replica(index, clock_offset_ms);
        let (live, gone) = Default::default();
        self.nodes[index] = Node { replica, clock_offset_ms, is_up: true, live, gone };
        let members: Vec<NodeId> = (0..8).map(NodeId).collect();
        let now = self.now(index);
        self.nodes[index]
            .replica
            .handle(now, Input::Members(&members))
            .expect("setting the members cannot fail");
        self.summary.state_losses += 1;
    }

    /// Brings all nodes up, heals the network and stops writing.
    fn stop_faults(&mut self) {
        self.is_calm = true;
        self.cut.clear();
        self.lost_per_mille = 0;
        for index in 0..self.nodes.len() {
            if self.nodes[index].clock_offset_ms > SKEW_MS {
                // Simulate an operator who corrects the clock and restarts the node.
                self.lose_state(index);
            }
            self.nodes[index].is_up = true;
        }
    }

    fn check_equal(&self) {
        let first = self.nodes[0].replica.store();
        let all: BTreeSet<Dot> = first.dots().collect();
        for (index, node) in self.nodes.iter().enumerate() {
            let store = node.replica.store();
            let here: BTreeSet<Dot> = store.dots().collect();
            let other: Vec<_> = all.symmetric_difference(&here).collect();
            assert!(other.is_empty(), "node {index} differs from node 0 in {other:?}");
            assert!(store.under(b"").eq(first.under(b"")));
            if self.summary.state_losses == 0 {
                assert_eq!(store.count(b"count"), i128::from(self.added), "every change counts once");
            }
        }
        self.oracle.check(first);
    }

    /// Checks staleness: every node writes a heartbeat in each interval while nodes 0 and 1 cannot reach each other.
    fn check_fresh(&mut self) {
        self.cut.extend([(0, 1), (1, 0)]);
        let begin = self.now_ns;
        let is_joined = self.nodes.len() > 2;
        for beat in 1..20_u64 {
            for index in 0..self.nodes.len() {
                let (now, key) = (self.now(index), format!("beat/{index}"));
                self.nodes[index]
                    .replica
                    .put(now, key.as_bytes(), &beat.to_le_bytes())
                    .expect("within the limits");
                self.check_invariants(index);
            }
            self.until(begin + beat * INTERVAL);
            if beat <= STALE_INTERVALS_MAX {
                continue;
            }
            for (index, node) in self.nodes.iter().enumerate() {
                for other in 0..self.nodes.len() {
                    let is_cut = self.cut.contains(&(index, other)) && !is_joined;
                    let key = format!("beat/{other}");
                    let seen = node.replica.store().get(key.as_bytes()).map(|(_, value)| value.to_vec());
                    let seen = seen.and_then(|value| value.try_into().ok()).map_or(0, u64::from_le_bytes);
                    let age = beat - seen;
                    assert!(
                        is_cut || age <= STALE_INTERVALS_MAX,
                        "node {index} is {age} behind node {other}"
                    );
                }
            }
        }
    }
}

const MS: u64 = 1_000_000;
const SECOND: u64 = 1000 * MS;
const INTERVAL: u64 = SECOND;
/// The default `sync.max_staleness` divided by the default `sync.sync_interval`.
const STALE_INTERVALS_MAX: u64 = 5;
const START_MS: u64 = 1_700_000_000_000;
const SKEW_MS: u64 = 8000;
/// Small enough that tombstones are deleted constantly.
const TOMBSTONES: usize = 2;
const ANSWER_BYTES: usize = 2500;
/// Allowance for the last entry and the offers of eight nodes.
const MORE_BYTES: usize = 700;
