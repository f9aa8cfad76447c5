//! Searches for the index weights with the cross-entropy method (CEM).

use dwcp_evaluate::allocator::Corpus;
use dwcp_learn::allocator::simulator::Policy;
use dwcp_learn::allocator::{FEATURES, Rule, Weights};
use rand::{RngExt, rngs::StdRng};
use rand_distr::StandardNormal;

use super::budget::Budget;
use super::scenarios;

/// The size of a search.
#[derive(Clone, Copy)]
pub(super) struct Search {
    pub(super) start: Weights,
    pub(super) generations: usize,
    pub(super) population: usize,
    /// All candidates of a generation run on the same new scenarios, so that their scores are paired.
    pub(super) scenarios: usize,
}

/// The rule from which the search starts: class weight per remaining byte.
pub(super) const START: Weights = Weights([1.0, -1.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0]);

impl Search {
    /// Fits a diagonal Gaussian to the best quarter of each generation, and returns its last mean.
    pub(super) fn run(&self, corpus: &Corpus, rng: &mut StdRng, budget: Budget) -> Weights {
        let (mut mean, mut deviation) = (normalised(self.start.0), [1.0; FEATURES]);
        for _ in 0..self.generations {
            let scenarios = scenarios::draw_many(corpus, self.scenarios, rng);
            let scored = |_| {
                let noise: [f32; FEATURES] = std::array::from_fn(|_| rng.sample(StandardNormal));
                let weights = normalised(std::array::from_fn(|at| mean[at] + deviation[at] * noise[at]));
                (scenarios::score(&scenarios, Policy::Fixed(Rule::Index(Weights(weights)))), weights)
            };
            let mut candidates: Vec<_> =
                (0..self.population).take_while(|_| !budget.is_spent()).map(scored).collect();
            if candidates.len() < self.population {
                break;
            }
            candidates.sort_by(|a, b| b.0.total_cmp(&a.0));
            candidates.truncate(self.population.div_ceil(4));
            for at in 0..FEATURES {
                let elite = || candidates.iter().map(|(_, weights)| weights[at]);
                // Measuring the spread around the previous mean keeps the search wide while the mean still moves.
                let variance =
                    elite().map(|weight| (weight - mean[at]).powi(2)).sum::<f32>() / elite().len() as f32;
                deviation[at] = variance.sqrt().max(DEVIATION_MIN);
                mean[at] = elite().sum::<f32>() / elite().len() as f32;
            }
        }
        Weights(normalised(mean).map(|weight| (weight * 1000.0).round() / 1000.0))
    }
}

/// The ranking does not depend on the length of the vector. A fixed length gives the actor's bound a fixed meaning.
fn normalised(weights: [f32; FEATURES]) -> [f32; FEATURES] {
    let length = weights.iter().map(|weight| weight * weight).sum::<f32>().sqrt();
    weights.map(|weight| weight * LENGTH / length)
}

const LENGTH: f32 = 3.0;
const DEVIATION_MIN: f32 = 0.1;
