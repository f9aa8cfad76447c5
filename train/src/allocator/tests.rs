//! Tests of the allocator's training, on generated traces.

use burn::tensor::Device;
use dwcp_evaluate::allocator::CapacityTrace;
use dwcp_inference::allocator::{ACTIONS, OBSERVATIONS, Observation};
use rand::RngExt;

use super::experience::Batch;
use super::maddpg::Learner;
use super::networks::{export, matrix};
use super::*;

fn corpus(steps: usize) -> Corpus {
    let mut rng = StdRng::seed_from_u64(1);
    let rates = (0..steps).map(|_| rng.random_range(0.5..1.5)).collect();
    Corpus { capacities: vec![CapacityTrace::new("trace", rates).unwrap()], gaps_s: Vec::new() }
}

fn to_model(learner: &Learner) -> Model {
    Model::from_file(&ModelFile::new(&run::card(1), &learner.actor().tensors(&cem::START)).unwrap()).unwrap()
}

/// The reward is the negative of the action, so the best actor is known.
#[test]
fn maddpg_finds_the_rewarded_action_and_inference_agrees_with_burn() {
    const ROWS: usize = 24;
    let mut rng = StdRng::seed_from_u64(1);
    let mut learner = Learner::new(&mut rng);
    let observation: Observation = std::array::from_fn(|_| rng.random());
    assert_eq!(to_model(&learner).action(&observation), [0.0; ACTIONS]);
    for step in 0..120 {
        let actions: Vec<f32> = (0..ROWS * ACTIONS).map(|_| rng.random_range(-1.0..1.0)).collect();
        let batch = Batch {
            sites: 3,
            observations: observation.repeat(ROWS),
            returns: actions.chunks(ACTIONS).map(|action| -action[0]).collect(),
            actions,
            later_observations: observation.repeat(ROWS),
            discounts: vec![0.0; ROWS],
        };
        learner.update_critics(&batch, &mut rng);
        if step >= 80 {
            learner.update_actor(&batch);
            learner.update_targets();
        }
    }
    let model = to_model(&learner);
    let action = model.action(&observation);
    assert!(action[0] < -0.1, "{action:?}");
    for _ in 0..20 {
        let observation: Observation = std::array::from_fn(|_| rng.random_range(0.0..3.0));
        let input = matrix(observation.to_vec(), OBSERVATIONS, &Device::flex().autodiff());
        let expected = export(&learner.actor().forward(input)).values;
        assert!(model.action(&observation).iter().zip(expected).all(|(a, b)| (a - b).abs() < 1e-5));
    }
}

/// The objective is synthetic, because a few simulated scenarios cannot tell a better rule from noise. `dwcp-evaluate`
/// tests the shipped rule in the simulator.
#[test]
fn the_search_approaches_a_known_optimum() {
    let distance = |rule: YieldRule| rule.0.iter().map(|weight| (weight + 0.3).powi(2)).sum::<f32>().sqrt();
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let found = FULL.search.maximise(&mut rng, Budget::new(None), |_| |rule| -f64::from(distance(rule)));
        assert!(distance(found) < distance(cem::START) * 0.75, "seed {seed}: {:?}", found.0);
    }
}

#[test]
fn training_on_one_trace_is_reproducible_and_stops_at_its_budget() {
    let split = Split::new(&corpus(400)).unwrap();
    let request = Request { data: Vec::new(), sources: Vec::new(), seed: 3, budget: None, present: None };
    let mut effort = Effort {
        search: Search { start: cem::START, generations: 1, population: 2, scenarios: 1 },
        schedule: Schedule { rounds: 1, warm_up_rounds: 0, rounds_per_checkpoint: 1, steps_per_round: 2 },
        seeds: 1,
        validation_scenarios: 1,
        test_scenarios: 1,
    };
    let run = |effort: &Effort, limit| train_on(&split, &request, effort, Budget::new(limit)).unwrap().model;
    assert_eq!(run(&effort, None).id(), run(&effort, None).id());
    (effort.search.generations, effort.schedule.rounds, effort.seeds) = (usize::MAX, usize::MAX, u64::MAX);
    assert!(Model::from_file(&run(&effort, Some(std::time::Duration::ZERO))).is_ok());
}

#[test]
fn too_little_data_is_refused_with_the_amount_needed() {
    let error = Split::new(&corpus(60)).err().unwrap().to_string();
    assert!(error.contains("at least 30 minutes") && error.contains("found 10 minutes"), "{error}");
}
