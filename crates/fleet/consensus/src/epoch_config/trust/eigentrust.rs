//! EigenTrust (Kamvar, Schlosser, Garcia-Molina, WWW 2003) in integer arithmetic, so that every machine gets the same
//! result.
//!
//! Each member's local trust values `max(satisfied - unsatisfied, 0)` are normalized to sum to one. A member with no
//! positive value trusts all members equally. The iteration is `t := (1 - a) * C' * t + a * p`, with uniform `p` and `a
//! = 1/5`. Each step contracts the error by `1 - a`, so 32 steps leave at most `2 * 0.8^32 < 0.002`.
//!
//! Convergence depends on the rating graph. It takes at most 9 steps if ratings cross all groups, even with a third of
//! the members colluding. It takes up to 20 if a closed clique rates only itself and gets no trust from outside,
//! because that clique's trust decays by only `a` per step. The code always runs 32 steps.
use alloc::vec;
use alloc::vec::Vec;

use super::Opinion;
use crate::types::ReplicaId;

/// The value 1.0 in the fixed-point format of [`GlobalTrust`].
pub(crate) const ONE: u64 = 1 << 32;
/// Steps of the iteration.
const ROUNDS: usize = 32;
/// The vector has converged when a step moves less than a thousandth of the total trust.
const SETTLED: u64 = ONE / 1000;

/// Global trust.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GlobalTrust {
    /// Each member's trust in units of 2^-32, sorted by ID. The values sum to one, less rounding errors.
    pub(crate) members: Vec<(ReplicaId, u64)>,
    /// The 1-based step at which the vector converged, or `ROUNDS + 1` if it did not.
    pub(crate) settled_after: usize,
}

/// Computes global trust from the members' pairwise opinions.
pub(super) fn standing(
    members: &[ReplicaId],
    opinion: impl Fn(ReplicaId, ReplicaId) -> Option<Opinion>,
) -> GlobalTrust {
    let count = members.len();
    if count == 0 {
        return GlobalTrust { members: Vec::new(), settled_after: 0 };
    }
    let even = ONE / count as u64;
    let rows: Vec<Vec<u64>> = members.iter().map(|rater| row(*rater, members, &opinion)).collect();
    let mut trust = vec![even; count];
    let mut settled_after = ROUNDS + 1;
    for round in 1..=ROUNDS {
        let next = step(&rows, &trust, even);
        let moved: u64 = next.iter().zip(&trust).map(|(new, old)| new.abs_diff(*old)).sum();
        trust = next;
        if moved < SETTLED {
            settled_after = settled_after.min(round);
        }
    }
    GlobalTrust { members: members.iter().copied().zip(trust).collect(), settled_after }
}

/// One member's opinions, scaled to [`ONE`].
fn row(
    rater: ReplicaId,
    members: &[ReplicaId],
    opinion: &impl Fn(ReplicaId, ReplicaId) -> Option<Opinion>,
) -> Vec<u64> {
    let score = |rated: &ReplicaId| {
        // A member's opinion of itself does not count.
        if *rated == rater {
            return 0;
        }
        let opinion = opinion(rater, *rated).unwrap_or_default();
        u64::from(opinion.satisfied.saturating_sub(opinion.unsatisfied))
    };
    let scores: Vec<u64> = members.iter().map(score).collect();
    let sum: u64 = scores.iter().sum();
    if sum == 0 {
        return vec![ONE / members.len() as u64; members.len()];
    }
    scores.into_iter().map(|score| (u128::from(score) * u128::from(ONE) / u128::from(sum)) as u64).collect()
}

fn step(rows: &[Vec<u64>], trust: &[u64], even: u64) -> Vec<u64> {
    let weighted_sum = |rated: usize| {
        let parts = rows.iter().zip(trust).map(|(row, trust)| u128::from(row[rated]) * u128::from(*trust));
        (parts.sum::<u128>() >> 32) as u64
    };
    (0..trust.len()).map(|rated| (weighted_sum(rated) * 4 + even) / 5).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good(satisfied: u32) -> Option<Opinion> {
        Some(Opinion { satisfied, unsatisfied: 0 })
    }

    fn all(count: u16) -> Vec<ReplicaId> {
        (0..count).map(ReplicaId).collect()
    }

    #[test]
    fn trust_is_uniform_without_ratings() {
        let standing = standing(&all(10), |_, _| None);
        let trusts: Vec<_> = standing.members.iter().map(|(_, trust)| *trust).collect();
        assert!(trusts.windows(2).all(|pair| pair[0] == pair[1]));
        assert_eq!(standing.settled_after, 1);
    }

    #[test]
    fn faulty_member_is_trusted_least() {
        let faulty = ReplicaId(3);
        let standing = standing(&all(10), |rater, rated| match (rater, rated) {
            (_, rated) if rated == faulty => Some(Opinion { satisfied: 5, unsatisfied: 20 }),
            _ => good(50),
        });
        let trust = |replica: u16| standing.members[usize::from(replica)].1;
        assert!((0..10).filter(|other| *other != 3).all(|other| trust(other) > 4 * trust(3)));
    }

    /// Generates a network in which a third of the members collude and praise each other. They rate the other members
    /// negatively if `is_closed`, and honestly otherwise.
    fn collusion(count: u16, is_closed: bool) -> (GlobalTrust, impl Fn(ReplicaId) -> bool) {
        let bad = |replica: ReplicaId| replica.0.is_multiple_of(3);
        let mut seed = u64::from(count);
        let mut random = move || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 40) as u32
        };
        let mut one = |rater: ReplicaId, rated: ReplicaId| match (bad(rater), bad(rated)) {
            (true, true) => good(40),
            (true, false) if is_closed => Some(Opinion { satisfied: 0, unsatisfied: 9 }),
            (false, _) if random() % 4 > 0 && count > 16 => None,
            (false, true) => Some(Opinion { satisfied: random() % 8, unsatisfied: 12 }),
            (_, false) => Some(Opinion { satisfied: 10 + random() % 30, unsatisfied: random() % 4 }),
        };
        let table: Vec<Vec<Option<Opinion>>> = all(count)
            .into_iter()
            .map(|rater| all(count).into_iter().map(|rated| one(rater, rated)).collect())
            .collect();
        let opinion = |rater: ReplicaId, rated: ReplicaId| table[usize::from(rater.0)][usize::from(rated.0)];
        (standing(&all(count), opinion), bad)
    }

    /// Matches Kamvar et al. The worst case is a closed clique, whose trust decays by a fifth per step.
    #[test]
    fn converges_in_nine_steps_or_twenty_with_a_closed_clique() {
        for (count, is_closed, steps) in
            [(16, false, 9), (100, false, 9), (128, false, 9), (16, true, 20), (100, true, 20)]
        {
            let (standing, bad) = collusion(count, is_closed);
            assert!(standing.settled_after <= steps, "{count}, {is_closed}: {}", standing.settled_after);
            let mean = |wanted: bool| {
                let some = standing.members.iter().filter(|(member, _)| bad(*member) == wanted);
                let some: Vec<u64> = some.map(|(_, trust)| *trust).collect();
                some.iter().sum::<u64>() / some.len() as u64
            };
            // A closed clique keeps about its initial trust and gains no more.
            let even = ONE / u64::from(count);
            let most = if is_closed { even + even / 4 } else { mean(false) / 2 };
            assert!(mean(true) <= most, "{count}, {is_closed}: {} for the colluding members", mean(true));
            let sum: u64 = standing.members.iter().map(|(_, trust)| trust).sum();
            assert!(sum <= ONE && sum > ONE - ONE / 1000, "{sum}");
        }
    }
}
