//! A performance model: replicas on single-core machines, with no faults except those that a test injects. Virtual time
//! advances by measured CPU costs ([`costs`]), so one host can simulate a hundred machines.
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use dwcp_consensus::{
    Anchor, Apply, Batch, Began, Bytes, ByzantineBehaviour, Check, Config, Corrupt, Crypto, Digest,
    EpochConfig, EpochParts, Epochs, Input, Key, MILLISECOND, Output, Parts, ProtocolKind, RandomProof,
    Reached, RejectReason, Replica, ReplicaFactory, ReplicaId, Signature, Start, Stats, Time, TransactionId,
    start, start_byzantine,
};

use crate::keys::{SignedStatements, SimulatedKeys};
use crate::queue::Queue;

/// CPU costs in nanoseconds. They were measured on the machine described in docs/benchmarks/consensus.md with `cargo
/// xtask bench consensus costs`, which prints the same names.
pub(crate) mod costs {
    use dwcp_consensus::Time;

    /// An Ed25519 signature.
    pub(crate) const SIGN: Time = 15_100;
    /// One signature checked alone.
    pub(crate) const VERIFY: Time = 33_800;
    /// One signature in a small batch verification, and in a large one.
    pub(crate) const VERIFY_OF_FEW: Time = 24_700;
    pub(crate) const VERIFY_OF_MANY: Time = 20_300;
    /// Creating a VRF proof, and verifying one.
    pub(crate) const PROVE: Time = 259_000;
    pub(crate) const CHECK_PROOF: Time = 141_000;
    /// The fixed cost of sending or receiving a message.
    pub(crate) const MESSAGE: Time = 1_100;
    /// Throughput of sending or receiving, including encryption and hashing.
    pub(crate) const BYTES_PER_NS: u64 = 2;
}

/// Simulated keys that accumulate the CPU cost of real ones.
#[derive(Debug)]
struct CostlyKeys {
    keys: SimulatedKeys,
    signed_statements: SignedStatements,
    spent: Rc<Cell<Time>>,
}

impl CostlyKeys {
    fn spend(&self, time: Time) {
        self.spent.set(self.spent.get() + time);
    }
}

impl Crypto for CostlyKeys {
    fn sign(&self, statement: &[u8]) -> Signature {
        self.spend(costs::SIGN);
        self.signed_statements.borrow_mut().clear();
        self.keys.sign(statement)
    }

    fn verify(&self, check: Check<'_>) -> bool {
        self.spend(costs::VERIFY);
        self.keys.verify(check)
    }

    fn verify_all(&self, checks: &[Check<'_>]) -> bool {
        let each = match checks.len() {
            0 | 1 => costs::VERIFY,
            2..=8 => costs::VERIFY_OF_FEW,
            _ => costs::VERIFY_OF_MANY,
        };
        self.spend(each * checks.len() as Time);
        checks.iter().all(|check| self.keys.verify(*check))
    }

    fn admit(&self, _batch: &Batch) -> bool {
        true
    }

    fn random(&self, input: &[u8]) -> ([u8; 64], RandomProof) {
        self.spend(costs::PROVE);
        self.keys.random(input)
    }

    fn check_random(&self, replica: ReplicaId, input: &[u8], proof: &RandomProof) -> Option<[u8; 64]> {
        self.spend(costs::CHECK_PROOF);
        self.keys.check_random(replica, input, proof)
    }
}

#[derive(Debug)]
struct SimFactory {
    config: Config,
    spent: Rc<Cell<Time>>,
    behaviour: Option<ByzantineBehaviour>,
}

impl ReplicaFactory for SimFactory {
    fn config(&self, epoch_config: &EpochConfig, binding: Digest) -> Option<Config> {
        let for_epoch = Config::for_epoch(self.config.me, epoch_config, binding, self.config.cluster)?;
        let Config { epoch_config, committee, binding, epoch, .. } = for_epoch;
        Some(Config { epoch_config, committee, binding, epoch, ..self.config.clone() })
    }

    fn crypto(&self, _epoch_config: &EpochConfig) -> Box<dyn Crypto> {
        let signed_statements = SignedStatements::default();
        let keys = SimulatedKeys::new(self.config.me, signed_statements.clone());
        Box::new(CostlyKeys { keys, signed_statements, spent: self.spent.clone() })
    }

    fn replica(&self, kind: ProtocolKind, parts: Parts, now: Time) -> Result<Box<dyn Replica>, Corrupt> {
        match self.behaviour {
            Some(behaviour) => start_byzantine(kind, parts, now, behaviour, 1),
            None => start(kind, parts, now),
        }
    }
}

/// The network and the workload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    /// One-way delay between machines.
    pub(crate) delay: Time,
    /// One-way delay between a client and its machine.
    pub(crate) client_delay: Time,
    /// Bitmask of the Byzantine machines, and their behaviour.
    pub(crate) byzantine: (u128, ByzantineBehaviour),
    /// Transactions in flight per machine. Each applied transaction is followed by a new one.
    pub(crate) in_flight: u64,
    pub(crate) payload_bytes: usize,
}

/// A queued input for a machine.
enum Work {
    Message { from: ReplicaId, bytes: Bytes },
    Submit { transaction: TransactionId },
    Snapshot { position: u64 },
    Tick { due: Time },
}

enum Event {
    Arrive {
        at: usize,
        work: Work,
    },
    /// The machine's core is free.
    Free {
        at: usize,
    },
}

#[derive(Default)]
pub(crate) struct Machine {
    replica: Option<Epochs>,
    waits: VecDeque<Work>,
    is_busy: bool,
    tick: Time,
    spent: Rc<Cell<Time>>,
    submitted: u64,
    /// The number of transactions applied, and the time of the last one.
    pub(crate) applied: u64,
    pub(crate) applied_at: Time,
    /// Client latencies, from submission to the response after the machine has applied the transaction.
    pub(crate) latencies: Vec<Time>,
    pub(crate) reached: Vec<Reached>,
    /// Latencies from submission to the probable result.
    pub(crate) forecasts: Vec<Time>,
    pub(crate) began: Vec<Began>,
    /// The size of each stored record.
    pub(crate) records: BTreeMap<Key, usize>,
    waiting: BTreeMap<TransactionId, Time>,
}

pub(crate) struct Cluster {
    pub(crate) now: Time,
    pub(crate) machines: Vec<Machine>,
    events: Queue<Event>,
    conditions: Conditions,
    /// Bitmask of the isolated machines.
    pub(crate) cut_off: u128,
    payload: Vec<u8>,
    /// The number of point-to-point protocol messages.
    pub(crate) votes: u64,
    /// The part of `votes` that went to non-voting machines.
    pub(crate) votes_to_followers: u64,
}

impl Cluster {
    /// Creates a machine for each member. `adapt` overrides the default settings.
    pub(crate) fn new(
        epoch_config: &EpochConfig,
        conditions: Conditions,
        adapt: impl Fn(&mut Config),
    ) -> Self {
        let machine = |member: &dwcp_consensus::Member| {
            let me = member.replica;
            let mut config =
                Config::for_epoch(me, epoch_config, Digest::default(), Digest::default()).expect("valid");
            adapt(&mut config);
            let spent = Rc::new(Cell::new(0));
            let (byzantine, behaviour) = conditions.byzantine;
            let behaviour = (byzantine & (1 << me.0) != 0).then_some(behaviour);
            let maker = Box::new(SimFactory { config, spent: spent.clone(), behaviour });
            let anchor =
                Anchor { epoch_config: epoch_config.clone(), position: 0, origin: Digest::default() };
            let parts = EpochParts { me, maker, anchor, start: Start::Fresh };
            Machine {
                replica: Some(Epochs::start(parts, 1).expect("a fresh replica starts")),
                tick: Time::MAX,
                spent,
                ..Machine::default()
            }
        };
        let machines = epoch_config.members.iter().map(machine).collect();
        let payload = vec![7; conditions.payload_bytes];
        let mut cluster = Self {
            now: 1,
            machines,
            events: Queue::new(),
            conditions,
            cut_off: 0,
            payload,
            votes: 0,
            votes_to_followers: 0,
        };
        for at in 0..cluster.machines.len() {
            cluster.drain(at, 1);
            for _ in 0..conditions.in_flight {
                cluster.submit(at);
            }
        }
        cluster
    }

    /// A transaction of a client of this machine.
    pub(crate) fn submit(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.submitted += 1;
        // Use enough clients that each one's in-flight transactions fit in its deduplication window.
        let (turn, index) = (machine.submitted / 64, machine.submitted % 64);
        let clients = 1 + self.conditions.in_flight / 64 * 2;
        let client = (at as u64) << 32 | (turn % clients);
        let transaction = TransactionId { client, sequence: 1 + turn / clients * 64 + index };
        machine.waiting.insert(transaction, self.now);
        let arrives = self.now + self.conditions.client_delay;
        self.events.push(arrives, 0, Event::Arrive { at, work: Work::Submit { transaction } });
    }

    /// Stops the machine permanently.
    pub(crate) fn stop(&mut self, at: usize) {
        self.machines[at].replica = None;
    }

    pub(crate) fn stats_of(&self, at: usize) -> Option<Stats> {
        self.machines[at].replica.as_ref().map(Replica::stats)
    }

    pub(crate) fn run(&mut self, until: Time) {
        while self.events.next_at().is_some_and(|at| at <= until)
            && let Some((now, event)) = self.events.pop()
        {
            self.now = now;
            let at = match event {
                Event::Arrive { at, work } => {
                    self.machines[at].waits.push_back(work);
                    at
                }
                Event::Free { at } => {
                    self.machines[at].is_busy = false;
                    at
                }
            };
            if !self.machines[at].is_busy {
                self.work(at);
            }
        }
        self.now = until;
    }

    /// Handles the next queued input. Its outputs are sent after its CPU cost has elapsed.
    fn work(&mut self, at: usize) {
        let now = self.now;
        let machine = &mut self.machines[at];
        let Some(replica) = machine.replica.as_mut() else { return machine.waits.clear() };
        let Some(work) = machine.waits.pop_front() else { return };
        machine.spent.set(0);
        let mut cost = 0;
        match work {
            Work::Message { from, bytes } => {
                let is_vote = bytes.get(8) == Some(&1);
                let follows = !replica.epoch_config().committee.contains(&ReplicaId(at as u16));
                self.votes += u64::from(is_vote);
                self.votes_to_followers += u64::from(is_vote && follows);
                cost = message_cost(&bytes);
                replica.handle(now, Input::Message { from, bytes: &bytes });
            }
            Work::Submit { transaction } => {
                replica.handle(now, Input::Submit { transaction, payload: &self.payload });
            }
            Work::Snapshot { position } => {
                replica.handle(now, Input::Snapshot { position, state: [0; 8][..].into() });
            }
            Work::Tick { due } => {
                // Ignore a tick that an earlier one has superseded.
                if machine.tick == due {
                    machine.tick = Time::MAX;
                    replica.handle(now, Input::Tick);
                }
            }
        }
        cost += machine.spent.get();
        let end = self.drain(at, now + cost);
        if end > now {
            self.machines[at].is_busy = true;
            self.events.push(end, 0, Event::Free { at });
        } else if !self.machines[at].waits.is_empty() {
            self.events.push(now, 0, Event::Free { at });
        }
    }

    /// Performs a replica's outputs, starting at `begin`. Returns when the last one has been sent.
    fn drain(&mut self, at: usize, begin: Time) -> Time {
        let mut end = begin;
        while let Some(output) = self.machines[at].replica.as_mut().and_then(Replica::poll_output) {
            let machine = &mut self.machines[at];
            match output {
                Output::Send { to, bytes } => {
                    end += message_cost(&bytes);
                    let work = Work::Message { from: ReplicaId(at as u16), bytes };
                    if self.cut_off & (1 << at | 1 << to.0) == 0 {
                        self.events.push(
                            end + self.conditions.delay,
                            0,
                            Event::Arrive { at: to.0.into(), work },
                        );
                    }
                }
                Output::Apply(apply) => self.apply(at, &apply, end),
                Output::TakeSnapshot { position } => {
                    self.events.push(end, 0, Event::Arrive { at, work: Work::Snapshot { position } });
                }
                Output::Reached(reached) => machine.reached.push(reached),
                Output::Probable(probable) => {
                    let own = probable.transactions.iter().filter_map(|own| machine.waiting.get(own));
                    machine.forecasts.extend(own.map(|since| end - since));
                }
                Output::Began(began) => machine.began.push(began),
                // A replica rejects transactions between epochs, so retry.
                Output::Refused { transaction, refusal: RejectReason::Busy } => {
                    let work = Work::Submit { transaction };
                    self.events.push(end + 10 * MILLISECOND, 0, Event::Arrive { at, work });
                }
                Output::Refused { transaction, refusal } => panic!("{transaction:?} refused: {refusal:?}"),
                Output::Persist { key, value } => {
                    machine.records.insert(key, value.len());
                }
                Output::Forget { key } => {
                    machine.records.remove(&key);
                }
                Output::Restore { .. } | Output::Evidence(_) | Output::Ended(_) => {}
            }
        }
        let machine = &mut self.machines[at];
        let due = machine.replica.as_ref().map_or(Time::MAX, Replica::poll_timeout);
        if due < machine.tick {
            machine.tick = due;
            // Enforce a minimum delay, or an overdue timer would stop virtual time from advancing.
            self.events.push(
                due.max(end + MILLISECOND / 10),
                0,
                Event::Arrive { at, work: Work::Tick { due } },
            );
        }
        end
    }

    fn apply(&mut self, at: usize, apply: &Apply, now: Time) {
        let machine = &mut self.machines[at];
        let mut own = 0;
        for (transaction, _) in apply.transactions() {
            machine.applied += 1;
            if let Some(since) = machine.waiting.remove(&transaction) {
                machine.latencies.push(now + self.conditions.client_delay - since);
                own += 1;
            }
        }
        machine.applied_at = now;
        if self.conditions.in_flight > 0 {
            (0..own).for_each(|_| self.submit(at));
        }
    }
}

fn message_cost(bytes: &Bytes) -> Time {
    costs::MESSAGE + bytes.len() as u64 / costs::BYTES_PER_NS
}

/// The quantile at `per_mille` thousandths.
pub(crate) fn quantile(values: &mut [Time], per_mille: usize) -> Time {
    values.sort_unstable();
    let index = values.len() * per_mille / 1000;
    values.get(index.min(values.len().saturating_sub(1))).copied().unwrap_or(0)
}
