//! Tests of the allocator's evaluation, on generated traces.

use std::{fs, path::Path};

use dwcp_learn::allocator::SHIPPED;
use dwcp_learn::model::ModelFile;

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
fn the_shipped_model_beats_the_baselines_and_keeps_its_promises() {
    let directory = tempfile::tempdir().unwrap();
    write_traces(directory.path(), 40.0, 10);
    let report = evaluate_scenarios(&request(directory.path(), 1), 2).unwrap();
    let names: Vec<&str> = report.sets.iter().map(|set| set.name.as_str()).collect();
    assert_eq!(names, ["all", "load 0.3", "load 0.5", "load 0.7", "load 0.9"]);
    let met = |set: usize, row| report.sets[set].score(row, "deadlines_met").unwrap();
    for row in ["heuristic", "model", "gated"] {
        assert!(met(1, row) >= 0.95 && met(3, row) >= 1.25 * met(3, "max_min"), "{report:#?}");
        assert!(met(0, row) > met(0, "earliest_deadline").max(met(0, "weight_per_byte")), "{report:#?}");
        assert!(report.sets[0].score(row, "promises_kept").unwrap() >= 0.95, "{report:#?}");
    }
}

#[test]
fn the_seed_determines_the_report_and_arrivals_are_used() {
    let directory = tempfile::tempdir().unwrap();
    write_traces(directory.path(), 0.2, 1);
    let arrival = |second| format!("2024-01-01 10:00:{:02},5\n", second / 3 * 3);
    let arrivals = format!("TIMESTAMP,Size\n{}", (0..60).map(arrival).collect::<String>());
    fs::write(directory.path().join("arrivals.csv"), arrivals).unwrap();
    let run = |seed| evaluate_scenarios(&request(directory.path(), seed), 1).unwrap();
    let report = run(1);
    assert_eq!(report.settings["arrivals"], "recorded");
    assert_eq!(report, run(1));
    assert_ne!(report.sets, run(2).sets);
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
