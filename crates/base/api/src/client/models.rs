//! Requests about the models of the learned components.
use hyper::{Method, StatusCode};

use super::{Client, ClientError, percent_encode, to_json};
use crate::{ModelExport, ModelImport, ModelList, RetrainRequest, TrainingJob, paths};

impl Client {
    /// Lists each component's models, and whether its model or its heuristic decides. The daemon reads and checks the
    /// files for this request.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn models(&self) -> Result<ModelList, ClientError> {
        self.document(paths::MODELS).await
    }

    /// A component's active model.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn export_model(&self, component: &str) -> Result<ModelExport, ClientError> {
        self.document(&for_component(paths::MODEL_PATTERN, component)).await
    }

    /// Stores a model on the node.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn import_model(&self, import: &ModelImport) -> Result<ModelList, ClientError> {
        self.change(Method::POST, paths::MODELS, Some(to_json(import)?), StatusCode::OK).await
    }

    /// Activates a component's candidate.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn promote_model(&self, component: &str) -> Result<ModelList, ClientError> {
        let path = for_component(paths::MODEL_PROMOTE_PATTERN, component);
        self.change(Method::POST, &path, None, StatusCode::OK).await
    }

    /// Activates a component's previous model.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn roll_back_model(&self, component: &str) -> Result<ModelList, ClientError> {
        let path = for_component(paths::MODEL_ROLLBACK_PATTERN, component);
        self.change(Method::POST, &path, None, StatusCode::OK).await
    }

    /// Starts training a model on the node's own records.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn retrain(&self, request: &RetrainRequest) -> Result<TrainingJob, ClientError> {
        self.change(Method::POST, paths::RETRAIN, Some(to_json(request)?), StatusCode::ACCEPTED).await
    }

    /// One training job.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn training_job(&self, id: u64) -> Result<TrainingJob, ClientError> {
        self.document(&paths::JOB_PATTERN.replace("{id}", &id.to_string())).await
    }
}

fn for_component(pattern: &str, component: &str) -> String {
    pattern.replace("{component}", &percent_encode(component))
}
