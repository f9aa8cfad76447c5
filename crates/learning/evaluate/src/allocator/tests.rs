//! Tests of the allocator's evaluation, on generated traces.

use std::{fs, path::Path};

use dwcp_inference::allocator::SHIPPED;
use dwcp_inference::model::ModelFile;

use super::*;

/// Writes traces that vary by a factor of three around `rate`, with one sample every `interval_s`.
fn write_traces(directory: &Path, rate: f64, interval_s: usize) {
    let mut rng = StdRng::seed_from_u64(1);
    for trace in 0..4 {
        let line = |sample| format!("{} {}\n", sample * interval_s, rate * rng.random_range(0.5..1.5));
        fs::write(directory.join(format!("trace{trace}")), (0..200).map(line).collect::<String>()).unwrap();
    }
}

fn request(data: &Path, seed: u64) -> Request {
    let model = ModelFile::parse(SHIPPED).unwrap();
    Request { data: data.to_owned(), model, seed, bin: None, horizon: None, measure_speeds: false }
}

#[test]
fn in_a_site_the_protocol_closes_most_of_the_gap_to_the_optimum_with_either_rule() {
    let model = Model::from_file(&ModelFile::parse(SHIPPED).unwrap()).unwrap();
    assert_eq!(model.rule(), YieldRule::HEURISTIC, "the heuristic is the best rule that training has found");
    let trace = CapacityTrace::new("steady", vec![1.0]).unwrap();
    let corpus = Corpus { capacities: vec![trace], gaps_s: Vec::new() };
    let topology = Topology::SharedBottleneck { senders: 6 };
    let workload = Workload { topology, load: 0.8, duration_s: 1800.0, promise: Promise::IfFeasible };
    let mut totals = [0.0; 4];
    for scenario in (0..8).map(|seed| workload.scenario(&corpus, seed)) {
        let met = |policy| simulate(&scenario, policy).deadlines_met();
        let scores = [
            met(Policy::ALONE),
            met(Policy::HEURISTIC),
            met(Policy::Learned(&model)),
            optimum::deadlines_met(&scenario),
        ];
        assert!(scores.iter().all(|score| *score <= scores[3] + 1e-9), "{scores:?}");
        totals.iter_mut().zip(scores).for_each(|(total, score)| *total += score);
    }
    let [alone, heuristic, learned, optimum] = totals;
    assert!(heuristic.min(learned) > f64::midpoint(alone, optimum) && optimum < 8.0, "{totals:?}");
}

#[test]
fn the_report_has_admission_and_uses_recorded_arrivals() {
    let directory = tempfile::tempdir().unwrap();
    write_traces(directory.path(), 0.2, 1);
    let arrival = |second| format!("2024-01-01 10:00:{:02},5\n", second / 3 * 3);
    let arrivals = format!("TIMESTAMP,Size\n{}", (0..60).map(arrival).collect::<String>());
    fs::write(directory.path().join("arrivals.csv"), arrivals).unwrap();
    let report = evaluate_scenarios(&request(directory.path(), 1), 1).unwrap();
    assert_eq!(report.settings["arrivals"], "recorded");
    let names: Vec<&str> = report.sets.iter().map(|set| set.name.as_str()).collect();
    assert_eq!(
        names,
        ["all", "load 0.3", "load 0.5", "load 0.7", "load 0.9", "mixed site", "shared bottleneck"]
    );
    let score = |row, name| report.sets[0].score(row, name).unwrap();
    assert!(score("heuristic", "deadlines_met") > score("max_min", "deadlines_met"), "{report:#?}");
    assert!(score("heuristic", "promised") > 0.0, "{report:#?}");
}

#[test]
fn the_seed_determines_the_outcome() {
    let trace = CapacityTrace::new("varying", vec![1.0, 3.0, 2.0]).unwrap();
    let corpus = Corpus { capacities: vec![trace], gaps_s: Vec::new() };
    let topology = Topology::SharedBottleneck { senders: 3 };
    let workload = Workload { topology, load: 0.9, duration_s: 900.0, promise: Promise::IfFeasible };
    let model = Model::from_file(&ModelFile::parse(SHIPPED).unwrap()).unwrap();
    let run = |seed| simulate(&workload.scenario(&corpus, seed), Policy::Learned(&model));
    assert_eq!(run(1), run(1));
    assert_ne!(run(1), run(2));
}

#[test]
fn a_directory_without_capacity_is_refused_with_reasons() {
    let directory = tempfile::tempdir().unwrap();
    write_traces(directory.path(), 0.0, 10);
    let Err(EvalError::NoData { skipped, .. }) = evaluate(&request(directory.path(), 1)) else {
        panic!("traces of zeros were accepted");
    };
    assert_eq!(skipped.len(), 4);
}

#[test]
fn a_window_of_any_trace_has_a_mean_of_one() {
    let mut rng = StdRng::seed_from_u64(1);
    let sparse = (0..500).map(|step| if step == 77 { 1e-3 } else { 0.0 }).collect();
    for rates in [vec![7.0], vec![1e300, 1e308], sparse] {
        let window = CapacityTrace::new("trace", rates).unwrap().window(100, 10..30, &mut rng);
        assert!(window.iter().all(|rate| rate.is_finite()));
        assert!((window[10..30].iter().sum::<f64>() - 20.0).abs() < 1e-9);
    }
}
