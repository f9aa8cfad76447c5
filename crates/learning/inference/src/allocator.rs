//! The allocator, MADDPG's actor: a network that corrects a linear rule for the factor by which a path yields bandwidth.

use crate::gate::Fallback;
use crate::model::{Component, FeatureRange, ModelError, ModelFile};
use crate::nn::Dense;

/// The model that is built into the binaries.
pub const SHIPPED: &[u8] = include_bytes!("../models/allocator.safetensors");
/// The version of the inputs and of the tensor layout.
pub const SCHEMA: u32 = 3;
/// The width of both hidden layers.
pub const HIDDEN: usize = 64;
/// The number of outputs.
pub const ACTIONS: usize = 1;
/// The number of coefficients of a [`YieldRule`].
pub const COEFFICIENTS: usize = OBSERVATIONS + 1;

/// The actor of release 0.2.0 moved the index weights, and that of releases 0.3.0 to 0.5.0 knew nothing of its neighbours.
const SCHEMAS_OBSOLETE: [u32; 2] = [1, 2];

/// The number of inputs of the actor.
pub const OBSERVATIONS: usize = 15;

/// The names of the inputs, for the model card.
pub const OBSERVATION_NAMES: [&str; OBSERVATIONS] = [
    "has_reachable_deadline",
    "urgency",
    "log_class_weight",
    "log_time_left",
    "log_queue_delay",
    "log_loss",
    "achieved_share",
    "last_factor",
    "winner_progress",
    "log_winner_time_left",
    "winner_response",
    "inverse_yielders",
    "summary_age",
    "planned_factor",
    "unused_share",
];

/// The actor's input, in the order of [`OBSERVATION_NAMES`]. Every value is between 0 and 1.
pub type Observation = [f32; OBSERVATIONS];

/// The correction of the rule's factor, from -1 to 1.
pub type Action = [f32; ACTIONS];

/// A factor that is linear in the inputs: one coefficient for each input, followed by a constant.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct YieldRule(pub [f32; COEFFICIENTS]);

impl YieldRule {
    /// The rule that decides if the model does not: a path yields all that it may. No search has found a better one.
    pub const HEURISTIC: Self = Self::constant(0.0);
    /// The path keeps what one scheduler for the whole site would give it.
    pub const PLANNED: Self =
        Self([0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 1.0, 0.0, 0.0]);
    /// A proportional controller, which moves the last factor until the winner has 1.25 times the rate that it needs.
    pub const PROPORTIONAL: Self =
        Self([0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 1.0, 1.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, -0.625]);

    /// The rule that ignores its inputs.
    pub const fn constant(factor: f32) -> Self {
        let mut coefficients = [0.0; COEFFICIENTS];
        coefficients[OBSERVATIONS] = factor;
        Self(coefficients)
    }

    /// The factor, which the scheduler bounds.
    pub fn factor(&self, observation: &Observation) -> f64 {
        let terms = self.0.iter().zip(observation).map(|(coefficient, input)| coefficient * input);
        f64::from(terms.sum::<f32>() + self.0[OBSERVATIONS])
    }

    /// The factor after the correction `action`.
    pub fn corrected_factor(&self, observation: &Observation, action: &Action) -> f64 {
        // The rule is clamped first, so that the actor can overrule it however far it is from the bounds.
        self.factor(observation).clamp(0.0, 1.0) + f64::from(action[0])
    }
}

/// A checked model.
#[derive(Clone, Debug)]
pub struct Model {
    rule: YieldRule,
    /// `None` for an obsolete model.
    network: Option<Network>,
}

#[derive(Clone, Debug)]
struct Network {
    ranges: Vec<FeatureRange>,
    first: Dense,
    second: Dense,
    output: Dense,
}

impl Model {
    /// Loads the tensor `base` and the layers `first`, `second` and `output`. A model of an earlier release loads as
    /// obsolete, so that a node that has stored one stays healthy.
    ///
    /// # Errors
    /// If the file is for another component or schema, or a tensor or an input range is missing.
    pub fn from_file(file: &ModelFile) -> Result<Self, ModelError> {
        if SCHEMAS_OBSOLETE.into_iter().any(|schema| file.require(Component::Allocator, schema).is_ok()) {
            return Ok(Self { rule: YieldRule::HEURISTIC, network: None });
        }
        file.require(Component::Allocator, SCHEMA)?;
        let ranges = file.card().feature_ranges.clone();
        if ranges.len() != OBSERVATIONS {
            let found = ranges.len();
            return Err(ModelError::Structure(format!("it has {found} feature ranges, not {OBSERVATIONS}")));
        }
        let base = file.values("base", &[COEFFICIENTS])?;
        let network = Network {
            ranges,
            first: Dense::load(file, "first", OBSERVATIONS, HIDDEN)?,
            second: Dense::load(file, "second", HIDDEN, HIDDEN)?,
            output: Dense::load(file, "output", HIDDEN, ACTIONS)?,
        };
        Ok(Self { rule: YieldRule(std::array::from_fn(|at| base[at])), network: Some(network) })
    }

    /// Whether the model was trained for an action that this version does not have.
    pub fn is_obsolete(&self) -> bool {
        self.network.is_none()
    }

    /// The searched rule that the actor corrects.
    pub fn rule(&self) -> YieldRule {
        self.rule
    }

    /// The factor for the next decision interval.
    ///
    /// # Errors
    /// If an input is outside the training range, or the output is not finite. The heuristic then decides.
    pub fn factor(&self, observation: &Observation) -> Result<f64, Fallback> {
        let ranges = self.network.iter().flat_map(|network| &network.ranges);
        if !ranges.zip(observation).all(|(range, value)| range.contains(*value)) {
            return Err(Fallback::OutOfRange);
        }
        let factor = self.rule.corrected_factor(observation, &self.action(observation));
        if factor.is_finite() { Ok(factor) } else { Err(Fallback::NotFinite) }
    }

    /// The forward pass, without checks.
    pub fn action(&self, observation: &Observation) -> Action {
        let mut output = [0.0; ACTIONS];
        let Some(network) = &self.network else { return output };
        // Unlike `f32::max`, this passes NaN on.
        let relu = |value: f32| if value < 0.0 { 0.0 } else { value };
        let mut first = [0.0; HIDDEN];
        let mut second = [0.0; HIDDEN];
        network.first.forward(observation, &mut first);
        network.second.forward(&first.map(relu), &mut second);
        network.output.forward(&second.map(relu), &mut output);
        output.map(f32::tanh)
    }
}
