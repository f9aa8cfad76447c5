//! Searches for the coefficients of the linear yield rule with the cross-entropy method (CEM).

use dwcp_evaluate::allocator::Corpus;
use dwcp_inference::allocator::{COEFFICIENTS, YieldRule};
use dwcp_scheduler::simulator::Policy;
use rand::{RngExt, rngs::StdRng};
use rand_distr::StandardNormal;

use super::budget::Budget;
use super::scenarios;

/// The size of a search.
#[derive(Clone, Copy)]
pub(super) struct Search {
    pub(super) start: YieldRule,
    pub(super) generations: usize,
    pub(super) population: usize,
    /// All candidates of a generation run on the same new scenarios, so that their scores are paired.
    pub(super) scenarios: usize,
}

/// The rule from which the search starts.
pub(super) const START: YieldRule = YieldRule::HEURISTIC;

impl Search {
    /// Searches for the rule with the highest score.
    pub(super) fn run(&self, corpus: &Corpus, rng: &mut StdRng, budget: Budget) -> YieldRule {
        self.maximise(rng, budget, |rng| {
            let scenarios = scenarios::draw_many(corpus, self.scenarios, rng);
            move |rule| scenarios::score(&scenarios, Policy::Searched(rule))
        })
    }

    /// Fits a diagonal Gaussian to the best quarter of each generation, and returns its last mean. Each generation draws
    /// the function that scores its candidates.
    pub(super) fn maximise<Objective: Fn(YieldRule) -> f64>(
        &self,
        rng: &mut StdRng,
        budget: Budget,
        draw_objective: impl Fn(&mut StdRng) -> Objective,
    ) -> YieldRule {
        let mut mean = self.start.0;
        let mut deviation = [DEVIATION; COEFFICIENTS];
        for _ in 0..self.generations {
            let objective = draw_objective(rng);
            let scored = |_| {
                let noise: [f32; COEFFICIENTS] = std::array::from_fn(|_| rng.sample(StandardNormal));
                let weights = std::array::from_fn(|at| mean[at] + deviation[at] * noise[at]);
                (objective(YieldRule(weights)), weights)
            };
            let mut candidates: Vec<_> =
                (0..self.population).take_while(|_| !budget.is_spent()).map(scored).collect();
            if candidates.len() < self.population {
                break;
            }
            candidates.sort_by(|a, b| b.0.total_cmp(&a.0));
            candidates.truncate(self.population.div_ceil(4));
            for at in 0..COEFFICIENTS {
                let elite = || candidates.iter().map(|(_, weights)| weights[at]);
                // Measuring the spread around the previous mean keeps the search wide while the mean still moves.
                let variance =
                    elite().map(|weight| (weight - mean[at]).powi(2)).sum::<f32>() / elite().len() as f32;
                deviation[at] = variance.sqrt().max(DEVIATION_MIN);
                mean[at] = elite().sum::<f32>() / elite().len() as f32;
            }
        }
        YieldRule(mean.map(|weight| (weight * 1000.0).round() / 1000.0))
    }
}

/// The factor is the sum of all terms and is bounded by 1, so larger steps would give only its bounds.
const DEVIATION: f32 = 0.3;
const DEVIATION_MIN: f32 = 0.03;
