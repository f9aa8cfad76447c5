//! Scores the allocator and its baselines in the simulator, on scenarios drawn from the user's traces.

mod corpus;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::BTreeMap;
use std::time::Duration;

pub use corpus::{CapacityTrace, Corpus, STEP_S};
use dwcp_inference::allocator::Model;
use dwcp_inference::gate::{Gate, Losses, Mode, Source};
use dwcp_scheduler::simulator::{Outcome, Policy, Promise, simulate};
use dwcp_scheduler::{DECISION_INTERVAL_S, Rule};
use rand::{RngExt, SeedableRng, rngs::StdRng};
pub use workload::{Topology, Workload};

use crate::report::{Gain, Report, Row, Set};
use crate::request::{EvalError, Request};
use crate::traces;

/// Scores every rule on a sender's own uplink, first at all loads and then at each, and then behind a shared bottleneck.
///
/// # Errors
/// If the model is not a valid allocator, or the data cannot be read or has no capacity trace.
pub fn evaluate(request: &Request) -> Result<Report, EvalError> {
    evaluate_scenarios(request, SCENARIOS_PER_LOAD)
}

fn evaluate_scenarios(request: &Request, scenarios_per_load: usize) -> Result<Report, EvalError> {
    let model = Model::from_file(&request.model)?;
    let (corpus, skipped) = Corpus::select(traces::load(&request.data)?)?;
    let mut report = Report { skipped, ..Report::new(&request.model, request.seed) };
    report.settings.extend([
        ("traces", corpus.capacities.len().into()),
        ("arrivals", if corpus.gaps_s.is_empty() { "poisson" } else { "recorded" }.into()),
        ("sites", SENDERS.into()),
        ("duration_s", DURATION_S.into()),
        ("step_s", DECISION_INTERVAL_S.into()),
        ("scenarios_per_load", scenarios_per_load.into()),
    ]);
    let mut trials = Trials {
        corpus: &corpus,
        model: &model,
        seeds: StdRng::seed_from_u64(request.seed),
        gate: Gate::new(Mode::Auto),
        clock: Duration::ZERO,
    };
    let mut run = |topology| -> Vec<Trial> {
        let loads = LOADS.iter().flat_map(|load| std::iter::repeat_n(*load, scenarios_per_load));
        loads.map(|load| trials.run(topology, load)).collect()
    };
    let own = run(Topology::OwnUplink);
    report.sets.push(summarise("all".to_owned(), &own, request.seed));
    for (load, trials) in LOADS.iter().zip(own.chunks(scenarios_per_load)) {
        report.sets.push(summarise(format!("load {load}"), trials, request.seed));
    }
    let shared = run(Topology::SharedBottleneck { senders: SENDERS });
    report.sets.push(summarise("shared bottleneck".to_owned(), &shared, request.seed));
    Ok(report)
}

/// Runs one scenario after another.
struct Trials<'a> {
    corpus: &'a Corpus,
    model: &'a Model,
    seeds: StdRng,
    gate: Gate,
    clock: Duration,
}

/// The results on one scenario.
struct Trial {
    /// With admission, as on a node, in the order of [`ROWS`].
    outcomes: [Outcome; ROWS.len()],
    /// The heuristic's result if it promises nothing, which shows what promises cost.
    without_admission: Outcome,
}

impl Trials<'_> {
    fn run(&mut self, topology: Topology, load: f64) -> Trial {
        let workload = Workload { topology, load, duration_s: DURATION_S, promise: Promise::IfFeasible };
        let seed = self.seeds.random();
        let scenario = workload.scenario(self.corpus, seed);
        let run = |policy| simulate(&scenario, policy);
        let heuristic = run(Policy::HEURISTIC);
        let model = run(Policy::Learned(self.model));
        let outcomes = [
            run(Policy::Fixed(Rule::MaxMin)),
            run(Policy::Fixed(Rule::EarliestDeadline)),
            run(Policy::Fixed(Rule::WeightPerByte)),
            heuristic,
            run(Policy::Searched(self.model.rule())),
            model,
            if self.gate.source() == Source::Model { model } else { heuristic },
        ];
        // A node's gate sees only replays of the node's own jobs.
        if topology == Topology::OwnUplink {
            self.clock += Duration::from_secs_f64(DURATION_S);
            let losses =
                Losses { heuristic: 1.0 - heuristic.deadlines_met(), model: 1.0 - model.deadlines_met() };
            self.gate.record(self.clock, losses);
        }
        let best_effort = Workload { promise: Promise::No, ..workload }.scenario(self.corpus, seed);
        Trial { outcomes, without_admission: simulate(&best_effort, Policy::HEURISTIC) }
    }
}

fn summarise(name: String, trials: &[Trial], seed: u64) -> Set {
    let mean = |score: &dyn Fn(&Trial) -> f64| trials.iter().map(score).sum::<f64>() / trials.len() as f64;
    let row = |(row, name): (usize, &'static str)| {
        let met = |trial: &Trial| trial.outcomes[row].deadlines_met();
        let total: Outcome = trials.iter().map(|trial| trial.outcomes[row]).sum();
        let mut scores = BTreeMap::from([
            ("deadlines_met", mean(&met)),
            // Release 0.2.0 has this name for the same score.
            ("deadlines_met_with_admission", mean(&met)),
            ("promised", f64::from(total.promises) / f64::from(total.deadlines.max(1))),
        ]);
        if total.promises > 0 {
            scores.insert("promises_kept", f64::from(total.promises_kept) / f64::from(total.promises));
        }
        if row == HEURISTIC {
            scores.insert(
                "deadlines_met_without_admission",
                mean(&|trial| trial.without_admission.deadlines_met()),
            );
            return Row { name, scores, gain: None };
        }
        let gain = |trial: &Trial| met(trial) - trial.outcomes[HEURISTIC].deadlines_met();
        let gains: Vec<f64> = trials.iter().map(gain).collect();
        Row { name, scores, gain: Gain::bootstrap("deadlines_met", &gains, seed) }
    };
    Set { name, items: trials.len(), rows: ROWS.into_iter().enumerate().map(row).collect() }
}

const ROWS: [&str; 7] =
    ["max_min", "earliest_deadline", "weight_per_byte", "heuristic", "searched_rule", "model", "gated"];
const HEURISTIC: usize = 3;

const LOADS: [f64; 4] = [0.3, 0.5, 0.7, 0.9];
const SCENARIOS_PER_LOAD: usize = 40;
/// The number of senders behind the shared bottleneck.
const SENDERS: usize = 6;
const DURATION_S: f64 = 3600.0;
