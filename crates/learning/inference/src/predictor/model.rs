//! The forward pass of the LSTM (Hochreiter and Schmidhuber, 1997, with a forget gate).
//!
//! The file has two layers. `gates` maps the inputs followed by the hidden state to the input, forget, output and
//! candidate gates, in this order. `output` maps the hidden state to the [`QUANTILES`] of each of the [`HORIZONS`].
use std::collections::VecDeque;

use super::features::{Input, NAMES};
use crate::{
    gate::Fallback,
    model::{Component, FeatureRange, ModelError, ModelFile},
    nn::Dense,
};

/// The version of the inputs, outputs and tensors.
pub const SCHEMA: u32 = 1;
/// The horizons, in bins, over which the network predicts the mean rate.
pub const HORIZONS: [usize; 5] = [1, 3, 10, 30, 100];
/// The quantiles that the network predicts.
pub const QUANTILES: [f32; 3] = [0.025, 0.5, 0.975];
/// The number of outputs.
pub const OUTPUTS: usize = HORIZONS.len() * QUANTILES.len();

const UNITS_MAX: usize = 128;
/// Beyond this many bins, the longest trained horizon is no guide.
const HORIZON_BINS_MAX: usize = 400;

/// A checked LSTM.
#[derive(Debug, Clone, PartialEq)]
pub struct Model {
    id: String,
    units: usize,
    gates: Dense,
    output: Dense,
    ranges: Vec<FeatureRange>,
}

/// The recurrent state of one series. It is never stored, because the stored inputs determine it.
#[derive(Debug, Clone, Default)]
pub(super) struct Memory {
    model_id: String,
    /// The number of inputs that the state has seen.
    steps: usize,
    /// The current inputs, followed by the hidden state.
    joined: Vec<f32>,
    cell: Vec<f32>,
    gates: Vec<f32>,
}

/// The network's outputs after one bin.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outputs([f32; OUTPUTS]);

impl Model {
    /// Checks the structure of a model file.
    ///
    /// # Errors
    /// If the file is not a predictor of this schema, or a tensor has the wrong shape.
    pub fn from_file(file: &ModelFile) -> Result<Self, ModelError> {
        file.require(Component::Predictor, SCHEMA)?;
        let units = file.tensor("gates.bias")?.values.len() / 4;
        if !(1..=UNITS_MAX).contains(&units) {
            return Err(ModelError::Structure(format!(
                "the LSTM has {units} units; it needs 1 to {UNITS_MAX}"
            )));
        }
        let ranges = file.card().feature_ranges.clone();
        if !ranges.iter().map(|range| range.name.as_str()).eq(NAMES) {
            return Err(ModelError::Structure(format!(
                "the card must give the ranges of {}",
                NAMES.join(", ")
            )));
        }
        Ok(Self {
            id: file.id(),
            units,
            gates: Dense::load(file, "gates", NAMES.len() + units, 4 * units)?,
            output: Dense::load(file, "output", units, OUTPUTS)?,
            ranges,
        })
    }

    /// The raw outputs after a sequence of inputs.
    pub fn run(&self, inputs: &[Input]) -> [f32; OUTPUTS] {
        let mut memory = self.empty_memory();
        for input in inputs {
            self.step(&mut memory, input);
        }
        self.read(&memory)
    }

    /// The outputs after `inputs`. If `memory` has seen all but the last of them, this takes one step.
    pub(super) fn advance(&self, memory: &mut Memory, inputs: &VecDeque<Input>) -> Result<Outputs, Fallback> {
        if memory.model_id != self.id || memory.steps + 1 != inputs.len() {
            *memory = self.empty_memory();
        }
        for input in inputs.iter().skip(memory.steps) {
            self.step(memory, input);
        }
        let is_in_range =
            |input: &Input| self.ranges.iter().zip(input).all(|(range, &value)| range.contains(value));
        if !inputs.back().is_some_and(is_in_range) {
            return Err(Fallback::OutOfRange);
        }
        let outputs = self.read(memory);
        if outputs.iter().all(|value| value.is_finite()) {
            Ok(Outputs(outputs))
        } else {
            Err(Fallback::NotFinite)
        }
    }

    fn empty_memory(&self) -> Memory {
        Memory {
            model_id: self.id.clone(),
            steps: 0,
            joined: vec![0.0; NAMES.len() + self.units],
            cell: vec![0.0; self.units],
            gates: vec![0.0; 4 * self.units],
        }
    }

    fn step(&self, memory: &mut Memory, input: &Input) {
        let sigmoid = |value: f32| 1.0 / (1.0 + (-value).exp());
        let tanh = |value: f32| 2.0 * sigmoid(2.0 * value) - 1.0;
        memory.joined[..input.len()].copy_from_slice(input);
        self.gates.forward(&memory.joined, &mut memory.gates);
        let hidden = &mut memory.joined[input.len()..];
        for (unit, (cell, hidden)) in memory.cell.iter_mut().zip(hidden).enumerate() {
            let gate = |index: usize| memory.gates[index * self.units + unit];
            *cell = sigmoid(gate(1)) * *cell + sigmoid(gate(0)) * tanh(gate(3));
            *hidden = sigmoid(gate(2)) * tanh(*cell);
        }
        memory.steps += 1;
    }

    fn read(&self, memory: &Memory) -> [f32; OUTPUTS] {
        let mut outputs = [0.0; OUTPUTS];
        self.output.forward(&memory.joined[NAMES.len()..], &mut outputs);
        outputs
    }
}

impl Outputs {
    /// The encoded quantiles for a horizon, interpolated on a logarithmic axis and sorted.
    pub(super) fn quantiles(&self, bins: usize) -> Result<[f32; QUANTILES.len()], Fallback> {
        if bins > HORIZON_BINS_MAX {
            return Err(Fallback::OutOfRange);
        }
        let upper = HORIZONS.partition_point(|&horizon| horizon < bins).clamp(1, HORIZONS.len() - 1);
        let (shorter, longer) = (HORIZONS[upper - 1] as f32, HORIZONS[upper] as f32);
        let share = ((bins as f32 / shorter).ln() / (longer / shorter).ln()).clamp(0.0, 1.0);
        let mut quantiles = std::array::from_fn(|index| {
            let at = |horizon: usize| self.0[horizon * QUANTILES.len() + index];
            (1.0 - share) * at(upper - 1) + share * at(upper)
        });
        quantiles.sort_by(f32::total_cmp);
        Ok(quantiles)
    }
}
