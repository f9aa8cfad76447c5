//! Trains the bandwidth predictor's LSTM on quantile loss.
//!
//! The held-out traces are used only to score the final weights, never to choose a checkpoint or a setting.
mod examples;
mod network;
mod split;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    f64::consts::PI,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use burn::{
    grad_clipping::GradientClippingConfig,
    optim::{AdamConfig, GradientsParams},
    prelude::Device,
};
use dwcp_evaluate::{
    predictor::{Timing, score},
    report::Set,
    traces::{self, Trace},
};
use dwcp_inference::{
    gate::Prior,
    model::{Card, Component, DataSource, ModelFile},
    predictor::{Model, model::SCHEMA},
};
use examples::{Examples, Shape};
use network::Network;
use rand::{SeedableRng, rngs::StdRng};
use split::Split;

use crate::request::{Request, Trained, Validation};

const TOO_LITTLE_DATA: &str =
    "too little data: the predictor needs a trace of at least 100 samples from a full path";

/// The size of a training run.
#[derive(Debug, Clone, Copy)]
struct TrainingSize {
    steps: usize,
    batch: Shape,
    generated_traces: usize,
    learning_rate: f64,
}

const PLAN: TrainingSize = TrainingSize {
    steps: 4000,
    batch: Shape { windows: 96, bins: 48 },
    generated_traces: 2000,
    learning_rate: 0.01,
};

/// Trains a model on four fifths of the data, and compares it with the heuristic on the rest.
pub(crate) fn train(request: &Request) -> Result<Trained> {
    train_with(request, PLAN)
}

fn train_with(request: &Request, plan: TrainingSize) -> Result<Trained> {
    let started = Instant::now();
    let mut all = Vec::new();
    for path in &request.data {
        all.extend(traces::load(path)?.traces);
    }
    let Split { training, validation } = Split::new(all);
    let mut rng = StdRng::seed_from_u64(request.seed);
    let examples = Examples::new(&training, plan.generated_traces, &mut rng).context(TOO_LITTLE_DATA)?;
    ensure!(!validation.is_empty(), TOO_LITTLE_DATA);
    // A current model that cannot be used is replaced without a comparison.
    let present = request.present.as_ref().filter(|file| Model::from_file(file).is_ok());
    let device = Device::flex().autodiff();
    let (start, plan) = match present.and_then(|file| Network::from_file(file, &device)) {
        Some(network) => (network, TrainingSize { learning_rate: plan.learning_rate / 5.0, ..plan }),
        None => (Network::new(&mut rng, &device), plan),
    };
    let budget = request.budget.map(|budget| budget.saturating_sub(started.elapsed()));
    let tensors = fit(start, &examples, plan, budget, &mut rng).tensors()?;
    let generated = DataSource { name: "generated traces".to_owned(), licence: "Apache-2.0".to_owned() };
    let mut card = Card {
        component: Component::Predictor,
        schema: SCHEMA,
        seed: request.seed,
        parent: present.map(ModelFile::id),
        feature_ranges: examples.feature_ranges(),
        data: request.sources.iter().cloned().chain([generated]).collect(),
        scores: BTreeMap::new(),
    };
    let scores = validate(&ModelFile::new(&card, &tensors)?, &validation, request.seed)?;
    for row in &scores.rows {
        card.scores.extend(row.scores.iter().map(|(score, &value)| (format!("{}.{score}", row.name), value)));
    }
    let wape = |set: &Set, row: &str| set.score(row, "wape").context("the evaluation has no WAPE");
    let present =
        present.map(|file| wape(&validate(file, &validation, request.seed)?, "model")).transpose()?;
    let validation = Validation {
        loss: "wape",
        candidate: wape(&scores, "model")?,
        heuristic: wape(&scores, "heuristic")?,
        present,
    };
    Ok(Trained { model: ModelFile::new(&card, &tensors)?, validation })
}

/// Runs Adam with a cosine schedule. If the budget is too short for all steps, the schedule follows the clock instead.
fn fit(
    mut network: Network,
    examples: &Examples,
    plan: TrainingSize,
    budget: Option<Duration>,
    rng: &mut StdRng,
) -> Network {
    let started = Instant::now();
    let mut optimizer = AdamConfig::new().with_grad_clipping(Some(GradientClippingConfig::Norm(1.0))).init();
    for step in 0..plan.steps {
        let spent = budget.map_or(0.0, |budget| started.elapsed().div_duration_f64(budget));
        let progress = spent.max(step as f64 / plan.steps as f64);
        if progress >= 1.0 {
            break;
        }
        let loss = network.quantile_loss(&examples.batch(plan.batch, rng));
        let gradients = GradientsParams::from_grads(loss.backward(), &network);
        let warm_up = ((step + 1) as f64 / 20.0).min(1.0);
        network = optimizer.step(
            plan.learning_rate * warm_up * (1.0 + (PI * progress).cos()) / 2.0,
            network,
            gradients,
        );
    }
    network
}

/// The scores over all held-out traces, with the product's own inference.
fn validate(file: &ModelFile, traces: &[Trace], seed: u64) -> Result<Set> {
    let evaluation = score(traces, &Model::from_file(file)?, Prior::Unproven, Timing::default(), seed);
    evaluation.sets.into_iter().next().context(TOO_LITTLE_DATA)
}
