//! A simulated machine: one replica (or two with one key), its disk, its clock and its application.
use std::fmt;

use dwcp_consensus::{
    Anchor, Config, Corrupt, Crypto, Digest, EpochConfig, EpochParts, Epochs, Mutation, Parts, ProtocolKind,
    Replica, ReplicaFactory, ReplicaId, Start, Time, start_byzantine, start_mutant,
};

use crate::check::Application;
use crate::disk::Disk;
use crate::keys::{SignedStatements, SimulatedKeys};
use crate::rng::Rng;
use crate::scenario::{Fault, SECOND, Scenario};

/// Which instance of which node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InstanceId {
    pub(crate) node: usize,
    pub(crate) instance: usize,
}

pub(crate) struct Node {
    pub(crate) id: ReplicaId,
    pub(crate) is_correct: bool,
    pub(crate) instances: Vec<Instance>,
    /// The node's starting point, or `None` before it is a member.
    pub(crate) anchor: Option<Anchor>,
    offset: Time,
    /// Clock rate error in thousandths.
    skew: i64,
    seed: u64,
}

#[derive(Default)]
pub(crate) struct Instance {
    pub(crate) replica: Option<Box<Epochs>>,
    pub(crate) disk: Disk,
    pub(crate) application: Application,
    pub(crate) signed_statements: SignedStatements,
    /// Position and index of the next probable result.
    pub(crate) forecast: (u64, usize),
    /// Incremented at each start and crash. Messages to an earlier incarnation are lost.
    pub(crate) incarnation: u64,
    pub(crate) tick: Option<Time>,
    /// Bitmask of the peers that this twin is not connected to.
    blocked_peers: u128,
}

/// A simulated machine's factory for each epoch's replica.
pub(crate) struct SimFactory {
    /// Base settings. Each epoch's configuration overrides its own fields.
    config: Config,
    fault: Option<Fault>,
    seed: u64,
    signed_statements: SignedStatements,
    mutation: Option<Mutation>,
}

impl SimFactory {
    /// A factory for correct replicas.
    pub(crate) fn honest(config: Config) -> Self {
        Self { config, fault: None, seed: 0, signed_statements: SignedStatements::default(), mutation: None }
    }
}

impl fmt::Debug for SimFactory {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "replica factory of {:?}", self.config.me)
    }
}

impl ReplicaFactory for SimFactory {
    fn config(&self, epoch_config: &EpochConfig, binding: Digest) -> Option<Config> {
        let for_epoch = Config::for_epoch(self.config.me, epoch_config, binding, self.config.cluster)?;
        let Config { epoch_config, committee, binding, epoch, .. } = for_epoch;
        Some(Config { epoch_config, committee, binding, epoch, ..self.config.clone() })
    }

    fn crypto(&self, _epoch_config: &EpochConfig) -> Box<dyn Crypto> {
        Box::new(SimulatedKeys::new(self.config.me, self.signed_statements.clone()))
    }

    fn replica(&self, kind: ProtocolKind, parts: Parts, now: Time) -> Result<Box<dyn Replica>, Corrupt> {
        match self.fault {
            Some(Fault::Byzantine(behaviour)) => start_byzantine(kind, parts, now, behaviour, self.seed),
            // Each twin sees the other's batches. With stale backup detection, it would stop voting.
            Some(Fault::Twins) => {
                start_mutant(kind, parts, now, self.mutation.or(Some(Mutation::CopyUnnoticed)))
            }
            None => start_mutant(kind, parts, now, self.mutation),
        }
    }
}

impl Instance {
    pub(crate) fn is_connected_to(&self, peer: ReplicaId) -> bool {
        self.blocked_peers & (1 << peer.0) == 0
    }
}

impl Node {
    pub(crate) fn new(id: ReplicaId, scenario: &Scenario, rng: &mut Rng) -> Self {
        let fault = scenario.fault_of(id);
        let mut instances = vec![Instance::default()];
        if matches!(fault, Some(Fault::Twins)) {
            instances.push(Instance::default());
            let half = u128::from(rng.next_u64());
            let both = u128::from(rng.next_u64() & rng.next_u64());
            (instances[0].blocked_peers, instances[1].blocked_peers) = (half & !both, !half & !both);
        }
        let skew = rng.below(2 * scenario.skew + 1) as i64 - scenario.skew as i64;
        let offset = rng.below(1000) * SECOND;
        let first = Anchor { epoch_config: scenario.epoch_config(), position: 0, origin: Digest::default() };
        let anchor = first.epoch_config.contains(id).then_some(first);
        Self { id, is_correct: fault.is_none(), instances, anchor, offset, skew, seed: rng.next_u64() }
    }

    /// Converts simulation time to the node's clock.
    pub(crate) fn local(&self, now: Time) -> Time {
        self.offset + now * (1000 + self.skew) as u64 / 1000
    }

    /// Converts the node's clock to simulation time.
    pub(crate) fn global(&self, local: Time) -> Time {
        let elapsed = u128::from(local.saturating_sub(self.offset)) * 1000;
        (elapsed.div_ceil((1000 + self.skew) as u128)) as Time
    }

    pub(crate) fn position(&self) -> Option<u64> {
        self.instances[0].replica.as_ref().map(|_| self.instances[0].application.position())
    }

    pub(crate) fn start(&mut self, at: usize, config: Config, scenario: &Scenario, now: Time, lost: bool) {
        let Some(anchor) = self.anchor.clone() else { return };
        let now = self.local(now);
        let fault = scenario.fault_of(self.id);
        let instance = &mut self.instances[at];
        instance.incarnation += 1;
        instance.tick = None;
        instance.forecast = (0, 0);
        if lost {
            instance.disk.lose();
        }
        let start = match instance.incarnation {
            1 => Start::Fresh,
            _ if lost => Start::Lost,
            _ => Start::Resume(instance.disk.records()),
        };
        instance.signed_statements.borrow_mut().clear();
        let maker = SimFactory {
            config,
            fault,
            seed: self.seed ^ instance.incarnation,
            signed_statements: instance.signed_statements.clone(),
            mutation: scenario.mutation,
        };
        let mutation = if self.is_correct { scenario.mutation } else { None };
        let parts = EpochParts { me: self.id, maker: Box::new(maker), anchor, start };
        let mut replica = Epochs::start(parts, now).expect("the records are intact");
        replica.mutate(mutation);
        instance.replica = Some(Box::new(replica));
    }

    /// Crashes the node. Returns false if it was already down.
    pub(crate) fn crash(&mut self, rng: &mut Rng) -> bool {
        let was_up = self.instances[0].replica.is_some();
        for instance in &mut self.instances {
            instance.replica = None;
            instance.incarnation += 1;
            instance.disk.crash(rng);
        }
        was_up
    }
}
