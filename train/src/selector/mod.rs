//! Trains the compression selector's trees on the errors of the heuristic's predictions.
//!
//! Generated chunks are always added, so that a model that is trained on one node's narrow data still handles other data.
//! The trainer first fits without a fifth of the operator's data to validate the result, and then fits on all of it.
mod boost;
mod data;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use boost::Row;
use data::{Collector, FileRun};
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_compression::selector::{
    FEATURES, Features, Forest, ForestParts, MODEL_BYTES_MIN, Outcome, PerCandidate, Prediction, Trees,
    candidate_index,
};
use dwcp_evaluate::selector::measure::{Chunk, MeasuredRun};
use dwcp_evaluate::selector::replay::{self, RunResult};
use dwcp_inference::gate::{Gate, Mode};
use dwcp_inference::model::{Card, Component, DataSource, ModelFile};
use dwcp_inference::selector::{Model, SCHEMA, feature_ranges, log::TrialRecord, tensors};
use rand::{SeedableRng, rngs::StdRng};

use crate::request::{Request, Trained, Validation};

/// The fewest logged trials that training accepts.
const TRIALS_MIN: usize = 50;
/// The weight of a logged trial, relative to any other example.
const TRIAL_WEIGHT: f64 = 2.0;
/// A feature may exceed its range in the training data by this much.
const RANGE_MARGIN: f32 = 0.05;

/// The size of a training run.
struct Effort {
    file_bytes_max: u64,
    generated_rounds: usize,
    generated_bytes_max: usize,
    size_trees: usize,
    time_trees: usize,
}

const FULL: Effort = Effort {
    file_bytes_max: 192 << 20,
    generated_rounds: 60,
    generated_bytes_max: CHUNK_BYTES as usize,
    size_trees: 40,
    time_trees: 12,
};

pub(crate) fn train(request: &Request) -> Result<Trained> {
    train_with(request, &FULL)
}

fn train_with(request: &Request, effort: &Effort) -> Result<Trained> {
    let start = Instant::now();
    let deadline = |share: f64| request.budget.and_then(|budget| start.checked_add(budget.mul_f64(share)));
    let present =
        request.present.as_ref().map(Model::from_file).transpose().context("cannot use --present")?;
    let mut collector = Collector::new(StdRng::seed_from_u64(request.seed));
    for path in &request.data {
        collector.add(path, effort.file_bytes_max / request.data.len() as u64, deadline(0.4))?;
    }
    let (files, trials) = (collector.files().len(), collector.trials.len());
    ensure!(
        files >= 2 || trials >= TRIALS_MIN,
        "found {files} usable files and {trials} logged trials; training needs 2 files of at least 64 KiB, or \
         {TRIALS_MIN} trials. A node logs one trial for about every 50 MiB that it compresses"
    );
    let generated = collector.generate(effort.generated_rounds, effort.generated_bytes_max, deadline(0.8));
    let is_held_out = collector.held_out();
    let trials = Vec::from(collector.trials);
    let all = Data { generated: &generated, runs: collector.runs.iter().collect(), trials: &trials };
    let present = present.as_ref().map(Model::forest);
    let validation = if files >= 2 {
        validate_on_files(&all, &is_held_out, present, effort)?
    } else {
        validate_on_trials(&all, present, effort)?
    };
    let forest = all.fit(effort)?;
    let model = to_file(&forest, request, &validation)?;
    Ok(Trained { model, validation })
}

struct Data<'a> {
    generated: &'a [Chunk],
    runs: Vec<&'a FileRun>,
    trials: &'a [TrialRecord],
}

impl Data<'_> {
    fn fit(&self, effort: &Effort) -> Result<Arc<Forest>> {
        let files = self.runs.iter().flat_map(|run| run.run.chunks.iter().chain(&run.variants));
        let chunks = self.generated.iter().chain(files);
        let mut errors: Vec<Errors> = chunks
            .filter(|chunk| chunk.outcomes[0].plain_length >= MODEL_BYTES_MIN)
            .map(|chunk| Errors::of(chunk.features, chunk.outcomes.into_iter(), 1.0))
            .collect();
        errors.extend(self.trials.iter().map(Errors::of_trial));
        let rows = |select: fn(&Errors) -> PerCandidate<Option<f32>>| -> Vec<Row> {
            errors
                .iter()
                .map(|row| Row { features: row.features, errors: select(row), weight: row.weight })
                .collect()
        };
        let mut parts = ForestParts {
            size: boost::fit(&rows(|row| row.size), effort.size_trees)?,
            ..ForestParts::default()
        };
        // Only trials have measured times. The times of all other chunks come from the reference table.
        parts.time = if self.trials.is_empty() {
            Trees::default()
        } else {
            boost::fit(&rows(|row| row.time), effort.time_trees)?
        };
        for index in 0..FEATURES {
            let values = || errors.iter().map(|row| row.features.0[index]);
            parts.lowest[index] = values().fold(f32::INFINITY, f32::min) - RANGE_MARGIN;
            parts.highest[index] = values().fold(f32::NEG_INFINITY, f32::max) + RANGE_MARGIN;
        }
        Ok(Arc::new(Forest::new(parts)?))
    }
}

/// The differences between the results for one chunk and the heuristic's prediction.
struct Errors {
    features: Features,
    size: PerCandidate<Option<f32>>,
    time: PerCandidate<Option<f32>>,
    weight: f64,
}

impl Errors {
    fn of(features: Features, outcomes: impl Iterator<Item = Outcome>, weight: f64) -> Self {
        let heuristic = Prediction::heuristic(&features);
        let mut errors =
            Self { features, size: PerCandidate::default(), time: PerCandidate::default(), weight };
        for outcome in outcomes {
            if let Some(index) = candidate_index(outcome.choice) {
                errors.size[index] = Some(outcome.ratio().ln() - heuristic.log_ratio[index]);
                errors.time[index] = outcome.log_time();
            }
        }
        errors
    }

    fn of_trial(trial: &TrialRecord) -> Self {
        Self::of(Features(trial.features), trial.reference_outcomes(), TRIAL_WEIGHT)
    }
}

fn validate_on_files(
    all: &Data<'_>,
    is_held_out: &[bool],
    present: Option<&Arc<Forest>>,
    effort: &Effort,
) -> Result<Validation> {
    let part = |wanted: bool| {
        all.runs.iter().zip(is_held_out).filter(move |(_, is)| **is == wanted).map(|(run, _)| *run)
    };
    let candidate = Data { runs: part(false).collect(), ..*all }.fit(effort)?;
    let held_out: Vec<MeasuredRun> = part(true).map(|run| run.run.clone()).collect();
    let regret =
        |forest| RunResult::total(&replay::selector(&held_out, forest, Gate::new(Mode::Learned))).regret();
    Ok(Validation {
        loss: "regret",
        candidate: regret(Some(&candidate)),
        heuristic: regret(None),
        present: present.map(|forest| regret(Some(forest))),
    })
}

/// A trial has no result for most codecs, so its regret is unknown. The loss is the mean absolute error of the logarithms
/// of size and time, on the newest fifth of the trials.
fn validate_on_trials(all: &Data<'_>, present: Option<&Arc<Forest>>, effort: &Effort) -> Result<Validation> {
    let (older, newest) = all.trials.split_at(all.trials.len() * 4 / 5);
    let candidate = Data { runs: all.runs.clone(), trials: older, ..*all }.fit(effort)?;
    let loss = |forest: Option<&Arc<Forest>>| {
        let mut errors = Vec::new();
        for trial in newest {
            let features = Features(trial.features);
            let prediction = forest.and_then(|forest| forest.predict(&features).ok());
            let prediction = prediction.unwrap_or_else(|| Prediction::heuristic(&features));
            for outcome in trial.reference_outcomes() {
                let Some(index) = candidate_index(outcome.choice) else { continue };
                errors.push(outcome.ratio().ln() - prediction.log_ratio[index]);
                errors.extend(outcome.log_time().map(|time| time - prediction.log_time[index]));
            }
        }
        errors.iter().map(|error| f64::from(error.abs())).sum::<f64>() / errors.len().max(1) as f64
    };
    Ok(Validation {
        loss: "log_error",
        candidate: loss(Some(&candidate)),
        heuristic: loss(None),
        present: present.map(|forest| loss(Some(forest))),
    })
}

fn to_file(forest: &Forest, request: &Request, validation: &Validation) -> Result<ModelFile> {
    let generated =
        DataSource { name: "generated by dwcp-train".into(), licence: env!("CARGO_PKG_LICENSE").into() };
    let score = |rule: &str, value| (format!("{rule}.{}", validation.loss), value);
    let card = Card {
        component: Component::Compression,
        schema: SCHEMA,
        seed: request.seed,
        parent: request.present.as_ref().map(ModelFile::id),
        feature_ranges: feature_ranges(forest.parts()),
        data: request.sources.iter().cloned().chain([generated]).collect(),
        scores: BTreeMap::from([
            score("model", validation.candidate),
            score("heuristic", validation.heuristic),
        ]),
    };
    Ok(ModelFile::new(&card, &tensors(forest.parts()))?)
}
