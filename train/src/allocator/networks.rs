//! The actor and the critics in burn.

use std::collections::BTreeMap;

use burn::module::{Module, Param};
use burn::nn::Linear;
use burn::tensor::activation::relu;
use burn::tensor::{Device, Tensor, TensorData};
use dwcp_inference::allocator::{ACTIONS, COEFFICIENTS, HIDDEN, OBSERVATIONS, YieldRule};
use dwcp_inference::model;
use rand::{RngExt, rngs::StdRng};

/// The policy that all sites share.
#[derive(Module, Debug)]
pub(super) struct Actor {
    first: Linear,
    second: Linear,
    output: Linear,
}

impl Actor {
    /// The output layer starts at zero, so a new actor leaves the searched rule unchanged.
    pub(super) fn new(rng: &mut StdRng, device: &Device) -> Self {
        Self {
            first: layer([OBSERVATIONS, HIDDEN], 1.0, rng, device),
            second: layer([HIDDEN, HIDDEN], 1.0, rng, device),
            output: layer([HIDDEN, ACTIONS], 0.0, rng, device),
        }
    }

    /// Maps one observation per row to one action per row.
    pub(super) fn forward(&self, observations: Tensor<2>) -> Tensor<2> {
        self.output.forward(relu(self.second.forward(relu(self.first.forward(observations))))).tanh()
    }

    /// The tensors of the model file.
    pub(super) fn tensors(&self, base: &YieldRule) -> BTreeMap<String, model::Tensor> {
        let base = model::Tensor { shape: vec![COEFFICIENTS], values: base.0.to_vec() };
        let mut tensors = BTreeMap::from([("base".to_owned(), base)]);
        for (name, layer) in [("first", &self.first), ("second", &self.second), ("output", &self.output)] {
            tensors.insert(format!("{name}.weight"), export(&layer.weight.val()));
            tensors.extend(layer.bias.iter().map(|bias| (format!("{name}.bias"), export(&bias.val()))));
        }
        tensors
    }

    /// Moves this target network towards `online`.
    pub(super) fn track(&mut self, online: &Self) {
        track(&mut self.first, &online.first);
        track(&mut self.second, &online.second);
        track(&mut self.output, &online.output);
    }
}

/// A centralised critic. It values each site from that site's encoding and the mean encoding of all sites, so one
/// network serves fleets of any size.
#[derive(Module, Debug)]
pub(super) struct Critic {
    observation: Linear,
    action: Linear,
    own: Linear,
    pooled: Linear,
    output: Linear,
}

impl Critic {
    pub(super) fn new(rng: &mut StdRng, device: &Device) -> Self {
        Self {
            observation: layer([OBSERVATIONS, HIDDEN], 1.0, rng, device),
            action: layer([ACTIONS, HIDDEN], 0.5, rng, device),
            own: layer([HIDDEN, HIDDEN], 1.0, rng, device),
            pooled: layer([HIDDEN, HIDDEN], 0.5, rng, device),
            output: layer([HIDDEN, 1], 0.1, rng, device),
        }
    }

    /// Returns one value per row. Each run of `sites` rows is one fleet at one time.
    pub(super) fn forward(&self, observations: Tensor<2>, actions: Tensor<2>, sites: usize) -> Tensor<2> {
        let encoded = relu(self.observation.forward(observations) + self.action.forward(actions));
        let rows = encoded.dims()[0];
        let fleets = rows / sites;
        let mean = encoded.clone().reshape([fleets, sites, HIDDEN]).mean_dim(1).reshape([fleets, HIDDEN]);
        let own = self.own.forward(encoded).reshape([fleets, sites, HIDDEN]);
        let joint = own + self.pooled.forward(mean).reshape([fleets, 1, HIDDEN]);
        self.output.forward(relu(joint.reshape([rows, HIDDEN])))
    }

    /// Moves this target network towards `online`.
    pub(super) fn track(&mut self, online: &Self) {
        track(&mut self.observation, &online.observation);
        track(&mut self.action, &online.action);
        track(&mut self.own, &online.own);
        track(&mut self.pooled, &online.pooled);
        track(&mut self.output, &online.output);
    }
}

/// A tensor with `columns` values in each row.
pub(super) fn matrix(values: Vec<f32>, columns: usize, device: &Device) -> Tensor<2> {
    let shape = [values.len() / columns, columns];
    Tensor::from_data(TensorData::new(values, shape), device)
}

pub(super) fn export<const D: usize>(tensor: &Tensor<D>) -> model::Tensor {
    model::Tensor { shape: tensor.dims().to_vec(), values: tensor.to_data().iter().collect() }
}

/// Kaiming initialisation times `gain`. It draws from `rng` because burn's generator is shared by the whole process.
fn layer([inputs, outputs]: [usize; 2], gain: f32, rng: &mut StdRng, device: &Device) -> Linear {
    let bound = gain * (6.0 / inputs as f32).sqrt();
    let weights = (0..inputs * outputs).map(|_| bound * rng.random_range(-1.0..1.0)).collect();
    Linear {
        weight: Param::from_tensor(matrix(weights, outputs, device)),
        bias: Some(Param::from_tensor(Tensor::zeros([outputs], device))),
    }
}

/// Polyak averaging of a layer that takes no gradients.
fn track(target: &mut Linear, online: &Linear) {
    fn mix<const D: usize>(target: &mut Param<Tensor<D>>, online: &Param<Tensor<D>>) {
        let online = online.val().without_autodiff();
        *target = target.clone().map(|value| value * (1.0 - TRACKING_RATE) + online * TRACKING_RATE);
    }
    mix(&mut target.weight, &online.weight);
    if let Some((target, online)) = target.bias.as_mut().zip(online.bias.as_ref()) {
        mix(target, online);
    }
}

const TRACKING_RATE: f32 = 0.02;
