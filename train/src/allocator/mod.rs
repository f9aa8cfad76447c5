//! Trains the allocator: a cross-entropy search for the index weights, then MADDPG from several seeds.

mod budget;
mod cem;
mod experience;
mod maddpg;
mod networks;
mod run;
mod scenarios;
mod split;
#[cfg(test)]
mod tests;

use anyhow::{Context, Result};
use budget::Budget;
use cem::Search;
use dwcp_evaluate::allocator::Corpus;
use dwcp_evaluate::traces::{self, Traces};
use dwcp_learn::allocator::simulator::Policy;
use dwcp_learn::allocator::{Model, Rule, Weights};
use dwcp_learn::model::{Card, ModelFile};
use rand::{SeedableRng, rngs::StdRng};
use run::{Run, Schedule};
use split::Split;

use crate::request::{Request, Trained, Validation};

/// Trains on the capacity traces and arrivals in `request.data`.
pub(crate) fn train(request: &Request) -> Result<Trained> {
    let budget = Budget::new(request.budget);
    let mut all = Traces::default();
    for path in &request.data {
        all.traces.extend(traces::load(path)?.traces);
    }
    let (corpus, _) = Corpus::select(all)?;
    train_on(&Split::new(&corpus)?, request, &FULL, budget)
}

/// The size of every stage.
struct Effort {
    search: Search,
    schedule: Schedule,
    seeds: u64,
    /// The number of validation scenarios, and of test scenarios.
    scenarios: usize,
}

const FULL: Effort = Effort {
    search: Search { start: cem::START, generations: 22, population: 40, scenarios: 42 },
    schedule: Schedule { rounds: 150, warm_up_rounds: 50, rounds_per_checkpoint: 40, steps_per_round: 36 },
    seeds: 5,
    scenarios: 96,
};

fn train_on(split: &Split, request: &Request, effort: &Effort, budget: Budget) -> Result<Trained> {
    let present =
        request.present.as_ref().map(Model::from_file).transpose().context("cannot use --present")?;
    let mut rng = StdRng::seed_from_u64(request.seed);
    let validation = scenarios::draw_many(&split.validation, effort.scenarios, &mut rng);
    let test = scenarios::draw_many(&split.test, effort.scenarios, &mut rng);
    let fixed = |weights| Policy::Fixed(Rule::Index(weights));

    let searched = effort.search.run(&split.training, &mut rng, budget.part(0.2));
    let [searched_score, heuristic_score] =
        [searched, Weights::HEURISTIC].map(|weights| scenarios::score(&validation, fixed(weights)));
    eprintln!(
        "search: {searched_score:.4} of deadlines met with {:?}; heuristic: {heuristic_score:.4}",
        searched.0
    );
    let base = if searched_score > heuristic_score { searched } else { Weights::HEURISTIC };

    let run = Run { schedule: effort.schedule, base, training: &split.training, validation: &validation };
    // A short budget is better spent on one complete run than on five that end during the warm-up.
    let mut best = run.train(request.seed, budget.part(0.9))?;
    let mut scores = vec![(format!("validation.seed_{}", request.seed), best.score)];
    for seed in (1..effort.seeds).map(|n| request.seed.wrapping_add(n)).take_while(|_| !budget.is_spent()) {
        let checkpoint = run.train(seed, budget)?;
        scores.push((format!("validation.seed_{seed}"), checkpoint.score));
        if checkpoint.score > best.score {
            best = checkpoint;
        }
    }

    // The test scenarios played no part in choosing the checkpoint, so this comparison is not biased towards the new
    // model.
    let candidate = scenarios::score(&test, Policy::Learned(&Model::from_file(&best.file)?));
    let heuristic = scenarios::score(&test, fixed(Weights::HEURISTIC));
    scores.extend([
        ("validation.heuristic".to_owned(), heuristic_score),
        ("model.deadlines_met".to_owned(), candidate),
        ("heuristic.deadlines_met".to_owned(), heuristic),
    ]);
    let card = Card {
        seed: request.seed,
        parent: request.present.as_ref().map(ModelFile::id),
        data: request.sources.clone(),
        scores: scores.into_iter().collect(),
        ..best.file.card().clone()
    };
    let validation = Validation {
        loss: "deadlines_missed",
        candidate: 1.0 - candidate,
        heuristic: 1.0 - heuristic,
        present: present.map(|model| 1.0 - scenarios::score(&test, Policy::Learned(&model))),
    };
    Ok(Trained { model: ModelFile::new(&card, best.file.tensors())?, validation })
}
