//! The input and the result of one training run, which are the same for every component.
use std::{path::PathBuf, time::Duration};

use dwcp_inference::model::{DataSource, ModelFile};
use serde::Serialize;

/// The parameters of one training run.
#[derive(Debug)]
pub(crate) struct Request {
    /// Directories, archives or files with training data.
    pub(crate) data: Vec<PathBuf>,
    /// The names and licences of the data, for the model card.
    pub(crate) sources: Vec<DataSource>,
    pub(crate) seed: u64,
    /// Training stops after this time with its best checkpoint. Without a budget it runs a fixed number of steps, and
    /// equal seeds give equal models.
    pub(crate) budget: Option<Duration>,
    /// The model in use, which the new one must beat.
    pub(crate) present: Option<ModelFile>,
}

/// A new model and its evaluation.
#[derive(Debug)]
pub(crate) struct Trained {
    pub(crate) model: ModelFile,
    pub(crate) validation: Validation,
}

/// Losses on data that was held out from training. Lower is better.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Validation {
    /// The name of the loss, such as `regret`.
    pub(crate) loss: &'static str,
    pub(crate) candidate: f64,
    pub(crate) heuristic: f64,
    /// The loss of [`Request::present`].
    pub(crate) present: Option<f64>,
}

impl Validation {
    /// Whether the new model beats both the heuristic and the present model by a margin. The held-out data is small, so
    /// an equal model would win a plain comparison half of the time.
    pub(crate) fn is_improvement(&self) -> bool {
        let beats = |other: f64| other - self.candidate >= (MARGIN_SHARE * other).max(MARGIN_MIN);
        beats(self.heuristic) && self.present.is_none_or(beats)
    }
}

/// The share of the other rule's loss that a new model must save.
const MARGIN_SHARE: f64 = 0.02;
/// The least margin, because a share of a loss near zero is noise.
const MARGIN_MIN: f64 = 0.002;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_model_must_beat_both_rules_by_the_margin() {
        for (candidate, heuristic, present, expected) in [
            (0.190, 0.200, None, true),
            (0.199, 0.200, None, false),
            (0.190, 0.200, Some(0.191), false),
            (0.009, 0.010, None, false),
            (f64::NAN, 0.200, None, false),
        ] {
            let validation = Validation { loss: "wape", candidate, heuristic, present };
            assert_eq!(validation.is_improvement(), expected, "{validation:?}");
        }
    }
}
