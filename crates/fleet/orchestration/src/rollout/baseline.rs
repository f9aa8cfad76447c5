//! Expresses a member's goodput relative to its own transfers before a rollout, so that members with different links can
//! be compared (difference in differences).
//!
//! Goodput also depends on the peer and on the size: a small transfer mostly waits for round trips, or fits into one
//! burst of a paced lane. The samples are therefore stratified, so that a different workload does not look like harm.
use std::collections::BTreeMap;

use super::profile::TRANSFERS_MIN;
use super::tally::Goodput;
use super::{Proportion, Tally};

/// A member's own transfers before a rollout.
#[derive(Debug, Clone, Default)]
pub struct Baseline {
    /// Ended transfers, and those that failed.
    pub errors: Proportion,
    /// Transfers with timed chunks, and those with a slow one.
    pub slow: Proportion,
    /// The goodput of the transfers.
    pub goodput: GoodputStrata,
}

/// The goodput of one transfer.
#[derive(Debug, Clone)]
pub struct GoodputSample {
    /// The name of the transfer's peer.
    pub peer: String,
    /// The bytes that the whole transfer moves.
    pub size_bytes: u64,
    /// The goodput.
    pub bytes_per_s: f64,
}

/// One member's goodput samples, by the binary logarithm of their size and then by peer.
#[derive(Debug, Clone, Default)]
pub struct GoodputStrata(BTreeMap<u32, BTreeMap<String, Goodput>>);

impl GoodputStrata {
    /// Records one transfer.
    pub fn count(&mut self, sample: GoodputSample) {
        let size_class = sample.size_bytes.clamp(1, LARGE_BYTES).ilog2();
        let stratum = self.0.entry(size_class).or_default().entry(sample.peer).or_default();
        *stratum = *stratum + Goodput::of(sample.bytes_per_s);
    }

    /// The samples with which a transfer can be compared, if there are enough.
    fn comparable(&self, size_class: u32, peer: &str) -> Option<Goodput> {
        let peers = self.0.get(&size_class)?;
        let is_enough = |goodput: &Goodput| goodput.count >= TRANSFERS_MIN;
        // A member with many peers has few samples for each, and would otherwise never reach a verdict.
        let of_all_peers = || peers.values().copied().reduce(|sum, goodput| sum + goodput);
        peers.get(peer).copied().filter(is_enough).or_else(of_all_peers).filter(is_enough)
    }
}

impl Tally {
    /// Returns one member's tally with its `samples` relative to its baseline. A sample counts only if the baseline has
    /// comparable ones.
    #[must_use]
    pub fn relative_to(self, baseline: &Baseline, samples: &GoodputStrata) -> Self {
        let mut goodput = Goodput::default();
        for (size_class, peers) in &samples.0 {
            for (peer, during) in peers {
                if let Some(before) = baseline.goodput.comparable(*size_class, peer) {
                    goodput = goodput + during.relative_to(before);
                }
            }
        }
        goodput.shared_variance += (goodput.count as f64 * DRIFT).powi(2);
        Self { goodput, errors_before: baseline.errors, slow_before: baseline.slow, ..self }
    }
}

/// The assumed standard deviation of a member's goodput from one period to the next, without any change.
const DRIFT: f64 = 0.1;
/// All transfers from this size on form one class, because their start is a small part of their time.
const LARGE_BYTES: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::super::{Comparison, Profile};
    use super::*;

    /// A hundred similar transfers.
    fn transfers(peer: &str, size_bytes: u64, bytes_per_s: f64) -> Vec<GoodputSample> {
        let rates = (0..100).map(|number| bytes_per_s * (1.0 + f64::from(number % 3) / 10.0));
        rates.map(|bytes_per_s| GoodputSample { peer: peer.into(), size_bytes, bytes_per_s }).collect()
    }

    fn strata(samples: &[GoodputSample]) -> GoodputStrata {
        let mut strata = GoodputStrata::default();
        samples.iter().for_each(|sample| strata.count(sample.clone()));
        strata
    }

    fn member(before: &[GoodputSample], during: &[GoodputSample]) -> Tally {
        let tally = Tally { errors: Proportion { bad: 0, all: 100 }, ..Tally::default() };
        tally.relative_to(&Baseline { goodput: strata(before), ..Baseline::default() }, &strata(during))
    }

    /// A member whose goodput has changed by `factor`.
    fn changed(factor: f64) -> Tally {
        member(&transfers("oslo", 1 << 20, 1e6), &transfers("oslo", 1 << 20, factor * 1e6))
    }

    #[track_caller]
    fn assert_verdict(canary: Tally, control: Tally, expected: &str) {
        let verdict = format!("{:?}", Comparison { canary, control }.verdict(&Profile::named("v3").unwrap()));
        assert!(verdict.starts_with(expected), "{verdict}");
    }

    #[test]
    fn a_control_group_that_gets_faster_is_no_harm() {
        assert_verdict(changed(1.0) + changed(1.0) + changed(1.0), changed(3.0), "Success");
        assert_verdict(changed(1.0), changed(1.0) + changed(1.0) + changed(20.0), "Success");
    }

    #[test]
    fn a_canary_that_gets_slower_is_a_breach_unless_the_control_group_does_too() {
        assert_verdict(changed(0.4), changed(1.0), "Breach");
        assert_verdict(changed(0.4), changed(3.0), "Breach");
        assert_verdict(changed(0.4), changed(0.4), "Success");
    }

    #[test]
    fn transfers_are_compared_with_those_of_the_same_size_and_peer() {
        // The small transfers fit into one burst, and the path to lima is slow.
        let before = [
            transfers("oslo", 1 << 16, 1e9),
            transfers("oslo", 1 << 24, 1e6),
            transfers("lima", 1 << 24, 1e4),
        ]
        .concat();
        for (during, expected) in [
            (transfers("oslo", 1 << 24, 1e6), "Success"),
            (transfers("lima", 1 << 24, 1e4), "Success"),
            (transfers("oslo", 1 << 16, 2e8), "Breach(\"goodput is 20 %"),
            (transfers("oslo", 1 << 24, 2e5), "Breach(\"goodput is 20 %"),
            (transfers("rome", 1 << 16, 2e8), "Breach(\"goodput is 20 %"),
            (transfers("oslo", 100, 1e3), "Inconclusive(\"too few goodput"),
        ] {
            assert_verdict(member(&before, &during), changed(1.0), expected);
        }
        assert_verdict(member(&before[..4], &before), changed(1.0), "Inconclusive(\"too few goodput");
    }

    #[test]
    fn a_member_that_always_was_slow_and_unreliable_is_no_worse_for_the_change() {
        let goodput = strata(&transfers("oslo", 1 << 20, 1e4));
        let baseline = Baseline { errors: Proportion { bad: 20, all: 100 }, goodput, ..Baseline::default() };
        let canary = Tally { errors: Proportion { bad: 19, all: 100 }, ..Tally::default() };
        assert_verdict(canary.relative_to(&baseline, &baseline.goodput), changed(1.0), "Success");
    }
}
