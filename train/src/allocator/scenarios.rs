//! Draws the scenarios for training and validation, and scores a policy on them.

use dwcp_evaluate::allocator::{Corpus, Topology, Workload};
use dwcp_scheduler::simulator::{Outcome, Policy, Promise, Scenario, simulate};
use rand::{RngExt, rngs::StdRng};

/// The numbers of senders behind the bottleneck. A batch of transitions needs equal numbers, so there are only a few.
pub(super) const SITE_COUNTS: [usize; 3] = [3, 5, 8];

/// Draws half an hour of a site, with admission, at a load from 0.3 to 1. Two sites in three are mixed.
pub(super) fn draw(corpus: &Corpus, senders: usize, rng: &mut StdRng) -> Scenario {
    let topology = if rng.random_ratio(2, 3) {
        Topology::MixedSite { senders }
    } else {
        Topology::SharedBottleneck { senders }
    };
    let workload = Workload {
        topology,
        load: rng.random_range(0.3..1.0),
        duration_s: 1800.0,
        promise: Promise::IfFeasible,
    };
    workload.scenario(corpus, rng.random())
}

/// Draws `count` scenarios that cycle through the numbers of senders.
pub(super) fn draw_many(corpus: &Corpus, count: usize, rng: &mut StdRng) -> Vec<Scenario> {
    SITE_COUNTS.iter().cycle().take(count).map(|sites| draw(corpus, *sites, rng)).collect()
}

/// The weighted share of deadlines met in all the scenarios together.
pub(super) fn deadlines_met(scenarios: &[Scenario], policy: Policy) -> f64 {
    outcome(scenarios, policy).deadlines_met()
}

/// That share, less the penalties for broken promises and idle links. Training maximises it.
pub(super) fn score(scenarios: &[Scenario], policy: Policy) -> f64 {
    let outcome = outcome(scenarios, policy);
    1.0 - outcome.cost() / (outcome.weight_met + outcome.weight_missed).max(1.0)
}

fn outcome(scenarios: &[Scenario], policy: Policy) -> Outcome {
    scenarios.iter().map(|scenario| simulate(scenario, policy)).sum()
}
