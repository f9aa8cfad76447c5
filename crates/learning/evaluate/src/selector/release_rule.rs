//! The baseline `release_0_1`: the cost model of release 0.1.0. It estimates a chunk from two samples, and keeps one speed
//! and one size factor per codec for all data.
use dwcp_compression::Choice;
use dwcp_compression::selector::{CANDIDATES, PerCandidate, Resources};

use super::measure::Chunk;

pub(super) struct ReleaseRule {
    encode_ns_per_byte: PerCandidate<f64>,
    /// The actual size divided by the probe's estimate.
    factors: PerCandidate<f64>,
}

impl ReleaseRule {
    pub(super) fn new() -> Self {
        let mb_per_s = [750.0, 736.0, 640.0, 271.0, 110.0, 63.0, 30.0, 15.0];
        Self {
            encode_ns_per_byte: mb_per_s.map(|speed| 1000.0 / speed),
            factors: [1.436, 1.427, 1.05, 0.95, 0.90, 0.87, 0.845, 0.835],
        }
    }

    pub(super) fn choose_and_learn(&mut self, chunk: &Chunk, resources: &Resources) -> Choice {
        let estimate = chunk.estimate;
        let probed = f64::from(estimate.matches_thousandths.min(estimate.entropy_thousandths)) / 1000.0;
        let is_usable = |index: &usize| match CANDIDATES[*index].level() {
            0 => estimate.has_matches(),
            _ => estimate.is_compressible(),
        };
        let cost = |index: &usize| {
            resources
                .cost_ns((probed * self.factors[*index]).clamp(0.001, 1.0), self.encode_ns_per_byte[*index])
        };
        let best =
            (0..CANDIDATES.len()).filter(is_usable).min_by(|left, right| cost(left).total_cmp(&cost(right)));
        let Some(index) = best.filter(|index| cost(index) < resources.cost_ns(1.0, 0.0)) else {
            return Choice::RAW;
        };
        let outcome = chunk.outcomes[index];
        if probed > 0.0 {
            let ewma = |average: &mut f64, sample: f64| *average += 0.02 * (sample - *average);
            ewma(&mut self.encode_ns_per_byte[index], outcome.encode_ns as f64 / outcome.plain_length as f64);
            ewma(&mut self.factors[index], (f64::from(outcome.ratio()) / probed).min(4.0));
        }
        outcome.choice
    }
}
