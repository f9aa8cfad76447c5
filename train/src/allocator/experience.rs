//! Collects episodes in the simulator, and samples batches of transitions from them.

use std::collections::{BTreeMap, VecDeque};

use dwcp_learn::allocator::simulator::{Scenario, Simulation};
use dwcp_learn::allocator::{Action, FEATURES, Model, Observation, Rule, observe};
use rand::{RngExt, rngs::StdRng};
use rand_distr::StandardNormal;

/// One run of a scenario. Each vector has one entry for every site at every decision.
pub(super) struct Episode {
    sites: usize,
    pub(super) observations: Vec<Observation>,
    actions: Vec<Action>,
    rewards: Vec<f32>,
}

impl Episode {
    /// Runs `model` with exploration noise.
    ///
    /// The reward is the total class weight of the deadlines that the base rule misses on the same scenario, minus that
    /// of the deadlines that the model misses. The first term does not depend on the actions, and removes most of the
    /// variance that arrivals cause.
    pub(super) fn collect(scenario: &Scenario, model: &Model, rng: &mut StdRng) -> Self {
        let sites = scenario.sites.len();
        let mut episode = Self { sites, observations: Vec::new(), actions: Vec::new(), rewards: Vec::new() };
        let (mut explored, mut base) = (Simulation::new(scenario), Simulation::new(scenario));
        let base_rules = vec![Rule::Index(model.weights_for(&[0.0; FEATURES])); sites];
        let (mut noises, mut leads) = (vec![[0.0; FEATURES]; sites], vec![0.0; sites]);
        while !(explored.is_finished() && base.is_finished()) {
            let mut rules = Vec::with_capacity(sites);
            for (queue, noise) in explored.queues().zip(&mut noises) {
                let observation = observe(queue);
                let action = explore(model.action(&observation), noise, rng);
                rules.push(Rule::Index(model.weights_for(&action)));
                episode.observations.push(observation);
                episode.actions.push(action);
            }
            explored.advance(&rules);
            base.advance(&base_rules);
            let gains: Vec<f32> = (base.outcomes().zip(explored.outcomes()).zip(&mut leads))
                .map(|((base, explored), lead)| {
                    let new_lead = (base.weight_missed - explored.weight_missed) as f32;
                    new_lead - std::mem::replace(lead, new_lead)
                })
                .collect();
            let team = gains.iter().sum::<f32>() / sites as f32;
            episode.rewards.extend(gains.iter().map(|own| REWARD_SCALE * (own + team)));
        }
        episode
    }

    fn decisions(&self) -> usize {
        self.actions.len() / self.sites
    }
}

/// Adds autocorrelated noise, because a ranking must last for several decisions to change an outcome.
fn explore(action: Action, noise: &mut Action, rng: &mut StdRng) -> Action {
    let innovation = NOISE * (1.0 - NOISE_CORRELATION.powi(2)).sqrt();
    std::array::from_fn(|at| {
        noise[at] = NOISE_CORRELATION * noise[at] + innovation * rng.sample::<f32, _>(StandardNormal);
        (action[at] + noise[at]).clamp(-1.0, 1.0)
    })
}

/// The most recent episodes of each fleet size.
#[derive(Default)]
pub(super) struct ReplayBuffer(BTreeMap<usize, VecDeque<Episode>>);

/// Transitions of whole fleets of one size, with one row for each site.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) sites: usize,
    pub(super) observations: Vec<f32>,
    pub(super) actions: Vec<f32>,
    /// The discounted sum of the rewards until `later_observations`.
    pub(super) returns: Vec<f32>,
    pub(super) later_observations: Vec<f32>,
    /// The discount of the value of `later_observations`; zero at the end of an episode.
    pub(super) discounts: Vec<f32>,
}

impl ReplayBuffer {
    pub(super) fn push(&mut self, episode: Episode) {
        let episodes = self.0.entry(episode.sites).or_default();
        if episodes.len() == EPISODES_MAX {
            episodes.pop_front();
        }
        episodes.push_back(episode);
    }

    /// Samples multi-step transitions. The buffer must hold an episode with `sites` sites.
    pub(super) fn sample(&self, sites: usize, rng: &mut StdRng) -> Batch {
        let episodes = &self.0[&sites];
        let mut batch = Batch { sites, ..Batch::default() };
        for _ in 0..BATCH_ROWS / sites {
            let episode = &episodes[rng.random_range(0..episodes.len())];
            let start = rng.random_range(0..episode.decisions());
            let end = (start + RETURN_STEPS).min(episode.decisions());
            let discount = if end < episode.decisions() { DISCOUNT.powi(RETURN_STEPS as i32) } else { 0.0 };
            let later = end.min(episode.decisions() - 1);
            for site in 0..sites {
                let rewards = (start..end).map(|decision| episode.rewards[decision * sites + site]);
                batch.returns.push(rewards.rev().fold(0.0, |sum, reward| reward + DISCOUNT * sum));
                batch.observations.extend(episode.observations[start * sites + site]);
                batch.actions.extend(episode.actions[start * sites + site]);
                batch.later_observations.extend(episode.observations[later * sites + site]);
                batch.discounts.push(discount);
            }
        }
        batch
    }
}

const NOISE: f32 = 0.5;
const NOISE_CORRELATION: f32 = 0.9;
const REWARD_SCALE: f32 = 0.5;
const DISCOUNT: f32 = 0.95;
/// A deadline is missed minutes after the decision that caused it, so a transition spans this many decisions.
const RETURN_STEPS: usize = 20;
const BATCH_ROWS: usize = 200;
const EPISODES_MAX: usize = 150;
