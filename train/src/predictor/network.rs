//! The LSTM in burn, its loss, and its conversion to and from the tensors of a model file.
use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use burn::{
    module::{Module, Param},
    nn::Linear,
    prelude::{Device, Tensor, TensorData},
    tensor::activation::{relu, sigmoid, tanh},
};
use dwcp_inference::{
    model::{self, ModelFile},
    predictor::{
        features::NAMES,
        model::{HORIZONS, OUTPUTS, QUANTILES},
    },
};
use rand::{RngExt, rngs::StdRng};

use super::examples::{Batch, Step};

const UNITS: usize = 32;
/// The inputs followed by the hidden state.
const JOINED: usize = NAMES.len() + UNITS;
const GATES: usize = 4;
/// The weight of each horizon in the loss. The longest has few independent outcomes.
const HORIZON_WEIGHTS: [f32; HORIZONS.len()] = [1.0, 1.0, 1.5, 0.7, 0.3];

/// One LSTM layer and a linear output layer.
#[derive(Module, Debug)]
pub(super) struct Network {
    /// The input, forget, output and candidate gates. Separate layers train faster than slices of one.
    gates: Vec<Linear>,
    output: Linear,
}

impl Network {
    /// The output layer starts at zero, so the untrained network predicts the moving average.
    pub(super) fn new(rng: &mut StdRng, device: &Device) -> Self {
        let bound = (JOINED as f32).sqrt().recip();
        let mut gate = |bias: f32| {
            let weight = (0..JOINED * UNITS).map(|_| rng.random_range(-bound..bound)).collect();
            linear(weight, vec![bias; UNITS], device)
        };
        // A forget bias of 1 lets gradients reach early bins (Jozefowicz and others, 2015).
        let gates = [0.0, 1.0, 0.0, 0.0].map(&mut gate).to_vec();
        Self { gates, output: linear(vec![0.0; UNITS * OUTPUTS], vec![0.0; OUTPUTS], device) }
    }

    /// Loads the weights of a model. Returns `None` if it has another number of units.
    pub(super) fn from_file(file: &ModelFile, device: &Device) -> Option<Self> {
        let values = |name: &str, shape: &[usize]| file.values(name, shape).ok();
        let (weight, bias) =
            (values("gates.weight", &[JOINED, GATES * UNITS])?, values("gates.bias", &[GATES * UNITS])?);
        let part = |all: &[f32], gate: usize| {
            all.chunks(UNITS).skip(gate).step_by(GATES).flatten().copied().collect()
        };
        let gates = (0..GATES).map(|gate| linear(part(weight, gate), part(bias, gate), device)).collect();
        let (weight, bias) =
            (values("output.weight", &[UNITS, OUTPUTS])?, values("output.bias", &[OUTPUTS])?);
        Some(Self { gates, output: linear(weight.to_vec(), bias.to_vec(), device) })
    }

    /// The tensors that `dwcp_inference::predictor::Model` reads.
    pub(super) fn tensors(&self) -> Result<BTreeMap<String, model::Tensor>> {
        let mut tensors = BTreeMap::new();
        for (name, layers) in [("gates", &self.gates[..]), ("output", std::slice::from_ref(&self.output))] {
            let weight = Tensor::cat(layers.iter().map(|layer| layer.weight.val()).collect(), 1);
            let bias =
                Tensor::cat(layers.iter().filter_map(|layer| Some(layer.bias.as_ref()?.val())).collect(), 0);
            tensors.insert(format!("{name}.weight"), export(weight)?);
            tensors.insert(format!("{name}.bias"), export(bias)?);
        }
        Ok(tensors)
    }

    /// The outputs after every step, with one row for each step in the order of `batch`.
    pub(super) fn forward(&self, batch: &Batch) -> Tensor<2> {
        let device = self.output.weight.val().device();
        let windows = batch.first().map_or(0, Vec::len);
        let mut hidden = Tensor::<2>::zeros([windows, UNITS], &device);
        let mut cell = hidden.clone();
        let mut states = Vec::with_capacity(batch.len());
        for steps in batch {
            let inputs = matrix(steps.iter().flat_map(|step| step.input).collect(), NAMES.len(), &device);
            let joined = Tensor::cat(vec![inputs, hidden], 1);
            let gate = |index: usize| self.gates[index].forward(joined.clone());
            cell = sigmoid(gate(1)) * cell + sigmoid(gate(0)) * tanh(gate(3));
            hidden = sigmoid(gate(2)) * tanh(cell.clone());
            states.push(hidden.clone());
        }
        self.output.forward(Tensor::cat(states, 0))
    }

    /// The weighted mean of the pinball loss over all steps, horizons and quantiles that have a target.
    pub(super) fn quantile_loss(&self, batch: &Batch) -> Tensor<1> {
        let outputs = self.forward(batch);
        let device = outputs.device();
        let table = |entry: fn(&Step, usize) -> f32| -> Vec<f32> {
            let row = |step| -> [f32; OUTPUTS] {
                std::array::from_fn(|output| entry(step, output / QUANTILES.len()))
            };
            batch.iter().flatten().flat_map(row).collect()
        };
        let targets = table(|step, horizon| step.targets[horizon].unwrap_or_default());
        let weights = table(|step, horizon| step.targets[horizon].map_or(0.0, |_| HORIZON_WEIGHTS[horizon]));
        let total = weights.iter().sum::<f32>().max(1.0);
        let levels = matrix(QUANTILES.repeat(HORIZONS.len()), OUTPUTS, &device);
        let errors = matrix(targets, OUTPUTS, &device) - outputs;
        let pinball = errors.clone() * levels + relu(-errors);
        (pinball * matrix(weights, OUTPUTS, &device)).sum() / total
    }
}

pub(super) fn export<const RANK: usize>(tensor: Tensor<RANK>) -> Result<model::Tensor> {
    let shape = tensor.dims().to_vec();
    let values =
        tensor.try_into_vec_as::<f32>().map_err(|error| anyhow!("cannot read a tensor: {error:?}"))?;
    Ok(model::Tensor { shape, values })
}

fn matrix(values: Vec<f32>, columns: usize, device: &Device) -> Tensor<2> {
    let shape = [values.len() / columns, columns];
    Tensor::from_data(TensorData::new(values, shape), device)
}

fn linear(weight: Vec<f32>, bias: Vec<f32>, device: &Device) -> Linear {
    let outputs = bias.len();
    let bias = Tensor::from_data(TensorData::new(bias, [outputs]), device);
    Linear {
        weight: Param::from_tensor(matrix(weight, outputs, device)),
        bias: Some(Param::from_tensor(bias)),
    }
}
