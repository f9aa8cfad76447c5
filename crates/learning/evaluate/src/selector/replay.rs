//! Replays a rule on measured chunks at several link rates, and compares its cost with that of an oracle, which takes the
//! cheapest codec for every chunk.
use std::sync::Arc;
use std::time::Duration;

use dwcp_compression::Choice;
use dwcp_compression::selector::{
    CANDIDATES, CodecSelector, Forest, ModelRole, ObjectState, Resources, TRIAL_ONE_IN,
};
use dwcp_inference::gate::{Gate, Mode, Source};
use dwcp_inference::selector::log::{TOLERANCE, relative_losses};

use super::measure::{Chunk, MeasuredRun};

/// The link rates, in Mbit/s. One core encodes.
pub const RATES_MBIT_PER_S: [u64; RATES] = [10, 50, 100, 300, 1000, 2500];
const RATES: usize = 6;

/// A rule's result on one run.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RunResult {
    cost_ns: [f64; RATES],
    oracle_ns: [f64; RATES],
    decisions: usize,
    within_tolerance: usize,
}

impl RunResult {
    /// The sum of several results.
    pub fn total<'a>(results: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut total = Self::default();
        for result in results {
            for rate in 0..RATES {
                total.cost_ns[rate] += result.cost_ns[rate];
                total.oracle_ns[rate] += result.oracle_ns[rate];
            }
            total.decisions += result.decisions;
            total.within_tolerance += result.within_tolerance;
        }
        total
    }

    /// The cost above the oracle's, as a fraction of it. It is the mean over the rates.
    pub fn regret(&self) -> f64 {
        (0..RATES).map(|rate| self.cost_ns[rate] / self.oracle_ns[rate] - 1.0).sum::<f64>() / RATES as f64
    }

    /// This result's part of the regret of `total`, which includes it. The parts add up to that regret.
    pub fn part_of_regret(&self, total: &Self) -> f64 {
        let part = |rate: usize| (self.cost_ns[rate] - self.oracle_ns[rate]) / total.oracle_ns[rate];
        (0..RATES).map(part).sum::<f64>() / RATES as f64
    }

    /// The fraction of decisions that cost at most 5 % more than the oracle's.
    pub fn within_5_percent(&self) -> f64 {
        self.within_tolerance as f64 / self.decisions as f64
    }
}

/// Replays the product's selector behind `gate`. The replay scores every chunk, whereas a node scores
/// one in 100. Each chunk therefore advances the gate's clock by the time of 100 chunks.
pub fn selector(runs: &[MeasuredRun], forest: Option<&Arc<Forest>>, mut gate: Gate) -> Vec<RunResult> {
    let (mut selector, mut object) = (CodecSelector::new(), ObjectState::default());
    let mut now = Duration::ZERO;
    replay(runs, |step| {
        if step.starts_run {
            object = ObjectState::default();
        }
        let role = match (gate.mode(), gate.source()) {
            (Mode::Heuristic, _) => ModelRole::Unused,
            (_, Source::Heuristic) => ModelRole::Shadow,
            (_, Source::Model) => ModelRole::Acting,
        };
        selector.set_model(forest.cloned(), role);
        let decision = selector.decide(&step.chunk.features, &step.resources, &object);
        selector.record(&decision, &mut object, &step.chunk.outcome(decision.choice));
        now += Duration::from_nanos(step.cost_ns(decision.choice) as u64) * TRIAL_ONE_IN;
        if let (Some(heuristic), Some(model)) = (decision.heuristic, decision.model) {
            let [heuristic, model] =
                [heuristic, model].map(|proposal| step.cost_ns(proposal.selection.choice));
            gate.record(now, relative_losses(heuristic, model));
        }
        decision.choice
    })
}

/// For each rate, replays the single codec that turns out to have the lowest total cost.
pub fn best_fixed(runs: &[MeasuredRun]) -> Vec<RunResult> {
    let totals: Vec<_> =
        choices().map(|choice| (choice, RunResult::total(&replay(runs, |_| choice)))).collect();
    replay(runs, |step| {
        let best = totals
            .iter()
            .min_by(|left, right| left.1.cost_ns[step.rate].total_cmp(&right.1.cost_ns[step.rate]));
        best.map_or(Choice::RAW, |best| best.0)
    })
}

/// One decision.
struct Step<'a> {
    chunk: &'a Chunk,
    starts_run: bool,
    /// An index into [`RATES_MBIT_PER_S`].
    rate: usize,
    resources: Resources,
}

impl Step<'_> {
    fn cost_ns(&self, choice: Choice) -> f64 {
        let outcome = self.chunk.outcome(choice);
        self.resources.cost_ns(outcome.coded_length as f64, outcome.encode_ns as f64)
    }
}

/// Passes over the runs once for each rate. Consecutive runs get different rates, so that every stretch of decisions is
/// representative.
fn replay(runs: &[MeasuredRun], mut choose: impl FnMut(&Step<'_>) -> Choice) -> Vec<RunResult> {
    let mut results = vec![RunResult::default(); runs.len()];
    for pass in 0..RATES {
        for (index, (run, result)) in runs.iter().zip(&mut results).enumerate() {
            let rate = (pass + index) % RATES;
            let resources =
                Resources { link_bytes_per_s: RATES_MBIT_PER_S[rate] * 125_000, cores_thousandths: 1000 };
            for (position, chunk) in run.chunks.iter().enumerate() {
                let step = Step { chunk, starts_run: position == 0, rate, resources };
                let cost_ns = step.cost_ns(choose(&step));
                let oracle_ns = choices().map(|choice| step.cost_ns(choice)).fold(f64::INFINITY, f64::min);
                result.cost_ns[rate] += cost_ns;
                result.oracle_ns[rate] += oracle_ns;
                result.decisions += 1;
                result.within_tolerance += usize::from(cost_ns <= TOLERANCE * oracle_ns);
            }
        }
    }
    results
}

fn choices() -> impl Iterator<Item = Choice> {
    [Choice::RAW].into_iter().chain(CANDIDATES)
}
