//! Computes sample and quorum sizes, and draws samples. All functions are pure.
use alloc::vec::Vec;

use crate::types::{Committee, Digest, ReplicaId, domain};

/// Derives the sizes from the number of members `n`. As in the paper (Avelãs et al., PODC 2024, arXiv 2405.04606), a
/// quorum is `l * sqrt(n)` votes, and a sample is `o` times a quorum.
///
/// The paper evaluates `l = 2` and `o` up to 1.8. That is not enough if a third of the members are silent: with 100
/// members, each member decides with a probability of only 0.29. `o = 2.4` (samples of 48) raises it to 0.998.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SamplingRule {
    /// `l`, in hundredths.
    pub quorum_per_root: u32,
    /// `o`, in hundredths.
    pub sample_per_quorum: u32,
    /// Minimum committee size for sampling. Smaller committees gain nothing from it and use full quorums.
    pub members_min: usize,
}

impl Default for SamplingRule {
    fn default() -> Self {
        Self { quorum_per_root: 200, sample_per_quorum: 240, members_min: 25 }
    }
}

/// Sizes for a committee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sampling {
    /// The number of votes that decide with high probability.
    pub quorum: usize,
    /// The number of members that receive each vote.
    pub sample: usize,
}

impl Sampling {
    /// Sizes for a committee of `members`. Returns `None` if sampling would save nothing, so that full quorums apply.
    #[must_use]
    pub fn of(members: usize, rule: &SamplingRule) -> Option<Self> {
        let squared = (rule.quorum_per_root as u128).pow(2) * members as u128;
        let root = squared.isqrt();
        let hundredths = root + u128::from(root * root < squared);
        let quorum = hundredths.div_ceil(100) as usize;
        let sample = (quorum * rule.sample_per_quorum as usize).div_ceil(100);
        let full = Committee::of_all(members.try_into().ok()?)?.quorum();
        (members >= rule.members_min && sample < members && quorum < full).then_some(Self { quorum, sample })
    }

    /// Draws the sample for a VRF output with a partial Fisher-Yates shuffle. Each draw takes 64 bits of a BLAKE3
    /// stream, which keeps the modulo bias below 2^-56.
    #[must_use]
    pub fn draw(&self, output: &[u8; 64], committee: &Committee) -> Vec<ReplicaId> {
        let mut members = committee.members().to_vec();
        let mut hasher = blake3::Hasher::new();
        hasher.update(&[domain::SAMPLE]);
        hasher.update(output);
        let mut stream = hasher.finalize_xof();
        let size = self.sample.min(members.len());
        for index in 0..size {
            let mut bytes = [0; 8];
            stream.fill(&mut bytes);
            let left = (members.len() - index) as u64;
            members.swap(index, index + (u64::from_le_bytes(bytes) % left) as usize);
        }
        members.truncate(size);
        members
    }
}

/// The VRF input, which is unique to a phase, view and subblock.
pub(crate) fn input(statement: &[u8; 81]) -> Digest {
    Digest::of(domain::SAMPLE, statement)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_sizes_stay_live_with_a_third_silent() {
        let of =
            |members| Sampling::of(members, &SamplingRule::default()).map(|size| (size.quorum, size.sample));
        assert_eq!(of(100), Some((20, 48)));
        assert_eq!(of(64), Some((16, 39)));
        assert_eq!(of(31), Some((12, 29)));
        assert_eq!(of(24), None, "full quorums below 25");
        assert_eq!(of(7), None);
        assert_eq!(of(0), None);
    }

    #[test]
    fn samples_are_distinct_and_uniform() {
        let committee = Committee::of_all(40).expect("valid");
        let sampling = Sampling { quorum: 13, sample: 20 };
        let mut drawn = [0_u32; 40];
        for round in 0..4000_u32 {
            let mut output = [0; 64];
            output[..4].copy_from_slice(&round.to_le_bytes());
            let mut sample = sampling.draw(&output, &committee);
            assert_eq!(sample, sampling.draw(&output, &committee), "the draw is deterministic");
            sample.sort_unstable();
            sample.dedup();
            assert_eq!(sample.len(), 20);
            sample.iter().for_each(|member| drawn[usize::from(member.0)] += 1);
        }
        // Each member is drawn in half of the rounds: a mean of 2000 with a standard deviation of 32.
        assert!(drawn.iter().all(|count| count.abs_diff(2000) < 160), "{drawn:?}");
    }
}
