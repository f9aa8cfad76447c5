//! Runs one seed: a discrete-event simulation of replicas, network, disks and clients.
mod clients;
mod members;
mod summary;

use std::collections::BTreeMap;
use std::sync::Arc;

use dwcp_consensus::{
    Bytes, Config, Digest, EpochConfig, Input, Key, MILLISECOND, Output, Probable, Replica, ReplicaId, Time,
    falsify_origin, is_probable,
};

use crate::check::Check;
use crate::disk::Item;
use crate::history::History;
use crate::keys::{SignedStatements, SimulatedKeys};
use crate::network::Network;
use crate::node::{InstanceId, Node};
use crate::queue::Queue;
use crate::rng::Rng;
use crate::scenario::{SECOND, Scenario};

pub(crate) use summary::Summary;

#[derive(Debug)]
enum Event {
    Deliver { to: InstanceId, incarnation: u64, from: ReplicaId, bytes: Bytes },
    Snapshot { to: InstanceId, incarnation: u64, position: u64, state: Arc<[u8]> },
    Tick { to: InstanceId, incarnation: u64, due: Time },
    Written { to: InstanceId, incarnation: u64 },
    Client { client: u64 },
    Cut,
    Crash,
    Restart { node: usize, lost: bool },
    Calm,
    Switch,
}

pub(crate) struct World {
    scenario: Scenario,
    rng: Rng,
    now: Time,
    events: Queue<Event>,
    nodes: Vec<Node>,
    network: Network,
    check: Check,
    /// Per client: the number of transactions submitted, and the last submission time of each pending one.
    clients: BTreeMap<u64, (u64, BTreeMap<u64, Time>)>,
    history: History,
    summary: Summary,
    /// Received messages by sender, plane and tag, for debugging a failed seed.
    received: BTreeMap<(u16, Option<u8>, Option<u8>), u64>,
    /// If set, captures some messages of each kind.
    pub(crate) tap: Option<Vec<Bytes>>,
}

/// The run must finish within this time after the faults stop.
const TIMEOUT: Time = 240 * SECOND;
/// The minimum number of messages captured per sender and kind.
const TAPPED_MAX: u64 = 8;
/// More events than any correct run has. Reaching it indicates a message loop.
const EVENTS_MAX: u64 = 1_500_000;

/// The captured messages, and one replica's records.
pub(crate) type Capture = (Vec<Bytes>, Vec<(Key, Vec<u8>)>);

impl World {
    pub(crate) fn new(scenario: Scenario, mut rng: Rng) -> Self {
        let network = Network::new(&scenario);
        let nodes = (0..scenario.replicas).map(|id| Node::new(ReplicaId(id), &scenario, &mut rng)).collect();
        let clients = (1..=scenario.clients).map(|client| (client, (0, BTreeMap::new()))).collect();
        let mut world = Self {
            scenario,
            rng,
            now: 0,
            events: Queue::new(),
            nodes,
            network,
            check: Check::default(),
            clients,
            history: History::default(),
            summary: Summary::default(),
            received: BTreeMap::new(),
            tap: None,
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        for node in 0..self.nodes.len() {
            self.start(node, false);
        }
        for client in 1..=self.scenario.clients {
            let wait = self.rng.below(self.scenario.pause);
            self.at(wait, Event::Client { client });
        }
        if self.scenario.cuts > 0 {
            self.at(0, Event::Cut);
        }
        if self.scenario.crashes > 0 {
            let wait = self.rng.between(1, 2 * self.scenario.crashes);
            self.at(wait, Event::Crash);
        }
        self.at(self.scenario.calm, Event::Calm);
        if self.scenario.switches > 0 {
            let wait = self.rng.between(1, 2 * self.scenario.switches);
            self.at(wait, Event::Switch);
        }
    }

    /// Runs until all replicas have applied all submitted transactions.
    pub(crate) fn run(mut self) -> Summary {
        self.go();
        self.summarise()
    }

    /// Like [`run`](Self::run), but also returns the configurations of all epochs.
    pub(crate) fn run_and_list_plans(mut self) -> (Summary, Vec<EpochConfig>) {
        self.go();
        let epoch_configs = self.check.epoch_configs();
        (self.summarise(), epoch_configs)
    }

    /// Like [`run`](Self::run), but returns the captured messages and one replica's records.
    pub(crate) fn run_and_capture(mut self) -> Capture {
        self.go();
        let records = self.nodes[1].instances[0].disk.records();
        (self.tap.take().unwrap_or_default(), records)
    }

    fn go(&mut self) {
        while let Some((at, event)) = self.events.pop() {
            self.now = at;
            self.handle(event);
            self.summary.events += 1;
            let many = 1.max(self.nodes.len() as u64 / 16);
            assert!(self.summary.events < many * EVENTS_MAX, "message loop: {}", self.stuck());
            if self.summary.events.is_multiple_of(512) {
                self.check_bounds();
                if self.is_done() {
                    break;
                }
                assert!(self.now < self.scenario.calm + TIMEOUT, "not done in time: {}", self.stuck());
            }
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Deliver { to, incarnation, from, bytes } => {
                let last = bytes.last().copied().map_or(0, u64::from);
                self.trace(&[to.node as u64, u64::from(from.0), bytes.len() as u64, last]);
                let kind = (from.0, bytes.get(8).copied(), bytes.get(9).copied());
                self.summary.votes += u64::from(kind.1 == Some(1));
                let received = self.received.entry(kind).or_default();
                *received += 1;
                let wanted = *received <= TAPPED_MAX || received.is_multiple_of(64);
                if wanted && let Some(tap) = &mut self.tap {
                    tap.push(bytes.clone());
                }
                self.input(to, incarnation, Input::Message { from, bytes: &bytes });
            }
            Event::Snapshot { to, incarnation, position, state } => {
                self.input(to, incarnation, Input::Snapshot { position, state });
            }
            Event::Tick { to, incarnation, due } => {
                if self.nodes[to.node].instances[to.instance].tick == Some(due) {
                    self.nodes[to.node].instances[to.instance].tick = None;
                    self.input(to, incarnation, Input::Tick);
                }
            }
            Event::Written { to, incarnation } => self.written(to, incarnation),
            Event::Client { client } => self.client(client),
            Event::Cut => self.cut(),
            Event::Crash => self.crash_some(),
            Event::Restart { node, lost } => self.start(node, lost),
            Event::Calm => self.network.calm(),
            Event::Switch => self.switch(),
        }
    }

    fn at(&mut self, wait: Time, event: Event) {
        // Order simultaneous events randomly, but deterministically for a seed.
        let tie = self.rng.next_u64();
        self.events.push(self.now + wait, tie, event);
    }

    fn trace(&mut self, values: &[u64]) {
        for value in values.iter().chain([&self.now]) {
            self.summary.trace = (self.summary.trace ^ value).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
        }
    }

    fn is_calm(&self) -> bool {
        self.now >= self.scenario.calm
    }

    fn config(&self, me: ReplicaId) -> Config {
        let scenario = &self.scenario;
        let mut config = Config::for_epoch(me, &scenario.epoch_config(), Digest::default(), Digest([9; 32]))
            .expect("a valid epoch configuration");
        config.checkpoint_interval = scenario.checkpoint_interval;
        config.leader_timeout = scenario.leader_timeout;
        config.leader_timeout_max = 8 * scenario.leader_timeout;
        config.batches_in_flight_max = scenario.batches_in_flight;
        config.block_batches_max = scenario.block_batches;
        config.batch_bytes_max =
            if scenario.switches > 0 || scenario.rotation.is_some() { 6000 } else { 400 };
        config.dag_rounds_kept = scenario.dag_rounds_kept;
        config.dag_rounds_max = scenario.dag_rounds_max;
        config.idle_delay = scenario.idle_delay;
        config.sampling = scenario.sampling;
        config.seal_delay = scenario.seal_delay;
        config
    }

    fn start(&mut self, node: usize, lost: bool) {
        let config = self.config(ReplicaId(node as u16));
        for instance in 0..self.nodes[node].instances.len() {
            let now = self.now;
            self.nodes[node].start(instance, config.clone(), &self.scenario, now, lost);
            self.drain(InstanceId { node, instance });
        }
    }

    fn input(&mut self, to: InstanceId, incarnation: u64, input: Input<'_>) {
        let node = &mut self.nodes[to.node];
        let now = node.local(self.now);
        let instance = &mut node.instances[to.instance];
        if instance.incarnation != incarnation {
            return;
        }
        let Some(replica) = &mut instance.replica else {
            return;
        };
        replica.handle(now, input);
        self.drain(to);
    }

    /// Queues a replica's outputs on its disk, and schedules its timer.
    fn drain(&mut self, at: InstanceId) {
        let node = &mut self.nodes[at.node];
        let instance = &mut node.instances[at.instance];
        let Some(replica) = instance.replica.as_mut() else { return };
        while let Some(output) = replica.poll_output() {
            instance.disk.push(Item::Output(output));
        }
        instance
            .signed_statements
            .borrow_mut()
            .drain(..)
            .for_each(|statement| instance.disk.push(Item::Signed(statement)));
        let timeout = replica.poll_timeout();
        let due = node.global(timeout).max(self.now + MILLISECOND / 10);
        let instance = &mut node.instances[at.instance];
        let incarnation = instance.incarnation;
        if timeout < Time::MAX && instance.tick.is_none_or(|tick| tick > due) {
            instance.tick = Some(due);
            self.at(due - self.now, Event::Tick { to: at, incarnation, due });
        }
        self.release(at);
    }

    fn release(&mut self, at: InstanceId) {
        while let Some(item) = self.nodes[at.node].instances[at.instance].disk.pop() {
            self.perform(at, item);
        }
        if self.nodes[at.node].instances[at.instance].disk.begin_write() {
            let wait = self.rng.below(self.scenario.disk_delay_max + 1);
            let incarnation = self.nodes[at.node].instances[at.instance].incarnation;
            self.at(wait, Event::Written { to: at, incarnation });
        }
    }

    fn written(&mut self, at: InstanceId, incarnation: u64) {
        if self.nodes[at.node].instances[at.instance].incarnation != incarnation {
            return;
        }
        for item in self.nodes[at.node].instances[at.instance].disk.end_write() {
            self.perform(at, item);
        }
        self.release(at);
    }

    fn perform(&mut self, at: InstanceId, item: Item) {
        let correct = self.nodes[at.node].is_correct;
        let instance = &mut self.nodes[at.node].instances[at.instance];
        let output = match item {
            Item::Signed(statement) => {
                if correct {
                    self.check.signed(ReplicaId(at.node as u16), &statement);
                }
                return;
            }
            Item::Output(output) => output,
        };
        match output {
            Output::Send { to, bytes } => {
                if correct {
                    self.check.sent(ReplicaId(at.node as u16), to, &bytes);
                }
                self.send(at, to, &bytes);
            }
            Output::Apply(apply) if correct => {
                let new = self.check.applied(&mut instance.application, &apply);
                new.into_iter().for_each(|(transaction, answer)| self.answered(transaction, answer));
            }
            Output::TakeSnapshot { position } => {
                let application = &mut instance.application;
                let state =
                    if correct { self.check.snapshot(application, position) } else { application.state() };
                let incarnation = instance.incarnation;
                self.at(0, Event::Snapshot { to: at, incarnation, position, state: state.into() });
            }
            Output::Restore { position, state } if correct => {
                self.check.restored(&mut instance.application, position, state.as_deref());
            }
            Output::Evidence(evidence) => {
                let culprit = usize::from(evidence.culprit.0);
                assert!(!correct || !self.nodes[culprit].is_correct, "a correct replica is accused");
                self.summary.accused += 1;
            }
            // A Byzantine replica's application state is not checked.
            Output::Apply(_) | Output::Restore { .. } => {}
            Output::Began(began) => {
                if correct {
                    self.summary.epochs = self.summary.epochs.max(began.epoch_config.epoch);
                    self.check.began(&began);
                    self.invite(at);
                }
            }
            Output::Ended(_) => unreachable!("`Epochs` consumes this output"),
            Output::Probable(probable) => {
                if correct {
                    self.forecast(at, &probable);
                }
            }
            Output::Reached(_) | Output::Refused { .. } => {}
            Output::Persist { .. } | Output::Forget { .. } => unreachable!("the disk takes records"),
        }
    }

    /// Verifies the proof of a probable result, and records the result.
    fn forecast(&mut self, at: InstanceId, probable: &Probable) {
        let owner = ReplicaId(at.node as u16);
        if self.scenario.switches == 0 {
            let config = self.config(owner);
            let keys = Box::new(SimulatedKeys::new(owner, SignedStatements::default()));
            let binding = config.epoch_config.binding(&Digest::default());
            let config = Config { binding, ..config };
            assert!(is_probable(&config, keys, owner, probable), "a probable result has an invalid proof");
        }
        let instance = &mut self.nodes[at.node].instances[at.instance];
        self.check.forecast(probable, &mut instance.forecast);
    }

    fn send(&mut self, at: InstanceId, to: ReplicaId, bytes: &Bytes) {
        let from = ReplicaId(at.node as u16);
        if !self.nodes[at.node].instances[at.instance].is_connected_to(to) {
            return;
        }
        let other = self.scenario.poisons(from).then(|| falsify_origin(bytes)).flatten();
        let bytes = &other.map_or_else(|| bytes.clone(), Bytes::from);
        let node = usize::from(to.0);
        for instance in 0..self.nodes[node].instances.len() {
            if !self.nodes[node].instances[instance].is_connected_to(from) {
                continue;
            }
            for wait in self.network.delays(from, to, &mut self.rng) {
                let incarnation = self.nodes[node].instances[instance].incarnation;
                let event = Event::Deliver {
                    to: InstanceId { node, instance },
                    incarnation,
                    from,
                    bytes: bytes.clone(),
                };
                self.at(wait, event);
            }
        }
    }

    fn cut(&mut self) {
        if self.is_calm() {
            return;
        }
        self.network.cut(&self.scenario, &mut self.rng);
        let wait = self.rng.between(1, 2 * self.scenario.cuts);
        self.at(wait, Event::Cut);
    }

    fn crash_some(&mut self) {
        if self.is_calm() {
            return;
        }
        let all = self.scenario.power_failures && self.rng.chance(300);
        let chosen = self.rng.below(self.nodes.len() as u64) as usize;
        for node in (0..self.nodes.len()).filter(|node| all || *node == chosen) {
            if self.nodes[node].crash(&mut self.rng) {
                self.summary.crashes += 1;
                let forgets = self.scenario.amnesiac.contains(&(node as u16)) && self.rng.chance(500);
                let down = self.rng.between(1, 3000) * MILLISECOND;
                self.at(down, Event::Restart { node, lost: forgets });
            }
        }
        let wait = self.rng.between(1, 2 * self.scenario.crashes);
        self.at(wait, Event::Crash);
    }

    fn correct(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_correct)
    }

    fn is_done(&self) -> bool {
        let submitted = |(submitted, waiting): &(u64, BTreeMap<u64, Time>)| {
            *submitted == self.scenario.transactions && waiting.is_empty()
        };
        let highest = self.check.highest();
        let newest = self.newest_epoch_config();
        // A removed member does not need to catch up.
        let matters =
            |node: &&Node| newest.as_ref().is_none_or(|epoch_config| epoch_config.contains(node.id));
        self.is_calm()
            && self.clients.values().all(submitted)
            && self
                .correct()
                .filter(matters)
                .all(|node| node.position().is_some_and(|position| position >= highest))
    }

    fn stuck(&self) -> String {
        let mut text = format!("highest {}", self.check.highest());
        for node in &self.nodes {
            let stats = node.instances[0].replica.as_ref().map(|replica| replica.stats());
            text +=
                &format!("\n  {} correct {} at {:?} {stats:?}", node.id.0, node.is_correct, node.position());
        }
        let mut received: Vec<_> = self.received.iter().map(|(kind, count)| (*count, *kind)).collect();
        received.sort_unstable_by(|a, b| b.cmp(a));
        text += &format!(
            "\n  at {} ms; most received: {:?}",
            self.now / MILLISECOND,
            &received[..received.len().min(6)]
        );
        for (client, (submitted, waiting)) in &self.clients {
            text += &format!("\n  client {client}: {submitted} submitted, waits for {:?}", waiting.keys());
        }
        text
    }

    /// Checks that memory use is within its limits.
    fn check_bounds(&self) {
        for replica in self.correct().filter_map(|node| node.instances[0].replica.as_ref()) {
            let stats = replica.stats();
            assert_eq!(stats.conflicts, 0, "conflicting certificates");
            assert!(stats.log_length <= self.scenario.log_max(), "log of {}", stats.log_length);
            assert!(stats.deferred <= 64 * self.nodes.len(), "{} deferred messages", stats.deferred);
            let batches = 4 * self.nodes.len() * 256;
            assert!(stats.batches <= batches, "{} batches", stats.batches);
        }
    }

    fn summarise(mut self) -> Summary {
        self.check_bounds();
        assert!(self.is_done(), "the run ended early: {}", self.stuck());
        let submitted = self.check.submitted.clone();
        assert!(submitted.iter().all(|transaction| self.check.is_applied(*transaction)), "not all applied");
        let contradiction = self.history.contradiction();
        assert!(contradiction.is_none(), "the history is not linearizable: {contradiction:?}");
        self.summary.ended = self.now;
        self.summary.position = self.check.highest();
        self.summary.transactions = submitted.len();
        self.summary.forecasts = self.check.forecasts;
        self.summary.false_forecasts = self.check.false_forecasts + self.check.broken_forecasts() as u64;
        let may_differ = self.scenario.forecasts_may_differ();
        assert!(
            may_differ || self.summary.false_forecasts == 0,
            "a probable result was wrong: {}",
            self.stuck()
        );
        let stats: Vec<_> =
            self.correct().filter_map(|node| Some(node.instances[0].replica.as_ref()?.stats())).collect();
        for stats in stats {
            self.summary.transfers += stats.transfers;
            self.summary.leaders_given_up += stats.leaders_given_up;
        }
        self.summary
    }
}
