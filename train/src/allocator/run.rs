//! One MADDPG run: alternates episodes with gradient steps, and keeps the best checkpoint.

use std::collections::BTreeMap;

use anyhow::Result;
use dwcp_evaluate::allocator::Corpus;
use dwcp_inference::allocator::{Model, OBSERVATION_NAMES, SCHEMA, YieldRule};
use dwcp_inference::model::{Card, Component, FeatureRange, ModelFile};
use dwcp_scheduler::simulator::{Policy, Scenario};
use rand::{SeedableRng, rngs::StdRng};

use super::budget::Budget;
use super::experience::{Episode, ReplayBuffer};
use super::maddpg::Learner;
use super::scenarios::{self, SITE_COUNTS};

/// The length of a run, in rounds. A round collects one episode of each fleet size and then takes gradient steps.
#[derive(Clone, Copy)]
pub(super) struct Schedule {
    pub(super) rounds: usize,
    /// The first rounds train only the critics.
    pub(super) warm_up_rounds: usize,
    pub(super) rounds_per_checkpoint: usize,
    pub(super) steps_per_round: usize,
}

/// The inputs that the runs of all seeds share.
pub(super) struct Run<'a> {
    pub(super) schedule: Schedule,
    pub(super) base: YieldRule,
    pub(super) training: &'a Corpus,
    pub(super) validation: &'a [Scenario],
}

/// An actor and its score on the validation scenarios.
pub(super) struct Checkpoint {
    pub(super) file: ModelFile,
    pub(super) score: f64,
}

impl Run<'_> {
    /// Returns the best checkpoint. If the budget ends during the warm-up, its actor keeps the searched rule.
    pub(super) fn train(&self, seed: u64, budget: Budget) -> Result<Checkpoint> {
        let Schedule { rounds, warm_up_rounds, rounds_per_checkpoint, steps_per_round } = self.schedule;
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut learner, mut buffer) = (Learner::new(&mut rng), ReplayBuffer::default());
        let card = card(seed);
        let mut best = None::<Checkpoint>;
        let mut round = 0_usize;
        loop {
            round += 1;
            let model = Model::from_file(&ModelFile::new(&card, &learner.actor().tensors(&self.base))?)?;
            for sites in SITE_COUNTS {
                let scenario = scenarios::draw(self.training, sites, &mut rng);
                buffer.push(Episode::collect(&scenario, &model, &mut rng));
            }
            for step in 0..steps_per_round {
                let sites = SITE_COUNTS[step / ACTOR_DELAY % SITE_COUNTS.len()];
                let Some(batch) = buffer.sample(sites, &mut rng) else { continue };
                learner.update_critics(&batch, &mut rng);
                if step.is_multiple_of(ACTOR_DELAY) {
                    if round > warm_up_rounds {
                        learner.update_actor(&batch);
                    }
                    learner.update_targets();
                }
            }
            let is_last = round >= rounds || budget.is_spent();
            if is_last || round > warm_up_rounds && round.is_multiple_of(rounds_per_checkpoint) {
                let file = ModelFile::new(&card, &learner.actor().tensors(&self.base))?;
                let score = scenarios::score(self.validation, Policy::Learned(&Model::from_file(&file)?));
                eprintln!("seed {seed}, round {round}: score {score:.4}");
                let checkpoint =
                    best.take().filter(|best| best.score >= score).unwrap_or(Checkpoint { file, score });
                if is_last {
                    return Ok(checkpoint);
                }
                best = Some(checkpoint);
            }
        }
    }
}

/// A card without scores. Every input is scaled to the range from 0 to 1.
pub(super) fn card(seed: u64) -> Card {
    let range = |name: &str| FeatureRange { name: name.to_owned(), min: 0.0, max: 1.0 };
    Card {
        component: Component::Allocator,
        schema: SCHEMA,
        seed,
        parent: None,
        feature_ranges: OBSERVATION_NAMES.map(range).to_vec(),
        data: Vec::new(),
        scores: BTreeMap::new(),
    }
}

/// The number of critic steps for each step of the actor and the target networks.
const ACTOR_DELAY: usize = 2;
