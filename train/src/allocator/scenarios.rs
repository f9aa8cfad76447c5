//! Draws the scenarios for training and validation, and scores a policy on them.

use dwcp_evaluate::allocator::{Corpus, Workload};
use dwcp_learn::allocator::simulator::{Outcome, Policy, Promise, Scenario, simulate};
use rand::{RngExt, rngs::StdRng};

/// The sizes of the simulated fleets. A batch of transitions needs equal sizes, so there are only a few.
pub(super) const SITE_COUNTS: [usize; 6] = [3, 4, 6, 9, 15, 25];

/// Draws one hour at a load from 0.3 to 1.1. One scenario in four has admission.
pub(super) fn draw(corpus: &Corpus, sites: usize, rng: &mut StdRng) -> Scenario {
    let promise = if rng.random_ratio(1, 4) { Promise::IfFeasible } else { Promise::No };
    Workload { sites, load: rng.random_range(0.3..1.1), duration_s: 3600.0, promise }
        .scenario(corpus, rng.random())
}

/// Draws `count` scenarios that cycle through the fleet sizes.
pub(super) fn draw_many(corpus: &Corpus, count: usize, rng: &mut StdRng) -> Vec<Scenario> {
    SITE_COUNTS.iter().cycle().take(count).map(|sites| draw(corpus, *sites, rng)).collect()
}

/// The weighted share of deadlines met in all the scenarios together.
pub(super) fn score(scenarios: &[Scenario], policy: Policy) -> f64 {
    scenarios.iter().flat_map(|scenario| simulate(scenario, policy)).sum::<Outcome>().deadlines_met()
}
