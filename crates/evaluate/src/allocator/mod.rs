//! Scores the allocator and its baselines in the simulator, on scenarios drawn from the user's traces.

mod corpus;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::BTreeMap;
use std::time::Duration;

pub use corpus::{CapacityTrace, Corpus, STEP_S};
use dwcp_learn::allocator::simulator::{Outcome, Policy, Promise, simulate};
use dwcp_learn::allocator::{Model, Rule, Weights};
use dwcp_learn::gate::{Gate, Losses, Mode, Source};
use rand::{RngExt, SeedableRng, rngs::StdRng};
pub use workload::Workload;

use crate::report::{Gain, Report, Row, Set};
use crate::request::{EvalError, Request};
use crate::traces;

/// Scores every rule at each load. The first set covers all loads.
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
        ("sites", SITES.into()),
        ("duration_s", DURATION_S.into()),
        ("step_s", STEP_S.into()),
        ("scenarios_per_load", scenarios_per_load.into()),
    ]);
    let mut seeds = StdRng::seed_from_u64(request.seed);
    let mut trials = Vec::new();
    for load in LOADS {
        let mut gate = Gate::new(Mode::Auto);
        for number in 0..scenarios_per_load {
            let now = Duration::from_secs_f64(number as f64 * DURATION_S);
            let (workload, seed) = (
                Workload { sites: SITES, load, duration_s: DURATION_S, promise: Promise::No },
                seeds.random(),
            );
            let run = |promise| run_policies(&Workload { promise, ..workload }, &corpus, seed, &model);
            let (best_effort, admitted) = (run(Promise::No), run(Promise::IfFeasible));
            let gated = if gate.source() == Source::Model { MODEL } else { HEURISTIC };
            for (heuristic, model) in best_effort[HEURISTIC].iter().zip(&best_effort[MODEL]) {
                gate.record(
                    now,
                    Losses { heuristic: 1.0 - heuristic.deadlines_met(), model: 1.0 - model.deadlines_met() },
                );
            }
            let total = |sites: &[Outcome]| sites.iter().copied().sum();
            trials.push(std::array::from_fn(|row| {
                let policy = if row == GATED { gated } else { row };
                Trial { best_effort: total(&best_effort[policy]), admitted: total(&admitted[policy]) }
            }));
        }
    }
    report.sets.push(summarise("all".to_owned(), &trials, request.seed));
    for (load, trials) in LOADS.iter().zip(trials.chunks(scenarios_per_load)) {
        report.sets.push(summarise(format!("load {load}"), trials, request.seed));
    }
    Ok(report)
}

/// The result of one rule on one scenario, without and with admission.
struct Trial {
    best_effort: Outcome,
    admitted: Outcome,
}

/// The outcome of each site under each policy, in the order of [`ROWS`].
fn run_policies(workload: &Workload, corpus: &Corpus, seed: u64, model: &Model) -> [Vec<Outcome>; GATED] {
    let scenario = workload.scenario(corpus, seed);
    let policies = [
        Policy::Fixed(Rule::MaxMin),
        Policy::Fixed(Rule::EarliestDeadline),
        Policy::Fixed(Rule::WeightPerByte),
        Policy::Fixed(Rule::Index(Weights::HEURISTIC)),
        Policy::Learned(model),
    ];
    policies.map(|policy| simulate(&scenario, policy))
}

fn summarise(name: String, trials: &[[Trial; ROWS.len()]], seed: u64) -> Set {
    let row = |(row, name): (usize, &'static str)| {
        let mean = |score: fn(&Trial) -> f64| {
            trials.iter().map(|trial| score(&trial[row])).sum::<f64>() / trials.len() as f64
        };
        let mut scores = BTreeMap::from([
            ("deadlines_met", mean(|trial| trial.best_effort.deadlines_met())),
            ("deadlines_met_with_admission", mean(|trial| trial.admitted.deadlines_met())),
        ]);
        let admitted: Outcome = trials.iter().map(|trial| trial[row].admitted).sum();
        scores.insert("promised", f64::from(admitted.promises) / f64::from(admitted.deadlines.max(1)));
        if admitted.promises > 0 {
            scores.insert("promises_kept", f64::from(admitted.promises_kept) / f64::from(admitted.promises));
        }
        let gains: Vec<f64> = trials
            .iter()
            .map(|trial| {
                trial[row].best_effort.deadlines_met() - trial[HEURISTIC].best_effort.deadlines_met()
            })
            .collect();
        let gain = if row == HEURISTIC { None } else { Gain::bootstrap("deadlines_met", &gains, seed) };
        Row { name, scores, gain }
    };
    Set { name, items: trials.len(), rows: ROWS.into_iter().enumerate().map(row).collect() }
}

const ROWS: [&str; 6] = ["max_min", "earliest_deadline", "weight_per_byte", "heuristic", "model", "gated"];
const HEURISTIC: usize = 3;
const MODEL: usize = 4;
/// This row takes the result of the heuristic or of the model, as the gate decides from the earlier scenarios.
const GATED: usize = 5;

const LOADS: [f64; 4] = [0.3, 0.5, 0.7, 0.9];
const SCENARIOS_PER_LOAD: usize = 40;
const SITES: usize = 6;
const DURATION_S: f64 = 7200.0;
