//! The model file: one safetensors file with `f32` tensors, a [`Card`] and a BLAKE3 hash of both.
//!
//! The file is untrusted. This module checks its size, its hash and that every value is finite. Each component then
//! checks the shapes and the structure that it needs.
mod card;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

pub use card::{Card, Component, DataSource, FeatureRange, UnknownComponent};
use safetensors::{Dtype, SafeTensors, tensor::TensorView};

/// The largest model file.
pub const MODEL_BYTES_MAX: usize = 1 << 20;

/// The only key of the safetensors metadata. A second key would make the order, and so the file, vary between runs.
const CARD_KEY: &str = "dwcp";
const HASH_TENSOR: &str = "blake3";
const DIMENSIONS_MAX: usize = 4;

/// The reason why a model cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ModelError {
    /// The file exceeds [`MODEL_BYTES_MAX`].
    #[error("the file is larger than the 1 MiB limit for a model")]
    TooLarge,
    /// The bytes are not a safetensors file.
    #[error("the file is not in the safetensors format: {0}")]
    Format(String),
    /// The card is absent or invalid.
    #[error("the file has no valid DWCP model card: {0}")]
    Card(String),
    /// The content does not match the stored hash.
    #[error("the file is corrupt: its content does not match its hash")]
    Hash,
    /// A tensor contains NaN or infinity.
    #[error("the tensor {0:?} contains NaN or infinity")]
    NotFinite(String),
    /// The model is for another component.
    #[error("the model is for the component {found}, not {expected}")]
    Component {
        /// The component that tried to load the model.
        expected: Component,
        /// The component in the card.
        found: Component,
    },
    /// The model has a layout that this version does not know.
    #[error("the model has schema {found}, and this version reads schema {expected}; retrain it")]
    Schema {
        /// The supported schema.
        expected: u32,
        /// The schema in the card.
        found: u32,
    },
    /// A tensor is absent, has the wrong shape, or breaks a rule of its component.
    #[error("the model is invalid: {0}")]
    Structure(String),
}

/// A row-major array of numbers.
#[derive(Debug, Clone, PartialEq)]
pub struct Tensor {
    /// The length of each dimension.
    pub shape: Vec<usize>,
    /// The values.
    pub values: Vec<f32>,
}

/// A model file whose hash is correct and whose values are all finite.
#[derive(Debug, Clone, PartialEq)]
pub struct ModelFile {
    card: Card,
    tensors: BTreeMap<String, Tensor>,
    hash: blake3::Hash,
    bytes: Vec<u8>,
}

impl ModelFile {
    /// Builds a file. Equal arguments give equal bytes.
    ///
    /// # Errors
    /// If [`Self::parse`] would reject the result.
    pub fn new(card: &Card, tensors: &BTreeMap<String, Tensor>) -> Result<Self, ModelError> {
        card.check().map_err(ModelError::Card)?;
        Self::parse(&encode(card, tensors)?)
    }

    /// Reads and checks a file.
    ///
    /// # Errors
    /// If the file is too large, malformed or corrupt, or contains a value that is not finite.
    pub fn parse(bytes: &[u8]) -> Result<Self, ModelError> {
        if bytes.len() > MODEL_BYTES_MAX {
            return Err(ModelError::TooLarge);
        }
        let (_, header) = SafeTensors::read_metadata(bytes).map_err(format_error)?;
        let file = SafeTensors::deserialize(bytes).map_err(format_error)?;
        let card_text = (header.metadata().as_ref())
            .and_then(|metadata| metadata.get(CARD_KEY))
            .ok_or_else(|| ModelError::Card(format!("the metadata has no key {CARD_KEY:?}")))?;
        let mut tensors = BTreeMap::new();
        for (name, view) in file.iter().filter(|(name, _)| *name != HASH_TENSOR) {
            tensors.insert(name.to_owned(), decode_tensor(name, &view)?);
        }
        let hash = content_hash(card_text, &tensors);
        if !file.tensor(HASH_TENSOR).is_ok_and(|stored| stored.data() == hash.as_bytes()) {
            return Err(ModelError::Hash);
        }
        let card: Card =
            serde_json::from_str(card_text).map_err(|error| ModelError::Card(printable(&error)))?;
        card.check().map_err(ModelError::Card)?;
        Ok(Self { card, tensors, hash, bytes: bytes.to_vec() })
    }

    /// The file's bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The model's description.
    pub fn card(&self) -> &Card {
        &self.card
    }

    /// The first 12 hexadecimal digits of the hash, which name the model.
    pub fn id(&self) -> String {
        self.hash.to_hex()[..12].to_owned()
    }

    /// All tensors, by name.
    pub fn tensors(&self) -> &BTreeMap<String, Tensor> {
        &self.tensors
    }

    /// Checks that the model is for `component` and has the layout `schema`.
    ///
    /// # Errors
    /// If either differs.
    pub fn require(&self, component: Component, schema: u32) -> Result<(), ModelError> {
        if self.card.component != component {
            return Err(ModelError::Component { expected: component, found: self.card.component });
        }
        if self.card.schema != schema {
            return Err(ModelError::Schema { expected: schema, found: self.card.schema });
        }
        Ok(())
    }

    /// A tensor of any shape.
    ///
    /// # Errors
    /// If the tensor is absent.
    pub fn tensor(&self, name: &str) -> Result<&Tensor, ModelError> {
        self.tensors.get(name).ok_or_else(|| ModelError::Structure(format!("the tensor {name:?} is missing")))
    }

    /// The values of a tensor that must have `shape`.
    ///
    /// # Errors
    /// If the tensor is absent or has another shape.
    pub fn values(&self, name: &str, shape: &[usize]) -> Result<&[f32], ModelError> {
        let tensor = self.tensor(name)?;
        if tensor.shape != shape {
            let found = &tensor.shape;
            return Err(ModelError::Structure(format!(
                "the tensor {name:?} has shape {found:?}, not {shape:?}"
            )));
        }
        Ok(&tensor.values)
    }
}

/// Serialises a model with a correct hash and without any other check. Tests and fuzzers use it to make invalid models.
///
/// # Errors
/// If a tensor's shape does not match the number of its values.
pub fn encode(card: &Card, tensors: &BTreeMap<String, Tensor>) -> Result<Vec<u8>, ModelError> {
    let card_text = serde_json::to_string(card).map_err(|error| ModelError::Card(printable(&error)))?;
    let hash = content_hash(&card_text, tensors);
    let data: Vec<Vec<u8>> = tensors.values().map(little_endian).collect();
    let hash_view = TensorView::new(Dtype::U8, vec![blake3::OUT_LEN], hash.as_bytes());
    let mut views = vec![(HASH_TENSOR, hash_view.map_err(format_error)?)];
    for ((name, tensor), bytes) in tensors.iter().zip(&data) {
        views.push((name, TensorView::new(Dtype::F32, tensor.shape.clone(), bytes).map_err(format_error)?));
    }
    safetensors::serialize(views, Some(HashMap::from([(CARD_KEY.to_owned(), card_text)])))
        .map_err(format_error)
}

fn decode_tensor(name: &str, view: &TensorView<'_>) -> Result<Tensor, ModelError> {
    // An empty tensor could have dimensions of any size, because its data length does not bound them.
    let is_bounded =
        view.shape().len() <= DIMENSIONS_MAX && view.shape().iter().all(|&length| length <= MODEL_BYTES_MAX);
    if view.dtype() != Dtype::F32 || !is_bounded {
        let rule =
            format!("the tensor {name:?} must be F32 and have at most {DIMENSIONS_MAX} small dimensions");
        return Err(ModelError::Structure(rule));
    }
    let values: Vec<f32> = view.data().as_chunks().0.iter().copied().map(f32::from_le_bytes).collect();
    if !values.iter().all(|value| value.is_finite()) {
        return Err(ModelError::NotFinite(name.to_owned()));
    }
    Ok(Tensor { shape: view.shape().to_vec(), values })
}

fn content_hash(card_text: &str, tensors: &BTreeMap<String, Tensor>) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    let mut add_field = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
    };
    add_field(card_text.as_bytes());
    for (name, tensor) in tensors {
        add_field(name.as_bytes());
        add_field(&tensor.shape.iter().flat_map(|&length| (length as u64).to_le_bytes()).collect::<Vec<_>>());
        add_field(&little_endian(tensor));
    }
    hasher.finalize()
}

fn little_endian(tensor: &Tensor) -> Vec<u8> {
    tensor.values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

fn format_error(error: safetensors::SafeTensorError) -> ModelError {
    ModelError::Format(printable(&error))
}

/// A parser's message, which may quote the file, shortened and without control characters.
fn printable(error: &dyn std::fmt::Display) -> String {
    error.to_string().chars().filter(|character| !character.is_control()).take(200).collect()
}
