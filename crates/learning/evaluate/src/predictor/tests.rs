//! Tests of the predictor's evaluation on generated traces.
use std::{fmt::Write, fs, path::Path};

use dwcp_inference::{model::ModelFile, predictor::SHIPPED};

use super::*;

fn request(data: &Path) -> Request {
    let model = ModelFile::parse(SHIPPED).unwrap();
    Request { data: data.to_owned(), model, seed: 1, bin: None, horizon: None, measure_speeds: false }
}

fn write_trace(path: &Path, interval_s: f64, rates: impl IntoIterator<Item = f64>) {
    let mut text = String::new();
    for (index, rate) in rates.into_iter().enumerate() {
        writeln!(text, "{} {rate}", index as f64 * interval_s).unwrap();
    }
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn write_generated(path: &Path, seed: u64, length: usize) {
    write_trace(path, 1.0, generated::series(seed, length).samples.iter().map(|sample| sample.value));
}

#[test]
fn the_shipped_model_meets_its_targets_on_unseen_generated_traces() {
    let data = tempfile::tempdir().unwrap();
    for seed in 0..16 {
        write_generated(&data.path().join(seed.to_string()), seed, 500);
    }
    let all = &evaluate(&request(data.path())).unwrap().sets[0];
    let score = |row, name| all.score(row, name).unwrap();
    assert!(score("model", "wape") < score("heuristic", "wape"), "{all:#?}");
    assert!(score("gated", "model_share") > 0.0, "the built-in model acts from the start: {all:#?}");
    for row in ["heuristic", "model", "gated"] {
        assert!(score(row, "wape") <= 1.02 * score("best_average", "wape"), "{row}: {all:#?}");
        assert!((0.92..=0.98).contains(&score(row, "coverage")), "{row}: {all:#?}");
    }
}

#[test]
fn the_first_set_covers_all_data_and_equal_requests_give_equal_reports() {
    let data = tempfile::tempdir().unwrap();
    for (seed, name) in (0..).zip(["east/a", "east/b", "west/c"]) {
        write_generated(&data.path().join(name), seed, 90);
    }
    fs::write(data.path().join("README"), "Not a trace.\n").unwrap();
    let report = evaluate(&request(data.path())).unwrap();
    let sets: Vec<_> = report.sets.iter().map(|set| (set.name.as_str(), set.items)).collect();
    assert_eq!(sets, [("all", 3), ("east", 2), ("west", 1)]);
    let rows: Vec<_> = report.sets[0].rows.iter().map(|row| row.name).collect();
    assert_eq!(rows, ["last_value", "best_average", "heuristic", "lstm_only", "model", "gated"]);
    assert_eq!(report.skipped.iter().map(|file| file.name.as_str()).collect::<Vec<_>>(), ["README"]);
    assert_eq!(evaluate(&request(data.path())).unwrap(), report);
}

#[test]
fn one_trace_gives_an_interval_with_a_width_or_none() {
    let data = tempfile::tempdir().unwrap();
    let gain = |length| {
        write_generated(&data.path().join("to-berlin"), 1, length);
        let all = evaluate(&request(data.path())).unwrap().sets.remove(0);
        let gain = all.rows.iter().find(|row| row.name == "last_value").unwrap().gain.unwrap();
        let difference = all.score("heuristic", "wape").unwrap() - all.score("last_value", "wape").unwrap();
        assert!((gain.mean - difference).abs() < 1e-9, "{all:#?}");
        gain
    };
    assert_eq!(gain(200).low, None);
    let long = gain(500);
    assert!(long.low.unwrap() < long.mean && long.mean < long.high.unwrap(), "{long:?}");
}

#[test]
fn wape_compares_a_forecast_with_the_mean_over_the_horizon() {
    let data = tempfile::tempdir().unwrap();
    write_trace(&data.path().join("alternating"), 1.0, [1.0, 3.0].repeat(100));
    let report = evaluate(&request(data.path())).unwrap();
    // Any 10 bins have a mean of 2, from which the last value differs by 1.
    assert_eq!(report.sets[0].score("last_value", "wape"), Some(0.5));
    assert_eq!(report.sets[0].score("best_average", "wape"), Some(0.0));
}

#[test]
fn the_default_resolution_suits_the_sampling_interval() {
    for (interval_s, samples, bin_s, horizon_bins) in [
        (1.0, 500, 1.0, 10),
        (2.0, 2000, 30.0, 10),
        (5.0, 200, 10.0, 3),
        (30.0, 200, 30.0, 10),
        (2.0, 20, 2.0, 4),
    ] {
        let sample = |index| Sample { time_s: f64::from(index) * interval_s, value: 1.0, is_change: false };
        let series = Series {
            quantity: Quantity::Capacity,
            samples: (0..samples).map(sample).collect(),
            is_labelled: false,
        };
        let found = Timing::default().resolution(&series, None);
        assert_eq!((found.bin_s, found.horizon_bins), (bin_s, horizon_bins), "{interval_s} s");
    }
}

#[test]
fn unusable_data_and_settings_are_errors_that_name_the_fix() {
    let data = tempfile::tempdir().unwrap();
    write_generated(&data.path().join("short"), 1, 50);
    let timed = |bin_s, horizon_s| {
        let (bin, horizon) = (Some(Duration::from_secs(bin_s)), Some(Duration::from_secs(horizon_s)));
        evaluate(&Request { bin, horizon, ..request(data.path()) }).unwrap_err()
    };
    assert!(
        matches!(timed(1, 300), EvalError::NoData { skipped, .. } if skipped[0].reason.contains("--horizon"))
    );
    assert!(matches!(timed(30, 10), EvalError::Setting(message) if message.contains("--bin")));
    assert!(matches!(timed(0, 10), EvalError::Setting(message) if message.contains("1 ms")));
}

#[test]
fn detected_rtt_changes_are_matched_with_the_labels() {
    // The RTT changes at samples 100 and 200. The labels are at 100, 150 and 220.
    let sample = |index: u32| Sample {
        time_s: f64::from(index),
        value: if (100..200).contains(&index) { 60.0 } else { 20.0 },
        is_change: [100, 150, 220].contains(&index),
    };
    let series =
        Series { quantity: Quantity::Rtt, samples: (0..300).map(sample).collect(), is_labelled: true };
    assert_eq!(changes::detect(&series), changes::Changes { labelled: 3, detected: 2, matched: 1 });
}
