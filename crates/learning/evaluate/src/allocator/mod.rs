//! Scores the allocator and its baselines in the simulator, on scenarios drawn from the user's traces.

mod corpus;
mod optimum;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::BTreeMap;

pub use corpus::{CapacityTrace, Corpus, STEP_S};
use dwcp_inference::allocator::{Model, YieldRule};
use dwcp_inference::catalog;
use dwcp_inference::gate::Prior;
use dwcp_scheduler::Rule;
use dwcp_scheduler::simulator::{Outcome, Policy, Promise, simulate};
use dwcp_scheduler::site::DECISION_INTERVAL_S;
use rand::{RngExt, SeedableRng, rngs::StdRng};
pub use workload::{Topology, Workload};

use crate::report::{Gain, Report, Row, Set};
use crate::request::{EvalError, Request};
use crate::traces;

/// Scores every rule on a sender's own uplink, first at all loads and then at each, then in a mixed site, and last behind a
/// shared bottleneck.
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
    let is_trusted = catalog::prior(&request.model) == Prior::Trusted;
    let mut seeds = StdRng::seed_from_u64(request.seed);
    let mut run = |topology| -> Vec<Trial> {
        let loads = LOADS.iter().flat_map(|load| std::iter::repeat_n(*load, scenarios_per_load));
        let workload =
            |load| Workload { topology, load, duration_s: DURATION_S, promise: Promise::IfFeasible };
        loads.map(|load| Trial::run(workload(load), seeds.random(), &corpus, &model, is_trusted)).collect()
    };
    let own = run(Topology::OwnUplink);
    report.sets.push(summarise("all".to_owned(), &own, request.seed));
    for (load, trials) in LOADS.iter().zip(own.chunks(scenarios_per_load)) {
        report.sets.push(summarise(format!("load {load}"), trials, request.seed));
    }
    let shared = run(Topology::SharedBottleneck { senders: SENDERS });
    let mixed = run(Topology::MixedSite { senders: SENDERS });
    report.sets.push(summarise("mixed site".to_owned(), &mixed, request.seed));
    report.sets.push(summarise("shared bottleneck".to_owned(), &shared, request.seed));
    Ok(report)
}

/// The results on one scenario.
struct Trial {
    /// The name of each row, and its outcome with admission, as on a node.
    rows: Vec<(&'static str, Outcome)>,
    heuristic: Outcome,
    /// The heuristic's result if it promises nothing, which shows what promises cost.
    without_admission: Outcome,
    /// The share of deadlines that the offline optimum meets, if there is only one link.
    optimum: Option<f64>,
}

impl Trial {
    fn run(workload: Workload, seed: u64, corpus: &Corpus, model: &Model, is_trusted: bool) -> Self {
        let scenario = workload.scenario(corpus, seed);
        let run = |policy| simulate(&scenario, policy);
        let heuristic = run(Policy::HEURISTIC);
        let has_neighbours = workload.topology != Topology::OwnUplink;
        // A lone sender never yields, so all ways of yielding give the same result.
        let run_yielding = |policy| if has_neighbours { run(policy) } else { heuristic };
        let searched = model.rule();
        let learned = run_yielding(Policy::Learned(model));
        let mut rows = vec![
            ("max_min", run(Policy::Fixed(Rule::MaxMin))),
            ("earliest_deadline", run(Policy::Fixed(Rule::EarliestDeadline))),
            ("weight_per_byte", run(Policy::Fixed(Rule::WeightPerByte))),
            (HEURISTIC, heuristic),
            (
                "searched_rule",
                if searched == YieldRule::HEURISTIC {
                    heuristic
                } else {
                    run_yielding(Policy::Searched(searched))
                },
            ),
            ("model", learned),
            // The gate needs hours of yielding to change its mind, so one hour shows only its prior.
            ("gated", if is_trusted { learned } else { heuristic }),
        ];
        if has_neighbours {
            rows.extend([
                ("no_yielding", run(Policy::ALONE)),
                ("planned_share", run(Policy::Searched(YieldRule::PLANNED))),
                ("proportional", run(Policy::Searched(YieldRule::PROPORTIONAL))),
            ]);
        }
        let best_effort = Workload { promise: Promise::No, ..workload }.scenario(corpus, seed);
        let has_one_link = !matches!(workload.topology, Topology::MixedSite { .. });
        Self {
            rows,
            heuristic,
            without_admission: simulate(&best_effort, Policy::HEURISTIC),
            optimum: has_one_link.then(|| optimum::deadlines_met(&scenario)),
        }
    }
}

fn summarise(name: String, trials: &[Trial], seed: u64) -> Set {
    let mean = |score: &dyn Fn(&Trial) -> f64| trials.iter().map(score).sum::<f64>() / trials.len() as f64;
    let gain = |met: &dyn Fn(&Trial) -> f64| {
        let gains: Vec<f64> =
            trials.iter().map(|trial| met(trial) - trial.heuristic.deadlines_met()).collect();
        Gain::bootstrap("deadlines_met", &gains, seed)
    };
    let row = |(row, (name, _)): (usize, &(&'static str, Outcome))| {
        let met = |trial: &Trial| trial.rows[row].1.deadlines_met();
        let total: Outcome = trials.iter().map(|trial| trial.rows[row].1).sum();
        let mut scores = BTreeMap::from([
            ("deadlines_met", mean(&met)),
            // Release 0.2.0 has this name for the same score.
            ("deadlines_met_with_admission", mean(&met)),
            ("promised", f64::from(total.promises) / f64::from(total.deadlines.max(1))),
            ("idle_share", total.idle_s / DURATION_S / trials.len() as f64),
        ]);
        if total.promises > 0 {
            scores.insert("promises_kept", f64::from(total.promises_kept) / f64::from(total.promises));
        }
        if *name == HEURISTIC {
            scores.insert(
                "deadlines_met_without_admission",
                mean(&|trial| trial.without_admission.deadlines_met()),
            );
            return Row { name, scores, gain: None };
        }
        Row { name, scores, gain: gain(&met) }
    };
    let mut rows: Vec<Row> = trials[0].rows.iter().enumerate().map(row).collect();
    if trials[0].optimum.is_some() {
        let met = |trial: &Trial| trial.optimum.unwrap_or(1.0);
        let scores = BTreeMap::from([("deadlines_met", mean(&met))]);
        rows.push(Row { name: "offline_optimum", scores, gain: gain(&met) });
    }
    Set { name, items: trials.len(), rows }
}

const HEURISTIC: &str = "heuristic";
const LOADS: [f64; 4] = [0.3, 0.5, 0.7, 0.9];
const SCENARIOS_PER_LOAD: usize = 40;
/// The number of senders behind the shared bottleneck.
const SENDERS: usize = 6;
const DURATION_S: f64 = 3600.0;
