//! Collects episodes in the simulator, and samples batches of transitions from them.

use std::collections::{BTreeMap, VecDeque};

use dwcp_inference::allocator::{ACTIONS, Action, Model, Observation};
use dwcp_scheduler::simulator::{Policy, Scenario, Simulation};
use rand::{RngExt, rngs::StdRng};
use rand_distr::StandardNormal;

/// One run of a scenario in which each site has one path.
pub(super) struct Episode {
    sites: usize,
    /// These three have one entry for every site at every decision. A path that makes no decision has zeros.
    observations: Vec<Observation>,
    actions: Vec<Action>,
    rewards: Vec<f32>,
    /// The decisions at which some path could yield. No action has an effect at the others.
    choices: Vec<usize>,
}

impl Episode {
    /// Runs `model` with exploration noise.
    ///
    /// The reward is the cost of the searched rule on the same scenario, minus the cost of the model: missed deadlines,
    /// broken promises and idle links. The first term does not depend on the actions, and removes much of
    /// the variance that arrivals cause. All sites get the same reward, because yielding only ever helps the others.
    pub(super) fn collect(scenario: &Scenario, model: &Model, rng: &mut StdRng) -> Self {
        let sites = scenario.senders.len();
        let mut episode = Self {
            sites,
            observations: Vec::new(),
            actions: Vec::new(),
            rewards: Vec::new(),
            choices: Vec::new(),
        };
        let mut explored = Simulation::new(scenario);
        let mut base = Simulation::new(scenario);
        let mut noises = vec![[0.0; ACTIONS]; sites];
        let mut lead = 0.0;
        while !(explored.is_finished() && base.is_finished()) {
            let mut decisions: Vec<Option<(Observation, Action)>> = vec![None; sites];
            explored.advance(&mut |site, input| {
                let action = explore(model.action(input), &mut noises[site], rng);
                decisions[site] = Some((*input, action));
                model.rule().corrected_factor(input, &action)
            });
            if decisions.iter().any(Option::is_some) {
                episode.choices.push(episode.decisions());
            }
            for (observation, action) in decisions.into_iter().map(Option::unwrap_or_default) {
                episode.observations.push(observation);
                episode.actions.push(action);
            }
            base.advance_under(Policy::Searched(model.rule()));
            let new_lead = (base.outcome().cost() - explored.outcome().cost()) as f32;
            episode.rewards.extend(std::iter::repeat_n(REWARD_SCALE * (new_lead - lead), sites));
            lead = new_lead;
        }
        episode
    }

    fn decisions(&self) -> usize {
        self.actions.len() / self.sites
    }
}

/// Adds autocorrelated noise, because a factor must last for several decisions to change an outcome.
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
        if episode.choices.is_empty() {
            return;
        }
        let episodes = self.0.entry(episode.sites).or_default();
        if episodes.len() == EPISODES_MAX {
            episodes.pop_front();
        }
        episodes.push_back(episode);
    }

    /// Samples multi-step transitions. Returns `None` if the buffer holds no episode with `sites` sites.
    pub(super) fn sample(&self, sites: usize, rng: &mut StdRng) -> Option<Batch> {
        let episodes = self.0.get(&sites)?;
        let mut batch = Batch { sites, ..Batch::default() };
        for _ in 0..BATCH_ROWS / sites {
            let episode = &episodes[rng.random_range(0..episodes.len())];
            let start = episode.choices[rng.random_range(0..episode.choices.len())];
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
        Some(batch)
    }
}

const NOISE: f32 = 0.3;
const NOISE_CORRELATION: f32 = 0.9;
const REWARD_SCALE: f32 = 0.3;
const DISCOUNT: f32 = 0.99;
/// A deadline is missed minutes after the decision that caused it, so a transition spans this many decisions.
const RETURN_STEPS: usize = 60;
const BATCH_ROWS: usize = 200;
const EPISODES_MAX: usize = 150;
