//! Scores the compression selector on any files. It samples chunks, encodes each with every candidate, and replays the
//! rules on the results. `docs/design/selector.md` defines the rows and the scores.
pub mod measure;
pub mod replay;
pub mod sampling;
pub mod synthetic;

use std::collections::{BTreeMap, BTreeSet};

use dwcp_inference::gate::{Gate, Mode, Prior};
use dwcp_inference::{catalog, selector::Model};
use measure::{MeasuredRun, Speeds, measure_all};
use replay::{RATES_MBIT_PER_S, RunResult};
use sampling::{Sampled, sample};

use crate::{
    report::{Gain, Report, Row, Set},
    request::{EvalError, Request},
};

/// The most bytes that one evaluation encodes. This takes about 30 CPU-seconds.
pub const SAMPLE_BYTES_MAX: u64 = 192 << 20;

/// Scores the model and its baselines. An item of a set is a run of consecutive chunks.
///
/// # Errors
/// If the model is invalid, or the data cannot be read or has no content.
pub fn evaluate(request: &Request) -> Result<Report, EvalError> {
    let model = Model::from_file(&request.model)?;
    let Sampled { runs, skipped } = sample(&request.data, request.seed, SAMPLE_BYTES_MAX)?;
    if runs.is_empty() {
        return Err(EvalError::NoData { expected: "files of any kind that are not empty", skipped });
    }
    let speeds = if request.measure_speeds { Speeds::Measured } else { Speeds::Table };
    let runs = measure_all(&runs, speeds);
    let mut report = Report::new(&request.model, request.seed);
    report.settings.extend([
        ("speeds", if request.measure_speeds { "measured" } else { "table" }.into()),
        ("rates_mbit_per_s", RATES_MBIT_PER_S.to_vec().into()),
        ("sample_bytes_max", SAMPLE_BYTES_MAX.into()),
        ("chunks", runs.iter().map(|run| run.chunks.len()).sum::<usize>().into()),
    ]);
    report.skipped = skipped;
    report.sets = score(&runs, &model, catalog::prior(&request.model), request.seed);
    Ok(report)
}

/// The set `all`, and one set for each family if there are several.
pub fn score(runs: &[MeasuredRun], model: &Model, prior: Prior, seed: u64) -> Vec<Set> {
    let replay_in =
        |mode| replay::selector(runs, Some(model.forest_in(mode)), Gate::new(mode).with_prior(prior));
    let rules = [
        ("heuristic", replay_in(Mode::Heuristic)),
        ("model", replay_in(Mode::Learned)),
        ("gated", replay_in(Mode::Auto)),
        ("best_fixed", replay::best_fixed(runs)),
    ];
    let set = |family: Option<&str>| {
        let is_member = |run: &usize| family.is_none_or(|family| runs[*run].family == family);
        let members: Vec<usize> = (0..runs.len()).filter(is_member).collect();
        let heuristic = &rules[0].1;
        let rows = rules.iter().map(|(name, results)| {
            let total = RunResult::total(members.iter().map(|run| &results[*run]));
            // Each run counts by its cost, as it does in the regret, so the mean is the difference of the two regrets.
            let saved =
                |run: usize| heuristic[run].part_of_regret(&total) - results[run].part_of_regret(&total);
            let gains: Vec<f64> = members.iter().map(|run| saved(*run) * members.len() as f64).collect();
            Row {
                name,
                scores: BTreeMap::from([
                    ("within_5_percent", total.within_5_percent()),
                    ("regret", total.regret()),
                ]),
                gain: if *name == "heuristic" { None } else { Gain::bootstrap("regret", &gains, seed) },
            }
        });
        Set { name: family.unwrap_or("all").to_owned(), items: members.len(), rows: rows.collect() }
    };
    let families: BTreeSet<&str> = runs.iter().map(|run| run.family.as_str()).collect();
    let mut sets = vec![set(None)];
    if families.len() > 1 {
        sets.extend(families.into_iter().map(|family| set(Some(family))));
    }
    sets
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use dwcp_inference::{model::ModelFile, selector::SHIPPED};

    use super::*;

    fn request(data: &Path) -> Request {
        let model = ModelFile::parse(SHIPPED).unwrap();
        Request { data: data.to_owned(), model, seed: 1, bin: None, horizon: None, measure_speeds: false }
    }

    /// Writes two objects of each generated family, with seeds that training does not use.
    fn fixture(length: usize) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for family in synthetic::FAMILIES {
            let directory = root.path().join(family.name);
            fs::create_dir(&directory).unwrap();
            for seed in [1, 2] {
                fs::write(directory.join(seed.to_string()), family.generate(seed, length)).unwrap();
            }
        }
        root
    }

    #[test]
    fn the_shipped_model_beats_its_baselines_on_generated_files() {
        let report = evaluate(&request(fixture(400 << 10).path())).unwrap();
        let all = &report.sets[0];
        assert_eq!((all.name.as_str(), all.items, report.sets.len()), ("all", 24, 13));
        let regret = |row| all.score(row, "regret").unwrap();
        assert!(regret("model") < 0.04 && all.score("model", "within_5_percent").unwrap() > 0.82, "{all:#?}");
        for baseline in ["heuristic", "best_fixed"] {
            assert!(regret("model") < regret(baseline), "{all:#?}");
        }
        assert!(regret("gated") < regret("heuristic"), "the built-in model acts from the start: {all:#?}");
        let gain = all.rows.iter().find(|row| row.name == "model").unwrap().gain.unwrap();
        assert!((gain.mean - (regret("heuristic") - regret("model"))).abs() < 1e-9, "{all:#?}");
    }

    #[test]
    fn equal_seeds_give_equal_reports() {
        let root = fixture(20_000);
        assert_eq!(evaluate(&request(root.path())).unwrap(), evaluate(&request(root.path())).unwrap());
    }

    #[test]
    fn a_single_byte_is_scored_and_empty_files_are_not() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("empty"), "").unwrap();
        assert!(
            matches!(evaluate(&request(root.path())), Err(EvalError::NoData { skipped, .. }) if skipped.len() == 1)
        );
        fs::write(root.path().join("byte"), "x").unwrap();
        let report = evaluate(&request(root.path())).unwrap();
        assert!(
            report.sets[0].rows.iter().flat_map(|row| row.scores.values()).all(|score| score.is_finite())
        );
    }
}
