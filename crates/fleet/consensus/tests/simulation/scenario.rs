//! The parameters that a seed determines before a run: cluster size, delays, partitions, crashes and Byzantine
//! behaviour.
use dwcp_consensus::{
    ByzantineBehaviour, EpochConfig, MILLISECOND, Member, Mutation, ProtocolKind, ReplicaId, Rotation,
    SamplingRule, Time,
};

use crate::rng::Rng;

pub(crate) const SECOND: Time = 1000 * MILLISECOND;

/// The conditions of a run.
#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(crate) protocol: ProtocolKind,
    pub(crate) mutation: Option<Mutation>,
    pub(crate) replicas: u16,
    /// The number of highest-numbered replicas that are not members of the first epoch.
    pub(crate) newcomers: u16,
    /// The Byzantine replicas and their faults. All others are correct.
    pub(crate) byzantine: Vec<(u16, Fault)>,
    /// Correct replicas that may lose their disk. Together with the Byzantine ones, they number at most `f`.
    pub(crate) amnesiac: Vec<u16>,
    pub(crate) delay_min: Time,
    pub(crate) delay_max: Time,
    /// Message loss rate in thousandths. `duplicated` uses the same unit.
    pub(crate) dropped: u64,
    pub(crate) duplicated: u64,
    /// Thousandths of messages that are delayed by up to one more second.
    pub(crate) stragglers: u64,
    /// Mean time between partition changes, or 0 for none.
    pub(crate) cuts: Time,
    pub(crate) cuts_one_way: bool,
    /// Mean time between crashes, or 0 for none.
    pub(crate) crashes: Time,
    /// Whether all nodes sometimes crash at once.
    pub(crate) power_failures: bool,
    pub(crate) disk_delay_max: Time,
    /// Maximum clock rate error in thousandths.
    pub(crate) skew: u64,
    /// The time at which faults stop.
    pub(crate) calm: Time,
    pub(crate) clients: u64,
    pub(crate) transactions: u64,
    /// Mean time between two transactions of a client.
    pub(crate) pause: Time,
    pub(crate) checkpoint_interval: u64,
    pub(crate) leader_timeout: Time,
    pub(crate) batches_in_flight: u64,
    pub(crate) block_batches: usize,
    pub(crate) dag_rounds_kept: u64,
    pub(crate) dag_rounds_max: u64,
    pub(crate) idle_delay: Time,
    /// Probability in thousandths that a client resubmits an earlier transaction.
    pub(crate) repeats: u64,
    /// Mean time between epoch proposals, or 0 for none.
    pub(crate) switches: Time,
    pub(crate) rotation: Option<Rotation>,
    /// Whether there are only crash faults, so that Raft may be used.
    pub(crate) crash_faults_only: bool,
    pub(crate) sampling: SamplingRule,
    pub(crate) seal_delay: Time,
}

/// An epoch of these members.
pub(crate) fn epoch_config_of(
    epoch: u64,
    protocol: ProtocolKind,
    members: &[u16],
    rotation: Option<Rotation>,
) -> EpochConfig {
    let member = |number: &u16| Member {
        replica: ReplicaId(*number),
        keys: ([*number as u8; 32], [0; 32]),
        about: [*number as u8][..].into(),
    };
    let members = members.iter().map(member).collect();
    EpochConfig::new(epoch, protocol, members, rotation).expect("a valid epoch configuration")
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    Byzantine(ByzantineBehaviour),
    /// Two correct instances with the same key, each connected to some of the peers (Bano et al., Twins, 2020).
    Twins,
}

impl Scenario {
    pub(crate) fn new(protocol: ProtocolKind, rng: &mut Rng) -> Self {
        let replicas = rng.pick(&[4, 4, 4, 4, 4, 5, 7, 7, 10]);
        let faulty_max = (replicas as usize - 1) / 3;
        let mut order: Vec<u16> = (0..replicas).collect();
        rng.shuffle(&mut order);
        let byzantine = if rng.chance(400) { 0 } else { rng.between(1, faulty_max as u64) as usize };
        let accomplices = order[..byzantine].iter().map(|id| 1 << id).sum();
        let amnesiac = if rng.chance(600) { 0 } else { faulty_max - byzantine };
        let calm = rng.chance(150);
        let rate =
            |rng: &mut Rng, per_mille: u64| if calm || rng.chance(500) { 0 } else { rng.below(per_mille) };
        let wide = rng.chance(300);
        let delay_max = if wide { rng.between(10, 150) } else { rng.between(1, 10) } * MILLISECOND;
        Self {
            protocol,
            mutation: None,
            replicas,
            newcomers: 0,
            byzantine: order[..byzantine]
                .iter()
                .map(|id| (*id, Self::fault(replicas, accomplices, rng)))
                .collect(),
            amnesiac: order[byzantine..byzantine + amnesiac].to_vec(),
            delay_min: delay_max / rng.between(1, 10),
            delay_max,
            dropped: rate(rng, 200),
            duplicated: rate(rng, 50),
            stragglers: rate(rng, 30),
            cuts: if calm || rng.chance(400) { 0 } else { rng.between(300, 4000) * MILLISECOND },
            cuts_one_way: rng.chance(400),
            crashes: if calm || rng.chance(400) { 0 } else { rng.between(400, 5000) * MILLISECOND },
            power_failures: rng.chance(200),
            disk_delay_max: rng.pick(&[0, 1, 5, 50, 300]) * MILLISECOND,
            skew: rng.pick(&[0, 0, 50, 200]),
            calm: if calm { 0 } else { rng.between(3, 12) * SECOND },
            clients: rng.between(1, 4),
            transactions: rng.between(10, 60),
            pause: rng.pick(&[5, 50, 300]) * MILLISECOND,
            checkpoint_interval: rng.pick(&[2, 4, 8, 16]),
            leader_timeout: rng.between(300, 1500) * MILLISECOND,
            batches_in_flight: rng.pick(&[2, 8, 32]),
            block_batches: rng.pick(&[1, 4, 32]) as usize,
            dag_rounds_kept: rng.pick(&[6, 10, 20, 50]),
            dag_rounds_max: rng.pick(&[80, 150, 400]),
            idle_delay: rng.pick(&[200, 1000]) * MILLISECOND,
            repeats: 0,
            switches: 0,
            rotation: None,
            crash_faults_only: false,
            sampling: SamplingRule::default(),
            seal_delay: 100 * MILLISECOND,
        }
    }

    /// Adds epoch proposals that switch the protocol, or add or remove a member.
    pub(crate) fn with_switches(mut self, rng: &mut Rng) -> Self {
        self.newcomers = rng.below(4) as u16;
        self.replicas += self.newcomers;
        self.switches = rng.between(500, 3000) * MILLISECOND;
        self.calm = self.calm.max(4 * SECOND);
        self.repeats = 100;
        if rng.chance(500) {
            // Make lagging replicas fetch state, also from peers that corrupt it.
            self.byzantine.iter_mut().for_each(|(_, fault)| match fault {
                Fault::Byzantine(behaviour) => {
                    (behaviour.poisons, behaviour.silent, behaviour.withholds_from) = (true, false, 0)
                }
                Fault::Twins => {}
            });
            self.cuts = rng.between(1000, 4000) * MILLISECOND;
        }
        self
    }

    /// Adds committee rotation, with a committee that may be smaller than the cluster.
    pub(crate) fn with_rotation(mut self, rng: &mut Rng) -> Self {
        self.repeats = 50;
        let members: Vec<_> = (0..self.replicas).collect();
        self.rotation = Some(self.some_rotation(&members, rng));
        self
    }

    /// A rotation whose committee tolerates the faulty members even if all of them are drawn.
    pub(crate) fn some_rotation(&self, members: &[u16], rng: &mut Rng) -> Rotation {
        let positions = self.checkpoint_interval * rng.between(3, 6);
        let most = members.len() as u64;
        let least = (3 * self.faulty_among(members) as u64 + 1).max(4).min(most);
        Rotation { positions, seats: rng.between(least, most) as u16 }
    }

    fn faulty_among(&self, members: &[u16]) -> usize {
        let is_faulty =
            |member: &&u16| self.fault_of(ReplicaId(**member)).is_some() || self.amnesiac.contains(*member);
        members.iter().filter(is_faulty).count()
    }

    /// Whether an epoch with these members tolerates its faulty ones.
    pub(crate) fn tolerates(&self, members: &[u16]) -> bool {
        members.len() >= 3 && 3 * self.faulty_among(members) < members.len()
    }

    /// Enables sampling. Most runs use too few members, so probable results are sometimes wrong, which must not affect
    /// safety. A few runs use a realistic cluster size.
    pub(crate) fn with_samples(mut self, rng: &mut Rng) -> Self {
        self.seal_delay = rng.pick(&[20, 50, 100]) * MILLISECOND;
        // Ranges are committed one at a time, so blocks of one batch would be too slow on slow disks.
        self.block_batches = rng.pick(&[4, 16, 64]) as usize;
        if rng.chance(60) {
            let faulty = self.byzantine.len().max(1);
            self.replicas = rng.pick(&[25, 31]);
            let spread = |(index, (_, fault)): (usize, &(u16, Fault))| ((index * 7) as u16, *fault);
            self.byzantine = self.byzantine.iter().enumerate().map(spread).collect();
            self.amnesiac.truncate(faulty);
            self.transactions = self.transactions.min(12);
            self.clients = 1;
            return self;
        }
        self.with_few_samples(rng)
    }

    /// A quorum of 2 to 4 votes of 4 to 10 members.
    pub(crate) fn with_few_samples(mut self, rng: &mut Rng) -> Self {
        self.sampling = SamplingRule {
            quorum_per_root: rng.pick(&[80, 110, 140]) as u32,
            sample_per_quorum: rng.pick(&[110, 150, 200]) as u32,
            members_min: 4,
        };
        self
    }

    /// Uses enough members for sampling, no Byzantine replicas, and leaders that crash before their subblocks are
    /// committed.
    pub(crate) fn with_crashing_leaders(mut self, rng: &mut Rng) -> Self {
        self.replicas = rng.pick(&[25, 28, 31]);
        (self.byzantine, self.amnesiac) = (Vec::new(), Vec::new());
        self.crashes = 120 * MILLISECOND;
        self.calm = 6 * SECOND;
        self.seal_delay = 150 * MILLISECOND;
        self.leader_timeout = 500 * MILLISECOND;
        self.block_batches = 64;
        (self.clients, self.transactions, self.pause) = (2, 12, 150 * MILLISECOND);
        self
    }

    /// Uses a cluster near the maximum size. Each position costs thousands of messages, so there are few transactions.
    pub(crate) fn with_many_members(mut self, rng: &mut Rng) -> Self {
        self.replicas = rng.pick(&[64, 80, 100]);
        let byzantine: Vec<u16> = (0..rng.between(0, 3) as u16).map(|index| 3 + 20 * index).collect();
        let accomplices = byzantine.iter().map(|id| 1 << id).sum();
        self.byzantine =
            byzantine.into_iter().map(|id| (id, Self::fault(self.replicas, accomplices, rng))).collect();
        self.amnesiac = vec![1];
        (self.clients, self.transactions, self.pause) = (2, 4, 50 * MILLISECOND);
        (self.block_batches, self.checkpoint_interval) = (64, 4);
        self.calm = self.calm.min(3 * SECOND);
        if self.protocol == ProtocolKind::TPbft {
            self.rotation = Some(Rotation { positions: 3 * self.checkpoint_interval, seats: 13 });
        }
        self
    }

    /// Uses only crash faults, and a small cluster as in a data centre.
    pub(crate) fn without_byzantine(mut self, rng: &mut Rng) -> Self {
        self.byzantine.clear();
        self.crash_faults_only = true;
        self.replicas = rng.pick(&[3, 3, 4, 5, 5, 7, 9]);
        let may_forget = (self.replicas as usize - 1) / 3;
        self.amnesiac = if rng.chance(600) { Vec::new() } else { (0..may_forget as u16).collect() };
        self
    }

    /// Whether correct replicas may disagree on probable results, because of Byzantine leaders or tiny samples.
    pub(crate) fn forecasts_may_differ(&self) -> bool {
        !self.byzantine.is_empty() || self.sampling != SamplingRule::default()
    }

    /// The first epoch's configuration.
    pub(crate) fn epoch_config(&self) -> EpochConfig {
        let members: Vec<_> = (0..self.replicas - self.newcomers).collect();
        epoch_config_of(0, self.protocol, &members, self.rotation)
    }

    pub(crate) fn fault_of(&self, replica: ReplicaId) -> Option<Fault> {
        self.byzantine.iter().find(|(id, _)| *id == replica.0).map(|(_, fault)| *fault)
    }

    /// Whether a replica serves corrupted snapshots.
    pub(crate) fn poisons(&self, replica: ReplicaId) -> bool {
        matches!(self.fault_of(replica), Some(Fault::Byzantine(behaviour)) if behaviour.poisons)
    }

    /// Slots or rounds that a replica may hold.
    pub(crate) fn log_max(&self) -> usize {
        match self.protocol {
            ProtocolKind::Raft if self.switches == 0 => 4 * self.checkpoint_interval as usize,
            ProtocolKind::Pbft | ProtocolKind::TPbft | ProtocolKind::ProBft if self.switches == 0 => {
                2 * self.checkpoint_interval as usize
            }
            _ => (2 * self.dag_rounds_max + 2 * self.dag_rounds_kept) as usize,
        }
    }

    fn fault(replicas: u16, accomplices: u128, rng: &mut Rng) -> Fault {
        if rng.chance(300) {
            return Fault::Twins;
        }
        let everybody = (1_u128 << replicas) - 1;
        let some = |rng: &mut Rng| u128::from(rng.next_u64()) & everybody;
        Fault::Byzantine(ByzantineBehaviour {
            silent: rng.chance(100),
            withholds_from: if rng.chance(300) { some(rng) } else { 0 },
            equivocates: rng.chance(600),
            half: some(rng),
            corrupts: rng.chance(200),
            echoes: rng.chance(600),
            accomplices,
            fabricates: rng.chance(300),
            poisons: rng.chance(300),
            replays: rng.chance(200),
            forges_commands: false,
        })
    }
}
