//! Scores the bandwidth predictor and its baselines on traces.
//!
//! Each trace is replayed through a new [`dwcp_inference::predictor::Series`]. The scores of a set are means over its traces.
mod baselines;
mod changes;
pub mod generated;
mod replay;
mod resolution;
mod sets;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, collections::BTreeMap, time::Duration};

use dwcp_inference::catalog;
use dwcp_inference::gate::Prior;
use dwcp_inference::predictor::{Model, Settings};
use replay::{Replay, Totals};
use resolution::Resolution;
pub use resolution::Timing;
use sets::Scored;

use crate::{
    report::{Report, Set, Skipped},
    request::{EvalError, Request},
    traces::{self, Content, Matrices, Quantity, Sample, Series, Trace},
};

/// The format of traffic matrices does not state the length of a step.
const MATRIX_STEP_S: f64 = 3600.0;
/// If a matrix has more pairs of sites than this, only this many evenly spaced pairs are scored.
const MATRIX_PAIRS_MAX: usize = 256;

/// The result of scoring traces.
#[derive(Debug, Clone, Default)]
pub struct Evaluation {
    /// The set `all`, followed by the folders and archives. Empty if no trace could be scored.
    pub sets: Vec<Set>,
    /// The traces that could not be scored.
    pub skipped: Vec<Skipped>,
    /// For each folder or archive, the resolutions that were used and the number of traces for each.
    resolutions: BTreeMap<String, BTreeMap<String, usize>>,
}

/// Scores the model of `request` on its data.
///
/// # Errors
/// If the model or a setting is invalid, or the data has no usable trace.
pub fn evaluate(request: &Request) -> Result<Report, EvalError> {
    let model = Model::from_file(&request.model)?;
    let seconds = |span: Option<Duration>| span.map(|span| span.as_secs_f64());
    let timing = Timing { bin_s: seconds(request.bin), horizon_s: seconds(request.horizon) };
    timing.check().map_err(EvalError::Setting)?;
    let loaded = traces::load(&request.data)?;
    let prior = catalog::prior(&request.model);
    let Evaluation { sets, mut skipped, resolutions } =
        score(&loaded.traces, &model, prior, timing, request.seed);
    skipped.extend(loaded.skipped);
    skipped.sort_by(|a, b| a.name.cmp(&b.name));
    if sets.is_empty() {
        let expected =
            "traces that are longer than the horizon, such as files with lines of `seconds Mbit/s`";
        return Err(EvalError::NoData { expected, skipped });
    }
    let mut report = Report { sets, skipped, ..Report::new(&request.model, request.seed) };
    report.settings.extend([
        ("bin_seconds", timing.bin_s.into()),
        ("horizon_seconds", timing.horizon_s.into()),
        ("confidence", Settings::default().confidence.into()),
        ("resolutions", serde_json::json!(resolutions)),
    ]);
    Ok(report)
}

/// Scores `model` on traces that are already loaded. The traces of one folder or archive share a gate, like the paths of
/// one node.
pub fn score(traces: &[Trace], model: &Model, prior: Prior, timing: Timing, seed: u64) -> Evaluation {
    let mut by_set: BTreeMap<&str, Vec<&Trace>> = BTreeMap::new();
    for trace in traces {
        by_set.entry(&trace.set).or_default().push(trace);
    }
    let (mut evaluation, mut scored) = (Evaluation::default(), Vec::new());
    for (set, members) in by_set {
        let typical_interval_s = resolution::typical_interval_s(&members);
        let mut replay = Replay::new(model, prior);
        for trace in members {
            let choose = |series: &Series| timing.resolution(series, typical_interval_s);
            match score_trace(trace, &mut replay, choose) {
                Ok((result, resolution)) => {
                    let counts = evaluation.resolutions.entry(set.to_owned()).or_default();
                    *counts.entry(resolution.to_string()).or_default() += 1;
                    scored.push(result);
                }
                Err(reason) => evaluation.skipped.push(Skipped { name: trace.name.clone(), reason }),
            }
        }
    }
    Evaluation { sets: sets::summarise(&scored, seed), ..evaluation }
}

/// A file of traffic matrices counts as one trace, whose errors are summed over its pairs of sites.
fn score_trace<'a>(
    trace: &'a Trace,
    replay: &mut Replay<'_>,
    choose: impl Fn(&Series) -> Resolution,
) -> Result<(Scored<'a>, Resolution), String> {
    let parts: Vec<Cow<'_, Series>> = match &trace.content {
        Content::Series(series) => vec![Cow::Borrowed(series)],
        Content::Matrices(matrices) => pairs(matrices).map(Cow::Owned).collect(),
        Content::Arrivals(_) => return Err("job arrivals are not a series to forecast".to_owned()),
    };
    let first = parts.first().ok_or("the matrices are empty")?;
    let resolution = choose(first);
    let mut totals = Totals::default();
    for series in &parts {
        replay.run(series, resolution, &mut totals)?;
    }
    let Totals { sums, block_ends } = totals;
    if sums.forecasts == 0 {
        return Err(format!("too short to score a forecast with {resolution}; choose a shorter --horizon"));
    }
    if sums.actual == 0.0 {
        return Err("every value to forecast is 0".to_owned());
    }
    let changes = (first.quantity == Quantity::Rtt && first.is_labelled).then(|| changes::detect(first));
    Ok((Scored { trace, sums, block_ends, changes }, resolution))
}

fn pairs(matrices: &Matrices) -> impl Iterator<Item = Series> {
    let count = matrices.sites * matrices.sites;
    (0..count).step_by(count.div_ceil(MATRIX_PAIRS_MAX).max(1)).map(|pair| {
        let values = matrices.steps.iter().filter_map(|matrix| matrix.get(pair).copied());
        let sample = |(step, value)| Sample { time_s: step as f64 * MATRIX_STEP_S, value, is_change: false };
        Series {
            quantity: Quantity::Other,
            samples: values.enumerate().map(sample).collect(),
            is_labelled: false,
        }
    })
}
