//! Loads a model for whichever component its card names, and lists the models that are built into the programs.
use std::sync::Arc;

use crate::gate::Prior;
use crate::model::{Component, ModelError, ModelFile};
use crate::{allocator, predictor, selector};

/// A model that has passed all checks, and the file that it came from.
#[derive(Debug)]
pub struct Loaded<M> {
    /// The file.
    pub file: ModelFile,
    /// The component's form of the model.
    pub model: M,
}

/// A checked model of any component.
#[derive(Debug, Clone)]
pub enum AnyModel {
    /// The compression selector's trees.
    Compression(Arc<Loaded<selector::Model>>),
    /// The predictor's LSTM.
    Predictor(Arc<Loaded<predictor::Model>>),
    /// The allocator's actor.
    Allocator(Arc<Loaded<allocator::Model>>),
}

impl AnyModel {
    /// Checks a model file.
    ///
    /// # Errors
    /// If the file or its component rejects the model.
    pub fn load(bytes: &[u8]) -> Result<Self, ModelError> {
        let file = ModelFile::parse(bytes)?;
        Self::from_file(file.card().component, file)
    }

    /// Checks a model file that must be for `component`.
    ///
    /// # Errors
    /// As [`Self::load`], or if the model is for another component.
    pub fn load_for(component: Component, bytes: &[u8]) -> Result<Self, ModelError> {
        Self::from_file(component, ModelFile::parse(bytes)?)
    }

    /// The built-in model of `component`.
    ///
    /// # Errors
    /// If the program was built with an invalid model.
    pub fn shipped(component: Component) -> Result<Self, ModelError> {
        let bytes = match component {
            Component::Compression => selector::SHIPPED,
            Component::Predictor => predictor::SHIPPED,
            Component::Allocator => allocator::SHIPPED,
        };
        Self::load_for(component, bytes)
    }

    /// The model's file.
    pub fn file(&self) -> &ModelFile {
        match self {
            Self::Compression(loaded) => &loaded.file,
            Self::Predictor(loaded) => &loaded.file,
            Self::Allocator(loaded) => &loaded.file,
        }
    }

    /// The component that runs the model.
    pub fn component(&self) -> Component {
        self.file().card().component
    }

    /// Whether the model was trained for a decision that this version no longer makes. It is valid, but never acts.
    pub fn is_obsolete(&self) -> bool {
        matches!(self, Self::Allocator(loaded) if loaded.model.is_obsolete())
    }

    fn from_file(component: Component, file: ModelFile) -> Result<Self, ModelError> {
        Ok(match component {
            Component::Compression => {
                Self::Compression(Arc::new(Loaded { model: selector::Model::from_file(&file)?, file }))
            }
            Component::Predictor => {
                Self::Predictor(Arc::new(Loaded { model: predictor::Model::from_file(&file)?, file }))
            }
            Component::Allocator => {
                Self::Allocator(Arc::new(Loaded { model: allocator::Model::from_file(&file)?, file }))
            }
        })
    }
}

/// What is known about the model in `file` before a node has scored it. The cards in docs/models have the evidence.
pub fn prior(file: &ModelFile) -> Prior {
    let is_trusted = [selector::SHIPPED, predictor::SHIPPED, allocator::SHIPPED].contains(&file.bytes());
    if is_trusted { Prior::Trusted } else { Prior::Unproven }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::encode;

    #[test]
    fn a_shipped_model_loads_only_for_its_own_component() {
        for component in Component::ALL {
            let model = AnyModel::shipped(component).unwrap();
            assert_eq!(AnyModel::load(model.file().bytes()).unwrap().component(), component);
            for other in Component::ALL.into_iter().filter(|other| *other != component) {
                let error = AnyModel::load_for(other, model.file().bytes()).unwrap_err();
                assert_eq!(error, ModelError::Component { expected: other, found: component });
            }
        }
    }

    #[test]
    fn a_nan_or_a_missing_tensor_is_rejected_despite_a_correct_hash() {
        for component in Component::ALL {
            let model = AnyModel::shipped(component).unwrap();
            let (card, tensors) = (model.file().card(), model.file().tensors());
            for (name, _) in tensors.iter().filter(|(_, tensor)| !tensor.values.is_empty()) {
                let mut changed = tensors.clone();
                changed.get_mut(name).unwrap().values[0] = f32::NAN;
                let error = AnyModel::load(&encode(card, &changed).unwrap()).unwrap_err();
                assert_eq!(error, ModelError::NotFinite(name.clone()));
                changed.remove(name);
                assert!(AnyModel::load(&encode(card, &changed).unwrap()).is_err(), "{component} {name}");
            }
        }
    }
}
