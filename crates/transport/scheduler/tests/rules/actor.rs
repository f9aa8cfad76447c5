//! Tests of the actor's fallbacks, and of the guards that hold for every model.

use std::collections::BTreeMap;

use dwcp_inference::allocator::{Model, Observation, SHIPPED};
use dwcp_inference::gate::Fallback;
use dwcp_inference::model::{Card, ModelError, ModelFile};
use dwcp_scheduler::Priority::{High, Normal};
use dwcp_scheduler::{FACTOR_MIN, Measurement, PathYield};

use crate::queues::{due, job, promised};

fn shipped_file() -> ModelFile {
    ModelFile::parse(SHIPPED).unwrap()
}

/// The shipped model with every value of its layers replaced.
pub(crate) fn altered(change: impl Fn(usize, f32) -> f32) -> Model {
    let file = shipped_file();
    let mut tensors = file.tensors().clone();
    for (_, tensor) in tensors.iter_mut().filter(|(name, _)| *name != "base") {
        tensor.values.iter_mut().enumerate().for_each(|(at, value)| *value = change(at, *value));
    }
    Model::from_file(&ModelFile::new(file.card(), &tensors).unwrap()).unwrap()
}

fn queued(rate: f64) -> Measurement {
    Measurement { rate, queue_delay_s: 0.02, loss: 0.0 }
}

/// A path whose rate has fallen from `peak_rate` to half of it.
fn contended(peak_rate: f64) -> PathYield {
    let mut path = PathYield::default();
    path.handle_measurement(queued(peak_rate), 0.0);
    path.handle_measurement(queued(peak_rate / 2.0), 0.0);
    path
}

fn observation(scale: f64) -> Observation {
    let jobs = [due(job(0, High, 3e3 * scale), 90.0), due(job(0, Normal, 5e3 * scale), 200.0)];
    contended(100.0 * scale).observe(&jobs).unwrap()
}

#[test]
fn the_inputs_are_the_same_on_links_of_any_rate() {
    assert_eq!(observation(1024.0), observation(1.0));
}

#[test]
fn a_cap_has_a_floor_and_does_not_lower_itself() {
    let mut path = contended(100.0);
    for _ in 0..1000 {
        path.set_factor(f64::NEG_INFINITY);
        path.handle_measurement(queued(path.cap().unwrap()), 5.0);
    }
    assert_eq!(path.cap(), Some(FACTOR_MIN * 100.0));
    path.set_factor(f64::NAN);
    assert_eq!(path.cap(), None);
}

#[test]
fn a_path_does_not_yield_once_its_promise_needs_half_of_its_share() {
    let may_yield = |job| contended(100.0).observe(&[job]).is_some();
    assert!(may_yield(promised(job(0, Normal, 2_400.0), 110.0)));
    assert!(!may_yield(promised(job(0, Normal, 2_600.0), 110.0)));
    assert!(!may_yield(promised(job(0, Normal, 1.0), 9.0)));
    assert!(may_yield(due(job(0, Normal, 2_600.0), 110.0)));
}

#[test]
fn overflow_and_an_input_out_of_range_fall_back() {
    let overflowing = altered(|at, _| if at.is_multiple_of(3) { -f32::MAX } else { f32::MAX });
    assert_eq!(overflowing.factor(&observation(1.0)), Err(Fallback::NotFinite));
    assert_eq!(altered(|_, value| value).factor(&observation(1.0).map(|_| 10.0)), Err(Fallback::OutOfRange));
}

#[test]
fn a_model_of_release_0_2_loads_and_never_yields() {
    let card = Card { schema: 1, ..shipped_file().card().clone() };
    let model = Model::from_file(&ModelFile::new(&card, &BTreeMap::new()).unwrap()).unwrap();
    assert!(model.is_obsolete() && !altered(|_, value| value).is_obsolete());
    assert_eq!(model.factor(&observation(1.0)), Ok(1.0));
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
