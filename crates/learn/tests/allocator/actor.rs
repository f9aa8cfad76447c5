//! Tests of the actor's bounds and fallbacks.

use dwcp_learn::allocator::Priority::{High, Normal};
use dwcp_learn::allocator::{ACTION_BOUND, Model, Queue, SHIPPED, Weights};
use dwcp_learn::gate::Fallback;
use dwcp_learn::model::{ModelError, ModelFile};

use crate::queues::{due, job, queue};

fn shipped_file() -> ModelFile {
    ModelFile::parse(SHIPPED).unwrap()
}

/// The shipped model with every value of its layers replaced.
pub(crate) fn altered(change: impl Fn(usize, f32) -> f32) -> Model {
    let (file, mut tensors) = (shipped_file(), shipped_file().tensors().clone());
    for (_, tensor) in tensors.iter_mut().filter(|(name, _)| *name != "base") {
        tensor.values.iter_mut().enumerate().for_each(|(at, value)| *value = change(at, *value));
    }
    Model::from_file(&ModelFile::new(file.card(), &tensors).unwrap()).unwrap()
}

fn two_jobs(scale: f64) -> Queue {
    let jobs = vec![due(job(0, High, 3e3 * scale), 90.0), due(job(0, Normal, 5e3 * scale), 200.0)];
    queue(100.0 * scale, &[200.0 * scale], jobs)
}

#[test]
fn the_shipped_model_decides_alike_on_links_of_any_rate() {
    let model = Model::from_file(&shipped_file()).unwrap();
    assert_eq!(model.weights(&two_jobs(1024.0)).unwrap(), model.weights(&two_jobs(1.0)).unwrap());
}

#[test]
fn a_saturated_actor_stays_within_its_bound_of_the_heuristic() {
    let weights = altered(|_, _| 50.0).weights(&two_jobs(1.0)).unwrap();
    assert_eq!(weights.0, Weights::HEURISTIC.0.map(|weight| weight + ACTION_BOUND));
}

#[test]
fn overflow_and_a_tenfold_queue_fall_back() {
    let overflowing = altered(|at, _| if at.is_multiple_of(3) { -f32::MAX } else { f32::MAX });
    assert_eq!(overflowing.weights(&two_jobs(1.0)), Err(Fallback::NotFinite));
    let mut crowded = two_jobs(1.0);
    crowded.jobs = crowded.jobs.repeat(100);
    assert_eq!(Model::from_file(&shipped_file()).unwrap().weights(&crowded), Err(Fallback::OutOfRange));
}

#[test]
fn a_missing_tensor_or_range_is_rejected() {
    let file = shipped_file();
    let is_rejected = |file: ModelFile| matches!(Model::from_file(&file), Err(ModelError::Structure(_)));
    for name in file.tensors().keys() {
        let mut tensors = file.tensors().clone();
        tensors.remove(name);
        assert!(is_rejected(ModelFile::new(file.card(), &tensors).unwrap()), "{name}");
    }
    let mut card = file.card().clone();
    card.feature_ranges.pop();
    assert!(is_rejected(ModelFile::new(&card, file.tensors()).unwrap()));
}
