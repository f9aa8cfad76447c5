//! Tests of the model file.
use super::*;

fn card() -> Card {
    Card {
        component: Component::Predictor,
        schema: 1,
        seed: 7,
        parent: None,
        feature_ranges: vec![FeatureRange { name: "rate".into(), min: -1.0, max: 1.0 }],
        data: vec![DataSource { name: "generated".into(), licence: "Apache-2.0".into() }],
        scores: BTreeMap::from([("model.wape".into(), 0.1 + 0.2)]),
    }
}

fn tensors(values: Vec<f32>) -> BTreeMap<String, Tensor> {
    BTreeMap::from([
        ("weight".to_owned(), Tensor { shape: vec![values.len()], values }),
        ("bias".to_owned(), Tensor { shape: vec![1, 2], values: vec![0.5, -0.5] }),
    ])
}

#[test]
fn a_file_is_reproducible_and_reads_back() {
    let file = ModelFile::new(&card(), &tensors(vec![1.0, 2.0])).unwrap();
    assert_eq!(file.bytes(), ModelFile::new(&card(), &tensors(vec![1.0, 2.0])).unwrap().bytes());
    assert_eq!(ModelFile::parse(file.bytes()).unwrap(), file);
    assert_eq!(file.values("weight", &[2]).unwrap(), [1.0, 2.0]);
    assert!(matches!(file.values("weight", &[1, 2]), Err(ModelError::Structure(_))));
    assert_ne!(file.id(), ModelFile::new(&card(), &tensors(vec![1.0, 2.5])).unwrap().id());
}

#[test]
fn a_flipped_bit_or_a_truncation_is_rejected() {
    let file = ModelFile::new(&card(), &tensors(vec![1.0, 2.0])).unwrap();
    for offset in 0..file.bytes().len() {
        let mut bytes = file.bytes().to_vec();
        bytes[offset] ^= 4;
        assert!(ModelFile::parse(&bytes).is_err(), "bit flipped at {offset}");
        assert!(ModelFile::parse(&file.bytes()[..offset]).is_err(), "truncated at {offset}");
    }
}

#[test]
fn invalid_content_is_rejected_although_its_hash_is_correct() {
    let parse = |card: &Card, values| ModelFile::parse(&encode(card, &tensors(values)).unwrap()).unwrap_err();
    assert_eq!(parse(&card(), vec![f32::NAN]), ModelError::NotFinite("weight".into()));
    assert_eq!(parse(&card(), vec![0.0; MODEL_BYTES_MAX / 4]), ModelError::TooLarge);
    let escape = Card { parent: Some("\x1b[2J".into()), ..card() };
    assert!(matches!(parse(&escape, vec![1.0]), ModelError::Card(_)));
}

#[test]
fn another_component_or_schema_is_named() {
    let file = ModelFile::new(&card(), &tensors(vec![1.0])).unwrap();
    assert_eq!(file.require(Component::Predictor, 1), Ok(()));
    assert!(matches!(file.require(Component::Allocator, 1), Err(ModelError::Component { .. })));
    assert_eq!(file.require(Component::Predictor, 2), Err(ModelError::Schema { expected: 2, found: 1 }));
}
