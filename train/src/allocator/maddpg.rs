//! The gradient steps of MADDPG (Lowe et al., 2017) with one shared actor. Twin critics, target smoothing and delayed
//! actor updates are from TD3 (Fujimoto et al., 2018).

use burn::module::Module;
use burn::optim::{AdamConfig, GradientsParams, ModuleOptimizer};
use burn::tensor::{Device, Tensor};
use dwcp_inference::allocator::{ACTIONS, OBSERVATIONS};
use rand::{RngExt, rngs::StdRng};
use rand_distr::StandardNormal;

use super::experience::Batch;
use super::networks::{Actor, Critic, matrix};

/// The networks of one training run.
pub(super) struct Learner {
    /// The device that records gradients, and the same device without them.
    device: Device,
    plain_device: Device,
    actor: Trained<Actor>,
    critics: [Trained<Critic>; 2],
}

/// A network with its target copy and its optimiser.
struct Trained<M> {
    online: M,
    target: M,
    optimizer: ModuleOptimizer,
}

impl<M: Module> Trained<M> {
    fn new(online: M) -> Self {
        Self { target: online.valid(), online, optimizer: AdamConfig::new().init() }
    }

    fn minimise(&mut self, loss: Tensor<1>, learning_rate: f64) {
        let gradients = GradientsParams::from_grads(loss.backward(), &self.online);
        self.online = self.optimizer.step(learning_rate, self.online.clone(), gradients);
    }
}

impl Learner {
    pub(super) fn new(rng: &mut StdRng) -> Self {
        let device = Device::flex().autodiff();
        let actor = Trained::new(Actor::new(rng, &device));
        let critics = [(); 2].map(|()| Trained::new(Critic::new(rng, &device)));
        Self { device, plain_device: Device::flex(), actor, critics }
    }

    pub(super) fn actor(&self) -> &Actor {
        &self.actor.online
    }

    /// Moves both critics towards the return plus the lower of the two target values.
    pub(super) fn update_critics(&mut self, batch: &Batch, rng: &mut StdRng) {
        let plain = |values: &[f32], columns| matrix(values.to_vec(), columns, &self.plain_device);
        let later = plain(&batch.later_observations, OBSERVATIONS);
        let smoothing = |_| SMOOTHING * rng.sample::<f32, _>(StandardNormal).clamp(-2.0, 2.0);
        let noise: Vec<f32> = (0..batch.actions.len()).map(smoothing).collect();
        let later_actions =
            (self.actor.target.forward(later.clone()) + plain(&noise, ACTIONS)).clamp(-1.0, 1.0);
        let [first, second] = self
            .critics
            .each_ref()
            .map(|critic| critic.target.forward(later.clone(), later_actions.clone(), batch.sites));
        let target =
            (plain(&batch.returns, 1) + plain(&batch.discounts, 1) * first.min_pair(second)).autodiff();
        let observations = matrix(batch.observations.clone(), OBSERVATIONS, &self.device);
        let actions = matrix(batch.actions.clone(), ACTIONS, &self.device);
        for critic in &mut self.critics {
            let values = critic.online.forward(observations.clone(), actions.clone(), batch.sites);
            critic.minimise((values - target.clone()).square().mean(), CRITIC_LEARNING_RATE);
        }
    }

    /// Moves the actor up the first critic's gradient. The penalty keeps it at the searched rule unless the critic
    /// expects a gain.
    pub(super) fn update_actor(&mut self, batch: &Batch) {
        let observations = matrix(batch.observations.clone(), OBSERVATIONS, &self.device);
        let actions = self.actor.online.forward(observations.clone());
        let critic = self.critics[0].online.clone().no_grad();
        let value = critic.forward(observations, actions.clone(), batch.sites).mean();
        self.actor.minimise(actions.square().mean() * ACTION_PENALTY - value, ACTOR_LEARNING_RATE);
    }

    pub(super) fn update_targets(&mut self) {
        self.actor.target.track(&self.actor.online);
        for critic in &mut self.critics {
            critic.target.track(&critic.online);
        }
    }
}

const CRITIC_LEARNING_RATE: f64 = 1e-3;
const ACTOR_LEARNING_RATE: f64 = 3e-4;
/// The standard deviation of the noise on the target actor's actions.
const SMOOTHING: f32 = 0.1;
const ACTION_PENALTY: f32 = 0.05;
