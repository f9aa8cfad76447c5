//! Tests of the actor's fallbacks, and of its file.

use std::collections::BTreeMap;

use dwcp_inference::allocator::{Model, OBSERVATIONS, SHIPPED};
use dwcp_inference::gate::Fallback;
use dwcp_inference::model::{Card, ModelError, ModelFile};

fn shipped_file() -> ModelFile {
    ModelFile::parse(SHIPPED).unwrap()
}

/// The shipped model with every value of its layers replaced.
fn altered(change: impl Fn(usize, f32) -> f32) -> Model {
    let file = shipped_file();
    let mut tensors = file.tensors().clone();
    for (_, tensor) in tensors.iter_mut().filter(|(name, _)| *name != "base") {
        tensor.values.iter_mut().enumerate().for_each(|(at, value)| *value = change(at, *value));
    }
    Model::from_file(&ModelFile::new(file.card(), &tensors).unwrap()).unwrap()
}

#[test]
fn overflow_and_an_input_out_of_range_fall_back() {
    let overflowing = altered(|at, _| if at.is_multiple_of(3) { -f32::MAX } else { f32::MAX });
    assert_eq!(overflowing.factor(&[0.5; OBSERVATIONS]), Err(Fallback::NotFinite));
    assert_eq!(altered(|_, value| value).factor(&[10.0; OBSERVATIONS]), Err(Fallback::OutOfRange));
}

#[test]
fn the_models_of_earlier_releases_load_as_obsolete() {
    for schema in [1, 2] {
        let card = Card { schema, ..shipped_file().card().clone() };
        assert!(Model::from_file(&ModelFile::new(&card, &BTreeMap::new()).unwrap()).unwrap().is_obsolete());
    }
    assert!(!altered(|_, value| value).is_obsolete());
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
