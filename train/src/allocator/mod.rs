//! Trains the allocator: a cross-entropy search for a linear yield rule, then MADDPG from several seeds.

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

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use budget::Budget;
use cem::Search;
use dwcp_evaluate::allocator::Corpus;
use dwcp_evaluate::traces::{self, Traces};
use dwcp_inference::allocator::{Model, YieldRule};
use dwcp_inference::model::{Card, ModelFile};
use dwcp_scheduler::simulator::Policy;
use rand::{SeedableRng, rngs::StdRng};
use run::{Checkpoint, Run, Schedule};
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
    validation_scenarios: usize,
    test_scenarios: usize,
}

const FULL: Effort = Effort {
    search: Search { start: cem::START, generations: 10, population: 16, scenarios: 18 },
    schedule: Schedule { rounds: 120, warm_up_rounds: 40, rounds_per_checkpoint: 20, steps_per_round: 18 },
    seeds: 3,
    validation_scenarios: 150,
    test_scenarios: 300,
};

fn train_on(split: &Split, request: &Request, effort: &Effort, budget: Budget) -> Result<Trained> {
    let present =
        request.present.as_ref().map(Model::from_file).transpose().context("cannot use --present")?;
    let mut rng = StdRng::seed_from_u64(request.seed);
    let validation = scenarios::draw_many(&split.validation, effort.validation_scenarios, &mut rng);
    // The test scenarios play no part in choosing the rule or the checkpoint, so their scores are not biased.
    let test = scenarios::draw_many(&split.test, effort.test_scenarios, &mut rng);

    let searched = effort.search.run(&split.training, &mut rng, budget.part(0.3));
    // A search on little data can end below the rules that need none.
    let scored = [cem::START, YieldRule::PLANNED, YieldRule::PROPORTIONAL, searched].map(|rule| {
        let score = scenarios::score(&validation, Policy::Searched(rule));
        eprintln!("rule {:?}: score {score:.4}", rule.0);
        (score, rule)
    });
    let (rule_score, base) = scored.into_iter().fold(scored[0], |a, b| if b.0 > a.0 { b } else { a });
    let mut scores = BTreeMap::from([("validation.searched_rule".to_owned(), rule_score)]);

    let run = Run { schedule: effort.schedule, base, training: &split.training, validation: &validation };
    let mut train_seed = |seed: u64, budget: Budget| -> Result<(Checkpoint, f64)> {
        let checkpoint = run.train(seed, budget)?;
        let test_score =
            scenarios::deadlines_met(&test, Policy::Learned(&Model::from_file(&checkpoint.file)?));
        scores.insert(format!("validation.seed_{seed}"), checkpoint.score);
        scores.insert(format!("test.seed_{seed}"), test_score);
        Ok((checkpoint, test_score))
    };
    // A short budget is better spent on one complete run than on several that end during the warm-up.
    let mut best = train_seed(request.seed, budget.part(0.9))?;
    for seed in (1..effort.seeds).map(|n| request.seed.wrapping_add(n)).take_while(|_| !budget.is_spent()) {
        let other = train_seed(seed, budget)?;
        if other.0.score > best.0.score {
            best = other;
        }
    }

    let (checkpoint, candidate) = best;
    let heuristic = scenarios::deadlines_met(&test, Policy::HEURISTIC);
    scores.extend([
        ("model.deadlines_met".to_owned(), candidate),
        ("searched_rule.deadlines_met".to_owned(), scenarios::deadlines_met(&test, Policy::Searched(base))),
        ("no_yielding.deadlines_met".to_owned(), scenarios::deadlines_met(&test, Policy::ALONE)),
    ]);
    let card = Card {
        seed: request.seed,
        parent: request.present.as_ref().map(ModelFile::id),
        data: request.sources.clone(),
        scores,
        ..checkpoint.file.card().clone()
    };
    let validation = Validation {
        loss: "deadlines_missed",
        candidate: 1.0 - candidate,
        heuristic: 1.0 - heuristic,
        present: present.map(|model| 1.0 - scenarios::deadlines_met(&test, Policy::Learned(&model))),
    };
    Ok(Trained { model: ModelFile::new(&card, checkpoint.file.tensors())?, validation })
}
