//! The active model and the gate of each learned part. A component asks for a [`Choice`] before it decides, and reports
//! what it decided and how both rules scored. Nothing here calls a component, so the lock may be taken under any other.
pub(crate) mod arrivals;
mod evidence;
mod jobs;
pub(crate) mod routes;
mod slot;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use dwcp_api::LearnedComponent;
use dwcp_config::{Config, MlMode};
use dwcp_inference::catalog::{AnyModel, Loaded};
use dwcp_inference::gate::{Fallback, Losses, Mode, Source};
use dwcp_inference::model::Component;
use dwcp_inference::{allocator, predictor, selector};
use dwcp_models::{ModelDirectory, Stored, Version};

use crate::node::Node;
use crate::prediction::Predictions;
use crate::util::lock;
pub(crate) use jobs::{StartError, TrainingJobs};
use slot::Slot;
pub(crate) use slot::Status;

/// What the models' routes and tasks may use. Training reads the predictor's traces.
pub(crate) struct ModelsHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) predictions: Arc<Predictions>,
    pub(crate) models: Arc<Models>,
}

/// The models and gates of all components.
pub(crate) struct Models {
    pub(crate) directory: ModelDirectory,
    pub(crate) training: TrainingJobs,
    /// The version of each active file when it was last read. This lock is held while files are read, and is taken
    /// before `slots`.
    versions: Mutex<[Option<Version>; Component::ALL.len()]>,
    slots: [Mutex<Slot>; Component::ALL.len()],
    start: Instant,
}

/// What a component needs for one decision.
pub(crate) struct Choice<M> {
    pub(crate) mode: Mode,
    /// The rule that decides. It is the heuristic if `loaded` is `None`.
    pub(crate) source: Source,
    /// The model, unless the mode is `heuristic` or the file is invalid.
    pub(crate) loaded: Option<Arc<Loaded<M>>>,
    /// The share of the jobs on which the model may act.
    pub(crate) percent: u8,
}

impl<M> Choice<M> {
    /// The choice for a decision that affects all of `jobs`. The model makes it only if they are all in the rollout.
    pub(crate) fn for_jobs(self, jobs: impl Iterator<Item = u64>) -> Self {
        let mut jobs = jobs.peekable();
        let is_in = |job| dwcp_abi::ipc::is_in_rollout(job, self.percent);
        let may_act = self.percent == 100 || jobs.peek().is_some() && jobs.all(is_in);
        Self { source: if may_act { self.source } else { Source::Heuristic }, ..self }
    }
}

impl Models {
    /// Reads the active models.
    pub(crate) fn open(state_dir: &Path, config: &Config) -> Self {
        let directory = ModelDirectory::new(state_dir);
        let versions = Component::ALL.map(|component| directory.active_version(component));
        let slot = |component| {
            let stored = evidence::read(directory.path(), component);
            let mut slot = Slot::new(component, mode(config, component), directory.active(component), stored);
            slot.percent = config.rollout.percent();
            slot
        };
        Self {
            versions: Mutex::new(versions),
            slots: Component::ALL.map(|component| Mutex::new(slot(component))),
            training: TrainingJobs::open(directory.path()),
            directory,
            start: Instant::now(),
        }
    }

    /// The choice for the compression selector.
    pub(crate) fn compression(&self) -> Choice<selector::Model> {
        self.choice(Component::Compression, |model| match model {
            AnyModel::Compression(loaded) => Some(loaded),
            AnyModel::Predictor(_) | AnyModel::Allocator(_) => None,
        })
    }

    /// The choice for the predictor.
    pub(crate) fn predictor(&self) -> Choice<predictor::Model> {
        self.choice(Component::Predictor, |model| match model {
            AnyModel::Predictor(loaded) => Some(loaded),
            AnyModel::Compression(_) | AnyModel::Allocator(_) => None,
        })
    }

    /// The choice for the allocator.
    pub(crate) fn allocator(&self) -> Choice<allocator::Model> {
        self.choice(Component::Allocator, |model| match model {
            AnyModel::Allocator(loaded) => Some(loaded),
            AnyModel::Compression(_) | AnyModel::Predictor(_) => None,
        })
    }

    fn choice<M>(&self, component: Component, typed: fn(AnyModel) -> Option<Arc<Loaded<M>>>) -> Choice<M> {
        let slot = self.slot(component);
        Choice {
            mode: slot.mode(),
            source: slot.source(),
            loaded: slot.runnable().and_then(typed),
            percent: slot.percent,
        }
    }

    /// Gives the gate one decision on which both rules were scored. It is ignored if `model_id` is no longer active.
    pub(crate) fn record(&self, component: Component, model_id: &str, losses: Losses) {
        self.slot(component).record(self.start.elapsed(), model_id, losses);
    }

    /// Tells the gate that the component's inputs have drifted.
    pub(crate) fn record_drift(&self, component: Component) {
        self.slot(component).record_drift(self.start.elapsed());
    }

    /// Counts decisions. While the model is invalid, they also count as [`Fallback::Missing`].
    pub(crate) fn count_decisions(&self, component: Component, source: Source, count: u64) {
        self.slot(component).count_decisions(source, count);
    }

    /// Counts decisions that a valid model could not make.
    pub(crate) fn count_fallbacks(&self, component: Component, reason: Fallback, count: u64) {
        self.slot(component).count_fallbacks(self.start.elapsed(), reason, count);
    }

    /// Applies the modes in `config`.
    pub(crate) fn configure(&self, config: &Config) {
        for component in Component::ALL {
            let mut slot = self.slot(component);
            slot.set_mode(mode(config, component));
            slot.percent = config.rollout.percent();
        }
    }

    /// Reads the active files that have changed, and returns whether there were any. Blocks.
    pub(crate) fn refresh(&self) -> bool {
        self.read_active(|_, has_changed| has_changed)
    }

    /// Reads a component's active file even if it appears unchanged. Blocks.
    pub(crate) fn reload(&self, wanted: Component) {
        self.read_active(|component, _| component == wanted);
    }

    fn read_active(&self, is_wanted: impl Fn(Component, bool) -> bool) -> bool {
        let mut versions = lock(&self.versions);
        let mut has_read = false;
        for (component, known) in Component::ALL.into_iter().zip(&mut *versions) {
            // If the file changes between these two steps, the next call reads it again.
            let version = self.directory.active_version(component);
            if is_wanted(component, version != *known) {
                let active = self.directory.active(component);
                self.slot(component).set_active(active);
                (*known, has_read) = (version, true);
            }
        }
        has_read
    }

    /// Stores the evidence of each gate that has new evidence. Blocks.
    pub(crate) fn store_evidence(&self) {
        for component in Component::ALL {
            let Some(stored) = self.slot(component).poll_evidence(self.start.elapsed()) else { continue };
            if let Err(error) = evidence::write(self.directory.path(), component, &stored) {
                tracing::debug!(component = "ml", part = component.name(), %error, "cannot store the gate's evidence");
            }
        }
    }

    /// The active model.
    pub(crate) fn active(&self, component: Component) -> Stored {
        self.slot(component).active().clone()
    }

    /// The state of a component's gate, and its counters.
    pub(crate) fn status(&self, component: Component) -> Status {
        self.slot(component).status()
    }

    /// Reads all of a component's files and describes them. Blocks.
    pub(crate) fn describe(&self, component: Component) -> LearnedComponent {
        self.reload(component);
        let (active, status) = (self.active(component), self.status(component));
        let fallbacks = Fallback::ALL.map(|reason| reason.name().to_owned());
        LearnedComponent {
            component: component.name().to_owned(),
            mode: status.mode.name().to_owned(),
            source: status.source.name().to_owned(),
            reason: status.reason,
            scored: status.scored,
            gain: status.gain,
            fallbacks: fallbacks.into_iter().zip(status.counters.fallbacks).collect(),
            models: [active].iter().chain(&self.directory.inactive(component)).map(Stored::info).collect(),
            training: self.training.latest(component),
        }
    }

    fn slot(&self, component: Component) -> MutexGuard<'_, Slot> {
        lock(&self.slots[component as usize])
    }
}

fn mode(config: &Config, component: Component) -> Mode {
    let (is_enabled, mode) = match component {
        Component::Compression => (config.compression.ml_enabled, config.ml.compression),
        Component::Predictor => (config.prediction.enabled, config.ml.predictor),
        Component::Allocator => (true, config.ml.allocator),
    };
    match if is_enabled { mode } else { MlMode::Heuristic } {
        MlMode::Heuristic => Mode::Heuristic,
        MlMode::Shadow => Mode::Shadow,
        MlMode::Learned => Mode::Learned,
        MlMode::Auto => Mode::Auto,
    }
}
