//! A replica's limits and timeouts. The driver creates them. Except for `me`, they must be equal on all replicas of an
//! epoch.
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::epoch_config::{EpochConfig, Member, ProtocolKind};
use crate::sampling::SamplingRule;
use crate::types::{Committee, Digest, ReplicaId, Time, domain};
use crate::wire::Wire;

/// Settings of one replica in one epoch.
#[derive(Debug, Clone)]
pub struct Config {
    /// This replica's ID.
    pub me: ReplicaId,
    /// The epoch's configuration. Members outside the committee are non-voting followers.
    pub epoch_config: EpochConfig,
    /// The voting members.
    pub committee: Committee,
    /// Digest of the epoch's configuration and initial state.
    pub binding: Digest,
    /// The cluster's ID.
    pub cluster: Digest,
    /// Counts committed changes of protocol, members or committee, from 0.
    pub epoch: u64,
    /// Batch size in bytes at which a batch is closed.
    pub batch_bytes_max: usize,
    /// Maximum time that a batch stays open after its first transaction.
    pub batch_delay: Time,
    /// Maximum number of unexecuted batches per author.
    pub batches_in_flight_max: u64,
    /// Maximum number of batches in a block.
    pub block_batches_max: usize,
    /// Positions between two checkpoints.
    pub checkpoint_interval: u64,
    /// Maximum size in bytes of a snapshot accepted from a peer.
    pub snapshot_bytes_max: usize,
    /// Maximum number of client sessions across all members. Above this limit, the member with the most sessions loses
    /// its least recently used one.
    pub clients_max: usize,
    /// Interval between retransmissions and between retries of a request.
    pub retry: Time,
    /// Time without progress after which a leader is replaced. Doubles while there is no progress.
    pub leader_timeout: Time,
    /// Upper limit of the doubled leader timeout.
    pub leader_timeout_max: Time,
    /// Interval between a Raft leader's heartbeats; `None` = a fifth of `leader_timeout`.
    pub heartbeat_interval: Option<Time>,
    /// ProBFT's sample and quorum sizes, and the minimum committee size for sampling.
    pub sampling: SamplingRule,
    /// How long a ProBFT leader collects subblocks (parts of a block that a sampled quorum has decided) before it
    /// proposes them as one PBFT block.
    pub seal_delay: Time,
    /// Interval between DAG rounds while idle.
    pub idle_delay: Time,
    /// Number of rounds that a committed leader orders, counting back from its own. Batches in older vertices are
    /// proposed again.
    pub dag_rounds_kept: u64,
    /// Number of DAG rounds above the stable checkpoint at which proposals are throttled.
    pub dag_rounds_max: u64,
}

/// One millisecond of [`Time`].
pub const MILLISECOND: Time = 1_000_000;

impl Config {
    /// Default settings for epoch 0 with `replicas` members, all voting. Returns `None` if `replicas` is 0 or too
    /// large.
    #[must_use]
    pub fn new(me: ReplicaId, replicas: u16, cluster: Digest) -> Option<Self> {
        let member =
            |number| Member { replica: ReplicaId(number), keys: Default::default(), about: Arc::from([]) };
        let epoch_config =
            EpochConfig::new(0, ProtocolKind::Pbft, (0..replicas).map(member).collect(), None)?;
        Self::for_epoch(me, &epoch_config, Digest::default(), cluster)
    }

    /// Default settings for the given epoch. Returns `None` if its configuration is invalid.
    #[must_use]
    pub fn for_epoch(
        me: ReplicaId,
        epoch_config: &EpochConfig,
        binding: Digest,
        cluster: Digest,
    ) -> Option<Self> {
        if !epoch_config.is_valid() {
            return None;
        }
        Some(Self {
            me,
            epoch_config: epoch_config.clone(),
            committee: epoch_config.voters()?,
            binding,
            cluster,
            epoch: epoch_config.epoch,
            batch_bytes_max: 500_000,
            batch_delay: 10 * MILLISECOND,
            batches_in_flight_max: 64,
            block_batches_max: 64,
            // A Bullshark position contains two rounds of batches from all members, and their payloads are stored until
            // the next checkpoint.
            checkpoint_interval: if epoch_config.protocol == ProtocolKind::Bullshark { 16 } else { 64 },
            snapshot_bytes_max: 64 << 20,
            clients_max: 1 << 16,
            retry: 200 * MILLISECOND,
            leader_timeout: 1000 * MILLISECOND,
            leader_timeout_max: 16_000 * MILLISECOND,
            heartbeat_interval: None,
            sampling: SamplingRule::default(),
            seal_delay: 100 * MILLISECOND,
            idle_delay: 1000 * MILLISECOND,
            dag_rounds_kept: 50,
            dag_rounds_max: 500,
        })
    }

    /// The digest that binds every signature to the cluster, the epoch, the committee and the initial state. It
    /// prevents replay across epochs.
    pub(crate) fn context(&self) -> Digest {
        let mut bytes = Vec::new();
        self.cluster.write(&mut bytes);
        self.epoch.write(&mut bytes);
        self.committee.members().to_vec().write(&mut bytes);
        self.binding.write(&mut bytes);
        Digest::of(domain::CONTEXT, &bytes)
    }

    /// The number of positions above the stable checkpoint that may be in progress (PBFT's watermark window).
    pub(crate) fn window(&self) -> u64 {
        2 * self.checkpoint_interval
    }

    /// All other members.
    pub(crate) fn peers(&self) -> impl Iterator<Item = ReplicaId> {
        self.epoch_config.members.iter().map(|member| member.replica).filter(|peer| *peer != self.me)
    }
}
