//! T-PBFT's trust state. It is built only from ordered ratings and proofs of equivocation, so it is identical on all
//! replicas at the same position. It is part of every snapshot.
//!
//! Replica commands (`commands`) update it, and it selects the next committee at the end of an epoch. A replica's local
//! observations never affect a quorum directly.
mod committee;
mod eigentrust;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::epoch_config::EpochConfig;
use crate::types::{Digest, ReplicaId};
use crate::wire::{Reader, Wire, WireError, wire_struct};

use committee::Candidate;
pub(crate) use eigentrust::{GlobalTrust, ONE};

/// All members' ratings, and the members proven to have equivocated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Trust {
    /// Keyed by (rater, rated member).
    ratings: BTreeMap<(ReplicaId, ReplicaId), Opinion>,
    excluded: BTreeSet<ReplicaId>,
}

wire_struct! {
    /// Counts of positive and negative observations of a member.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub(crate) struct Opinion {
        pub(crate) satisfied: u32,
        pub(crate) unsatisfied: u32,
    }
}

wire_struct! {
    /// An opinion of one member.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct Rated list 128 {
        pub(crate) member: ReplicaId,
        pub(crate) opinion: Opinion,
    }
}

/// Each count of an opinion saturates at this value.
const COUNT_MAX: u32 = 1 << 20;

impl Trust {
    /// Adds a member's ratings to its earlier ones.
    pub(crate) fn rate(&mut self, rater: ReplicaId, rated: &[Rated]) {
        for Rated { member, opinion } in rated.iter().filter(|rated| rated.member != rater) {
            let known = self.ratings.entry((rater, *member)).or_default();
            let add = |sum: u32, more: u32| sum.saturating_add(more).min(COUNT_MAX);
            known.satisfied = add(known.satisfied, opinion.satisfied);
            known.unsatisfied = add(known.unsatisfied, opinion.unsatisfied);
        }
    }

    /// Excludes a member that equivocated from future committees.
    pub(crate) fn exclude(&mut self, culprit: ReplicaId) {
        self.excluded.insert(culprit);
    }

    /// Prepares for a new epoch: halves all counts so that old observations decay, and drops members that have left.
    pub(crate) fn age(&mut self, epoch_config: &EpochConfig) {
        self.ratings.retain(|(rater, rated), opinion| {
            opinion.satisfied /= 2;
            opinion.unsatisfied /= 2;
            epoch_config.contains(*rater) && epoch_config.contains(*rated)
        });
        self.excluded.retain(|culprit| epoch_config.contains(*culprit));
    }

    /// Global trust of each member.
    pub(crate) fn standing(&self, epoch_config: &EpochConfig) -> GlobalTrust {
        let eligible: Vec<_> = epoch_config.members.iter().map(|member| member.replica).collect();
        let eligible: Vec<_> =
            eligible.into_iter().filter(|member| !self.excluded.contains(member)).collect();
        eigentrust::standing(&eligible, |rater, rated| self.ratings.get(&(rater, rated)).copied())
    }

    /// Draws the next committee, weighted by trust. No member may be able to choose `seed` freely.
    pub(crate) fn next_committee(&self, epoch_config: &EpochConfig, seed: &Digest) -> Vec<ReplicaId> {
        let seats = epoch_config
            .rotation
            .map_or(epoch_config.committee.len(), |rotation| usize::from(rotation.seats));
        let standing = self.standing(epoch_config);
        if standing.members.is_empty() {
            return epoch_config.committee.clone();
        }
        let candidates = standing.members.into_iter().map(|(member, trust)| Candidate {
            member,
            trust,
            is_failing: self.is_failing(epoch_config, member),
            is_incumbent: epoch_config.committee.contains(&member),
        });
        committee::draw(candidates.collect(), seats, seed)
    }

    /// Whether at least `f + 1` committee members rated this member negatively overall. EigenTrust alone does not
    /// distinguish a failing member from an unobserved one.
    fn is_failing(&self, epoch_config: &EpochConfig, member: ReplicaId) -> bool {
        let complains = |rater: &&ReplicaId| {
            let opinion = self.ratings.get(&(**rater, member)).copied().unwrap_or_default();
            opinion.unsatisfied > opinion.satisfied
        };
        let complaints = epoch_config.committee.iter().filter(complains).count();
        complaints > (epoch_config.committee.len() - 1) / 3
    }
}

wire_struct! {
    struct Row list 16384 {
        rater: ReplicaId,
        rated: ReplicaId,
        opinion: Opinion,
    }
}

impl Wire for Trust {
    fn write(&self, out: &mut Vec<u8>) {
        let rows = self.ratings.iter();
        let rows: Vec<_> = rows
            .map(|((rater, rated), opinion)| Row { rater: *rater, rated: *rated, opinion: *opinion })
            .collect();
        rows.write(out);
        self.excluded.iter().copied().collect::<Vec<_>>().write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let rows: Vec<Row> = Wire::read(input)?;
        let excluded: Vec<ReplicaId> = Wire::read(input)?;
        let rising =
            rows.windows(2).all(|pair| (pair[0].rater, pair[0].rated) < (pair[1].rater, pair[1].rated))
                && excluded.windows(2).all(|pair| pair[0] < pair[1]);
        if !rising {
            return Err(WireError::Invalid);
        }
        let ratings = rows.into_iter().map(|row| ((row.rater, row.rated), row.opinion)).collect();
        Ok(Self { ratings, excluded: excluded.into_iter().collect() })
    }
}
