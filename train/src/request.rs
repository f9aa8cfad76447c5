//! The input and the result of one training run, which are the same for every component.
use std::{path::PathBuf, time::Duration};

use dwcp_learn::model::{DataSource, ModelFile};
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
    /// Whether the new model beats both the heuristic and the present model.
    pub(crate) fn is_improvement(&self) -> bool {
        self.candidate < self.heuristic && self.present.is_none_or(|present| self.candidate < present)
    }
}
