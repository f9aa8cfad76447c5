//! The compression selector's model file, and the scoring and logging of the workers' trials.
//!
//! The tree walk is in `dwcp_compression::selector`, because the dataplane runs it and does not link this crate. A file has three
//! tensors for each of `size` and `time`: `features` and `thresholds` of shape `[ensembles, trees, 2^depth - 1]`, and
//! `leaves` of shape `[ensembles, trees, 2^depth]`.
pub mod log;

use std::{collections::BTreeMap, sync::Arc};

use dwcp_compression::selector::{
    Abstention, ENSEMBLES, FEATURE_NAMES, Forest, ForestError, ForestParts, Trees,
};

use crate::{
    gate::{Fallback, Mode},
    model::{Component, FeatureRange, ModelError, ModelFile, Tensor},
};

/// The version of the features, the candidates, the reference speeds and the tensor layout.
pub const SCHEMA: u32 = 1;
/// The model file that is built into the programs.
pub const SHIPPED: &[u8] = include_bytes!("../../models/compression.safetensors");

/// A checked model.
#[derive(Debug, Clone, PartialEq)]
pub struct Model {
    forest: Arc<Forest>,
    /// The forest that runs in `auto` mode.
    auto_forest: Arc<Forest>,
}

impl Model {
    /// Checks an untrusted file.
    ///
    /// # Errors
    /// If the file is for another component or schema, or its trees are not a valid forest.
    pub fn from_file(file: &ModelFile) -> Result<Self, ModelError> {
        file.require(Component::Compression, SCHEMA)?;
        let ranges = &file.card().feature_ranges;
        if !ranges.iter().map(|range| range.name.as_str()).eq(FEATURE_NAMES) {
            return Err(ModelError::Structure(format!("the card must list the features {FEATURE_NAMES:?}")));
        }
        let parts = ForestParts {
            lowest: std::array::from_fn(|index| ranges[index].min),
            highest: std::array::from_fn(|index| ranges[index].max),
            size: read_trees(file, "size")?,
            time: read_trees(file, "time")?,
            skips_repetitive_text: false,
        };
        let forest = Arc::new(Forest::new(parts).map_err(invalid)?);
        // The built-in model acts before the node has scored it, so it keeps to the data on which it was no worse than
        // the heuristic (docs/models/compression.md).
        let auto_forest = if file.bytes() == SHIPPED {
            Arc::new(forest.without_repetitive_text())
        } else {
            Arc::clone(&forest)
        };
        Ok(Self { forest, auto_forest })
    }

    /// The trees.
    pub fn forest(&self) -> &Arc<Forest> {
        &self.forest
    }

    /// The trees as they run in `mode`.
    pub fn forest_in(&self, mode: Mode) -> &Arc<Forest> {
        if mode == Mode::Auto { &self.auto_forest } else { &self.forest }
    }
}

/// The feature ranges of a forest, for its card.
pub fn feature_ranges(parts: &ForestParts) -> Vec<FeatureRange> {
    let range = |index: usize| FeatureRange {
        name: FEATURE_NAMES[index].to_owned(),
        min: parts.lowest[index],
        max: parts.highest[index],
    };
    (0..FEATURE_NAMES.len()).map(range).collect()
}

/// The tensors of a forest.
pub fn tensors(parts: &ForestParts) -> BTreeMap<String, Tensor> {
    let mut tensors = BTreeMap::new();
    for (prefix, trees) in [("size", &parts.size), ("time", &parts.time)] {
        let leaves = 1 << trees.depth;
        for (name, nodes, values) in [
            ("features", leaves - 1, trees.features.iter().copied().map(f32::from).collect()),
            ("thresholds", leaves - 1, trees.thresholds.clone()),
            ("leaves", leaves, trees.leaves.clone()),
        ] {
            let shape = vec![ENSEMBLES, trees.count, nodes];
            tensors.insert(format!("{prefix}.{name}"), Tensor { shape, values });
        }
    }
    tensors
}

impl From<Abstention> for Fallback {
    fn from(abstention: Abstention) -> Self {
        match abstention {
            Abstention::Missing => Self::Missing,
            Abstention::OutOfRange => Self::OutOfRange,
            Abstention::NotFinite => Self::NotFinite,
        }
    }
}

fn read_trees(file: &ModelFile, prefix: &str) -> Result<Trees, ModelError> {
    let leaves = file.tensor(&format!("{prefix}.leaves"))?;
    let [ENSEMBLES, count, width] = leaves.shape[..] else { return Err(invalid(ForestError::Shape)) };
    if !width.is_power_of_two() {
        return Err(invalid(ForestError::Shape));
    }
    let inner = |name| file.values(&format!("{prefix}.{name}"), &[ENSEMBLES, count, width - 1]);
    let index = |value: &f32| Some(*value as u8).filter(|index| f32::from(*index) == *value);
    let features: Option<Vec<u8>> = inner("features")?.iter().map(index).collect();
    Ok(Trees {
        count,
        depth: width.ilog2() as usize,
        features: features.ok_or_else(|| invalid(ForestError::Feature))?,
        thresholds: inner("thresholds")?.to_vec(),
        leaves: leaves.values.clone(),
    })
}

fn invalid(error: ForestError) -> ModelError {
    ModelError::Structure(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Card;

    fn load(change: impl FnOnce(&mut Card, &mut BTreeMap<String, Tensor>)) -> Result<Model, ModelError> {
        let shipped = ModelFile::parse(SHIPPED).unwrap();
        let (mut card, mut tensors) = (shipped.card().clone(), shipped.tensors().clone());
        change(&mut card, &mut tensors);
        Model::from_file(&ModelFile::new(&card, &tensors).unwrap())
    }

    #[test]
    fn the_shipped_model_loads_and_converts_back() {
        let (file, model) = (ModelFile::parse(SHIPPED).unwrap(), load(|_, _| ()).unwrap());
        assert_eq!(&tensors(model.forest().parts()), file.tensors());
        assert_eq!(feature_ranges(model.forest().parts()), file.card().feature_ranges);
    }

    #[test]
    fn invalid_structures_are_rejected() {
        let is_invalid = |result| matches!(result, Err(ModelError::Structure(_)));
        for index in [-1.0, 0.5, 12.0, 256.0] {
            assert!(is_invalid(load(
                |_, tensors| tensors.get_mut("size.features").unwrap().values[0] = index
            )));
        }
        for shape in [vec![0], vec![ENSEMBLES, 0, 0], vec![ENSEMBLES, 0, 1 << 20], vec![ENSEMBLES, 0, 3]] {
            let empty = Tensor { shape, values: Vec::new() };
            assert!(is_invalid(load(|_, tensors| drop(tensors.insert("time.leaves".into(), empty)))));
        }
        assert!(is_invalid(load(|_, tensors| drop(tensors.remove("size.thresholds")))));
        assert!(is_invalid(load(|card, _| card.feature_ranges.truncate(3))));
        assert!(matches!(load(|card, _| card.schema += 1), Err(ModelError::Schema { .. })));
    }
}
