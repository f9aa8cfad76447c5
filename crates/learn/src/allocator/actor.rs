//! The MADDPG actor: a network that moves the index weights within bounds. It never outputs a rate.

use super::index::{FEATURES, Weights};
use super::observation::{OBSERVATIONS, Observation, observe};
use super::queue::Queue;
use crate::gate::Fallback;
use crate::model::{Component, FeatureRange, ModelError, ModelFile};
use crate::nn::Dense;

/// The model that is built into the binaries.
pub const SHIPPED: &[u8] = include_bytes!("../../models/allocator.safetensors");
/// The version of the inputs and of the tensor layout.
pub const SCHEMA: u32 = 1;
/// The width of both hidden layers.
pub const HIDDEN: usize = 64;
/// The maximum distance by which the actor can move a weight from its base value.
pub const ACTION_BOUND: f32 = 0.5;
/// How long the weights of one decision apply.
pub const DECISION_INTERVAL_S: f64 = 30.0;

/// The change of each weight, from -1 to 1, in units of [`ACTION_BOUND`].
pub type Action = [f32; FEATURES];

/// A checked actor.
#[derive(Clone, Debug)]
pub struct Model {
    base: Weights,
    ranges: Vec<FeatureRange>,
    first: Dense,
    second: Dense,
    output: Dense,
}

impl Model {
    /// Loads the tensor `base` and the layers `first`, `second` and `output`.
    ///
    /// # Errors
    /// If the file is for another component or schema, or a tensor or an input range is missing.
    pub fn from_file(file: &ModelFile) -> Result<Self, ModelError> {
        file.require(Component::Allocator, SCHEMA)?;
        let ranges = file.card().feature_ranges.clone();
        if ranges.len() != OBSERVATIONS {
            let found = ranges.len();
            return Err(ModelError::Structure(format!("it has {found} feature ranges, not {OBSERVATIONS}")));
        }
        let base = file.values("base", &[FEATURES])?;
        Ok(Self {
            base: Weights(std::array::from_fn(|feature| base[feature])),
            ranges,
            first: Dense::load(file, "first", OBSERVATIONS, HIDDEN)?,
            second: Dense::load(file, "second", HIDDEN, HIDDEN)?,
            output: Dense::load(file, "output", HIDDEN, FEATURES)?,
        })
    }

    /// The weights for the next [`DECISION_INTERVAL_S`].
    ///
    /// # Errors
    /// If an input is outside the training range, or the output is not finite. The caller then uses
    /// [`Weights::HEURISTIC`].
    pub fn weights(&self, queue: &Queue) -> Result<Weights, Fallback> {
        let observation = observe(queue);
        if !self.ranges.iter().zip(observation).all(|(range, value)| range.contains(value)) {
            return Err(Fallback::OutOfRange);
        }
        let action = self.action(&observation);
        if action.iter().any(|change| !change.is_finite()) {
            return Err(Fallback::NotFinite);
        }
        Ok(self.weights_for(&action))
    }

    /// The forward pass, without checks.
    pub fn action(&self, observation: &Observation) -> Action {
        // Unlike `f32::max`, this passes NaN on.
        let relu = |value: f32| if value < 0.0 { 0.0 } else { value };
        let (mut first, mut second, mut output) = ([0.0; HIDDEN], [0.0; HIDDEN], [0.0; FEATURES]);
        self.first.forward(observation, &mut first);
        self.second.forward(&first.map(relu), &mut second);
        self.output.forward(&second.map(relu), &mut output);
        output.map(f32::tanh)
    }

    /// The base weights, moved by `action`.
    pub fn weights_for(&self, action: &Action) -> Weights {
        Weights(std::array::from_fn(|at| self.base.0[at] + ACTION_BOUND * action[at].clamp(-1.0, 1.0)))
    }
}
