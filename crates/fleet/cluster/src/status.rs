//! A member's status. The driver updates it, and the HTTP API and metrics read copies, so they never block the driver.
use std::collections::BTreeSet;
use std::time::Duration;

use dwcp_consensus::{Began, EpochConfig, ProtocolKind, Reached, ReplicaId, Stage, Stats};

/// The member's status after the driver's last loop iteration.
#[derive(Debug, Clone, Default)]
pub struct MemberStatus {
    /// The configuration of the current epoch.
    pub epoch_config: Option<EpochConfig>,
    /// The replica's counters.
    pub stats: Stats,
    /// Whether this member has the state that the epoch started from.
    pub is_running: bool,
    /// Whether the last probe succeeded.
    pub is_deciding: bool,
    /// Probes that timed out.
    pub failures: u64,
    /// Commands applied since the start of the process, by protocol.
    pub applied: [u64; ProtocolKind::ALL.len()],
    /// Messages since the start of the process, by protocol and in the order of [`MESSAGE_KINDS`].
    pub messages: [[u64; MESSAGE_KINDS.len()]; ProtocolKind::ALL.len()],
    /// The raw message counters at the last update.
    pub(crate) counted: [u64; MESSAGE_KINDS.len()],
    /// Epoch changes since the start of the process.
    pub switches: u64,
    /// This node's pending commands.
    pub waiting: usize,
    /// The number of keys in the replicated map.
    pub values: usize,
    /// The time from submitting a command at this node to applying it, by protocol.
    pub latency: [Latency; ProtocolKind::ALL.len()],
    /// From the first sign of a fault (a view change or a failed probe) to the next applied command, by protocol.
    pub recovery: [Latency; ProtocolKind::ALL.len()],
    /// The time from submitting a command at this node to its decision by a sampled quorum.
    pub probable_after: Latency,
    /// The number of decisions by a sampled quorum.
    pub forecasts: u64,
    /// From a proposal until a quorum supports it.
    pub quorum: Latency,
    /// From a proposal to the decision of a sampled quorum.
    pub probable: Latency,
    /// From a proposal to the decision of a full quorum.
    pub certain: Latency,
    /// The time between this member's consecutive DAG vertices.
    pub round: Latency,
    /// Members that were proven to be Byzantine.
    pub suspects: BTreeSet<u16>,
    /// Trust in each member in millionths.
    pub trust: Vec<(ReplicaId, u32)>,
    /// The iterations that the trust computation took.
    pub trust_rounds: u32,
    /// Why the replica is not running.
    pub error: Option<String>,
}

/// The labels of the message counters.
pub const MESSAGE_KINDS: [&str; 4] = ["sent", "received", "dropped", "refused"];

impl MemberStatus {
    /// Attributes the growth of the counters since the last call to `protocol`.
    pub(crate) fn count_messages(&mut self, protocol: ProtocolKind, counters: [u64; MESSAGE_KINDS.len()]) {
        let sums = &mut self.messages[protocol as usize];
        for ((sum, now), before) in sums.iter_mut().zip(counters).zip(&mut self.counted) {
            // The count of refused messages resets when the replica restarts.
            *sum += now.checked_sub(*before).unwrap_or(now);
            *before = now;
        }
    }

    /// Records how long a proposal took to reach a stage.
    pub(crate) fn reached(&mut self, reached: Reached) {
        let latency = match reached.stage {
            Stage::Quorum => &mut self.quorum,
            Stage::Probable => &mut self.probable,
            Stage::Certain => &mut self.certain,
            Stage::Round => &mut self.round,
        };
        latency.observe(Duration::from_nanos(reached.took));
    }

    /// Records the start of an epoch.
    pub(crate) fn began(&mut self, began: &Began) {
        // A new member that reuses a suspect's replica ID is not a suspect.
        let same = |before: &EpochConfig, number: u16| {
            let member = |epoch_config: &EpochConfig| {
                epoch_config.members.iter().find(|one| one.replica.0 == number).map(|one| one.keys)
            };
            member(before) == member(&began.epoch_config)
        };
        if let Some(before) = &self.epoch_config {
            self.suspects.retain(|number| same(before, *number));
        }
        self.epoch_config = Some(began.epoch_config.clone());
        self.trust.clone_from(&began.trust);
        self.trust_rounds = began.trust_iterations;
    }
}

/// A latency histogram.
#[derive(Debug, Clone, Copy, Default)]
pub struct Latency {
    /// Non-cumulative bucket counts. The last bucket is for values above all bounds.
    pub counts: [u64; LATENCY_BOUNDS_S.len() + 1],
    /// The sum of all observations, in seconds.
    pub sum_s: f64,
}

/// The upper bounds of the buckets, in seconds.
pub const LATENCY_BOUNDS_S: [f64; 12] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

impl Latency {
    /// Records a duration.
    pub fn observe(&mut self, took: Duration) {
        let seconds = took.as_secs_f64();
        let bucket = LATENCY_BOUNDS_S.iter().position(|bound| seconds <= *bound);
        self.counts[bucket.unwrap_or(LATENCY_BOUNDS_S.len())] += 1;
        self.sum_s += seconds;
    }

    /// Merges histograms.
    pub fn sum(all: &[Self]) -> Self {
        all.iter().fold(Self::default(), |mut sum, one| {
            sum.counts.iter_mut().zip(one.counts).for_each(|(sum, count)| *sum += count);
            sum.sum_s += one.sum_s;
            sum
        })
    }

    /// The upper bound of the bucket that contains the quantile; `None` if the histogram is empty.
    pub fn quantile_s(&self, per_mille: u64) -> Option<f64> {
        let total: u64 = self.counts.iter().sum();
        let wanted = (total * per_mille).div_ceil(1000);
        let mut seen = 0;
        let bucket = self.counts.iter().position(|count| {
            seen += count;
            seen >= wanted && wanted > 0
        });
        bucket.map(|bucket| LATENCY_BOUNDS_S.get(bucket).copied().unwrap_or(f64::INFINITY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_consensus::Member;

    #[test]
    fn reused_replica_id_is_not_suspect() {
        let began = |keys: &[u8]| {
            let member = |(number, key): (u16, &u8)| Member {
                replica: ReplicaId(number),
                keys: ([*key; 32], [0; 32]),
                about: [][..].into(),
            };
            let members = (0..).zip(keys).map(member).collect();
            let epoch_config = EpochConfig::new(0, ProtocolKind::Pbft, members, None).unwrap();
            Began { epoch_config, position: 0, trust: Vec::new(), trust_iterations: 0 }
        };
        let mut view = MemberStatus::default();
        view.began(&began(&[1, 2, 3]));
        view.suspects.extend([1, 2]);
        view.began(&began(&[1, 2, 4]));
        assert_eq!(view.suspects, BTreeSet::from([1]));
    }

    #[test]
    fn messages_are_attributed_to_their_protocol() {
        let mut view = MemberStatus::default();
        view.count_messages(ProtocolKind::Pbft, [5, 4, 0, 2]);
        view.count_messages(ProtocolKind::Raft, [7, 4, 1, 1]);
        assert_eq!(view.messages[ProtocolKind::Pbft as usize], [5, 4, 0, 2]);
        assert_eq!(view.messages[ProtocolKind::Raft as usize], [2, 0, 1, 1]);
    }

    #[test]
    fn quantiles_are_bucket_upper_bounds() {
        let mut latency = Latency::default();
        assert_eq!(latency.quantile_s(500), None);
        for milliseconds in [1, 4, 4, 40, 20_000] {
            latency.observe(Duration::from_millis(milliseconds));
        }
        assert_eq!(latency.quantile_s(200), Some(0.001));
        assert_eq!(latency.quantile_s(500), Some(0.005));
        assert_eq!(latency.quantile_s(800), Some(0.05));
        assert_eq!(latency.quantile_s(990), Some(f64::INFINITY));
    }
}
