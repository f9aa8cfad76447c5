//! Reads one model file, which is untrusted, and describes it.
use std::io::{self, Read};
use std::path::PathBuf;

use dwcp_api::ModelInfo;
use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::{Component, MODEL_BYTES_MAX, ModelError};

/// What a model file is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The model that the component runs.
    Active,
    /// The model that a promotion activates.
    Candidate,
    /// The model that a rollback activates.
    Previous,
}

impl Role {
    /// The name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Candidate => "candidate",
            Self::Previous => "previous",
        }
    }
}

/// Why a model cannot be read from a file.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file cannot be read.
    #[error("cannot read the file: {0}")]
    Io(#[from] io::Error),
    /// The content is invalid.
    #[error(transparent)]
    Model(#[from] ModelError),
}

/// Reads and checks a model, which must be for `component` if that is given. It stops reading at the size limit.
///
/// # Errors
/// If reading fails or the model is invalid.
pub fn read_model(source: impl Read, component: Option<Component>) -> Result<AnyModel, ReadError> {
    let mut bytes = Vec::new();
    source.take(MODEL_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(component.map_or_else(|| AnyModel::load(&bytes), |component| AnyModel::load_for(component, &bytes))?)
}

/// A model in one of its roles.
#[derive(Debug, Clone)]
pub struct Stored {
    /// The role.
    pub role: Role,
    /// The file, or `None` for the built-in model.
    pub path: Option<PathBuf>,
    /// The model, or why it cannot be used.
    pub model: Result<AnyModel, String>,
}

impl Stored {
    /// The model's ID, if it is valid.
    pub fn id(&self) -> Option<String> {
        self.model.as_ref().ok().map(|model| model.file().id())
    }

    /// The description in the API.
    pub fn info(&self) -> ModelInfo {
        let place = ModelInfo {
            role: self.role.name().to_owned(),
            path: self.path.as_ref().map(|path| path.display().to_string()),
            ..ModelInfo::default()
        };
        let file = match &self.model {
            Ok(model) => model.file(),
            Err(error) => return ModelInfo { error: Some(error.clone()), ..place },
        };
        let card = file.card();
        ModelInfo {
            id: Some(file.id()),
            bytes: Some(file.bytes().len() as u64),
            seed: Some(card.seed),
            parent: card.parent.clone(),
            data: card.data.iter().map(|source| format!("{} ({})", source.name, source.licence)).collect(),
            scores: card.scores.clone(),
            ..place
        }
    }
}
