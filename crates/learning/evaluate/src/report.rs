//! The result of an evaluation, as `dwcp ml eval --json` prints it.
use std::collections::BTreeMap;

use dwcp_inference::model::{Component, ModelFile};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::Serialize;

const SCHEMA: &str = "dwcp.ml-eval/1";
const RESAMPLES: usize = 1000;
/// Fewer items give no interval, because resampling them shows little of their true spread.
pub(crate) const ITEMS_MIN: usize = 8;

/// The scores of a model and its baselines.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// The name and version of this format.
    pub schema: &'static str,
    /// The component.
    pub component: Component,
    /// The model's ID.
    pub model: String,
    /// The parameters that determine the result.
    pub settings: BTreeMap<&'static str, serde_json::Value>,
    /// The files that were not used.
    pub skipped: Vec<Skipped>,
    /// The first set covers all the data; the others cover parts of it.
    pub sets: Vec<Set>,
}

impl Report {
    /// A report without sets.
    pub fn new(model: &ModelFile, seed: u64) -> Self {
        Self {
            schema: SCHEMA,
            component: model.card().component,
            model: model.id(),
            settings: BTreeMap::from([("seed", seed.into())]),
            skipped: Vec::new(),
            sets: Vec::new(),
        }
    }
}

/// A file that was not used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Skipped {
    /// Its path relative to the data directory.
    pub name: String,
    /// The reason.
    pub reason: String,
}

/// The scores on one part of the data.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Set {
    /// `all`, or the name of a folder, an archive or a load.
    pub name: String,
    /// The number of traces, files or scenarios.
    pub items: usize,
    /// One row for each compared method.
    pub rows: Vec<Row>,
}

impl Set {
    /// One score of one row.
    pub fn score(&self, row: &str, score: &str) -> Option<f64> {
        self.rows.iter().find(|candidate| candidate.name == row)?.scores.get(score).copied()
    }
}

/// The scores of one method, such as the model or the heuristic.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Row {
    /// `heuristic`, `model`, `gated`, or the name of a baseline.
    pub name: &'static str,
    /// The scores, as fractions.
    pub scores: BTreeMap<&'static str, f64>,
    /// The improvement over the heuristic. The heuristic's own row has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gain: Option<Gain>,
}

/// The mean improvement of one score over the heuristic, with its 95 % interval. Positive is better.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Gain {
    /// The name of the score.
    pub score: &'static str,
    /// The mean over traces, files or scenarios.
    pub mean: f64,
    /// The lower end of the interval, or `None` if there is too little data for one.
    pub low: Option<f64>,
    /// The upper end of the interval.
    pub high: Option<f64>,
}

impl Gain {
    /// The percentile bootstrap of the mean of `improvements`, which has one value for each independent item. Returns
    /// `None` if it is empty.
    pub fn bootstrap(score: &'static str, improvements: &[f64], seed: u64) -> Option<Self> {
        let count = improvements.len();
        if count == 0 {
            return None;
        }
        let mean = improvements.iter().sum::<f64>() / count as f64;
        if count < ITEMS_MIN {
            return Some(Self { score, mean, low: None, high: None });
        }
        let mut rng = StdRng::seed_from_u64(seed);
        let mut resample =
            || (0..count).map(|_| improvements[rng.random_range(0..count)]).sum::<f64>() / count as f64;
        let mut means: Vec<f64> = (0..RESAMPLES).map(|_| resample()).collect();
        means.sort_by(f64::total_cmp);
        let tail = RESAMPLES / 40;
        // The percentile interval is too narrow for few items. The first factor is Bessel's correction, and the second
        // approximates the ratio of Student's t to the normal quantile.
        let freedom = (count - 1) as f64;
        let widening = (count as f64 / freedom).sqrt() * (1.0 + 1.4 / freedom);
        let end = |percentile: f64| Some(mean + widening * (percentile - mean));
        Some(Self { score, mean, low: end(means[tail]), high: end(means[RESAMPLES - 1 - tail]) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_matches_the_normal_approximation() {
        // The mean is 1 and the standard error 0.05.
        let improvements: Vec<f64> = (0..400).map(|index| f64::from(index % 2) * 2.0).collect();
        let gain = Gain::bootstrap("wape", &improvements, 1).unwrap();
        assert_eq!(gain.mean, 1.0);
        assert!(
            (gain.low.unwrap() - 0.902).abs() < 0.02 && (gain.high.unwrap() - 1.098).abs() < 0.02,
            "{gain:?}"
        );
        assert_eq!(Gain::bootstrap("wape", &improvements, 1), Some(gain));
        assert_eq!(Gain::bootstrap("wape", &[], 1), None);
    }

    #[test]
    fn a_few_items_give_a_mean_and_no_interval() {
        let gain = Gain::bootstrap("wape", &[1.0, 2.0, 3.0], 1);
        assert_eq!(gain, Some(Gain { score: "wape", mean: 2.0, low: None, high: None }));
    }
}
